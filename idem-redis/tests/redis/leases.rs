//! Lease renewal, which prevents a takeover for as long as the body runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use idem::{Error, ErrorKind, Policy, metrics};
use metrics_util::debugging::DebuggingRecorder;
use test_support::Monitor;
use tokio::sync::oneshot;

use crate::fault_support::{Counts, eventually};
use crate::lease_support::{KEY, Proxied, job, lease_left, renewals, replayed, retry_job, short};
use crate::support::{LEASE, Runs, engine, engine_with, kind, pttl, server, value};

#[tokio::test]
async fn a_body_that_lasts_ten_leases_runs_once_and_its_lease_never_nears_expiry() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = engine_with(&server, short());
    let b = engine(&server);
    let runs = Runs::default();

    let (started, running) = oneshot::channel();
    let (end, ended) = oneshot::channel::<()>();
    let long = job(&a).run(async |_| {
        runs.add();
        started.send(()).unwrap();
        ended.await.unwrap();
        Ok::<_, Error>(1)
    });
    let meanwhile = async {
        running.await.unwrap();
        let began = Instant::now();
        for sample in 0.. {
            if sample >= 150 && began.elapsed() > LEASE * 10 {
                break;
            }
            let left = lease_left(&server, KEY).expect("in flight");
            let lease = i64::try_from(LEASE.as_millis()).unwrap();
            assert!((lease / 4..=lease + 50).contains(&left), "{left} ms at sample {sample}");
            if sample % 3 == 0 {
                assert_eq!(kind(job(&b).run(async |_| Ok::<_, Error>(runs.add())).await), ErrorKind::InFlight);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        end.send(()).unwrap();
    };
    let (first, ()) = tokio::join!(long, meanwhile);
    assert_eq!(first.unwrap(), 1);
    let ttl = pttl(&server, KEY);
    assert!((59_000..=60_000).contains(&ttl), "{ttl}");
    assert_eq!(replayed(&b).await, 1);
    assert_eq!(runs.count(), 1);
    let counted = counts.take();
    assert!(counted.sum(metrics::CONFLICTS, &[]) >= 50, "{counted:?}");
    for never in [metrics::TAKEOVERS, metrics::LEASES_LOST, metrics::LOST_RECORDS, metrics::STORE_ERRORS] {
        assert_eq!(counted.sum(never, &[]), 0, "{never}");
    }
}

/// A lease whose expiry cannot be read must not be treated as expired.
#[tokio::test]
async fn a_claim_with_an_unreadable_lease_expiry_is_corrupt_and_not_taken_over() {
    let server = server();
    // The lease is long enough that no renewal repairs the record during the test.
    let policy = Policy::new().lease(Duration::from_secs(30));
    let a = engine_with(&server, policy);
    let b = engine_with(&server, policy);
    let blank = " ".repeat(13);
    for corruption in [&["SETRANGE", KEY, "62", &blank][..], &["SETRANGE", KEY, "62", "-"], &["PERSIST", KEY]] {
        let runs = Runs::default();
        let owner = job(&a).run(async |_| {
            runs.add();
            server.command(corruption).expect("the record is corrupted");
            let corrupted = value(&server, KEY);
            assert_eq!(kind(job(&b).run(async |_| Ok::<_, Error>(runs.add())).await), ErrorKind::Corrupt);
            assert_eq!(value(&server, KEY), corrupted, "{corruption:?}");
            Ok::<_, Error>(1)
        });
        assert_eq!(owner.await.expect("the body's result, stored or not"), 1);
        assert_eq!(runs.count(), 1, "{corruption:?}");
        server.command(&["DEL", KEY]).expect("DEL");
    }
}

/// The lease is short although the record's TTL is long, and the result's TTL is the retention.
#[tokio::test]
async fn a_claim_expires_with_the_lease_and_a_result_with_the_retention() {
    let server = server();
    let day = Duration::from_hours(24);
    let engine = engine_with(&server, Policy::new().lease(LEASE).retention(day));
    let samples = job(&engine).run(async |_| {
        let mut samples = Vec::new();
        for _ in 0..10 {
            samples.push(lease_left(&server, KEY));
            tokio::time::sleep(LEASE / 15).await;
        }
        Ok::<_, Error>(samples)
    });
    let most = i64::try_from(LEASE.as_millis()).unwrap() + 2;
    assert!(samples.await.unwrap().into_iter().flatten().all(|left| left > 0 && left <= most));

    let day = i64::try_from(day.as_millis()).unwrap();
    let ttl = pttl(&server, KEY);
    assert!((day - 1000..=day).contains(&ttl), "{ttl}");
    tokio::time::sleep(LEASE * 2).await;
    let again = job(&engine).run(async |_| -> Result<Vec<Option<i64>>, Error> { panic!("the body ran again") });
    assert_eq!(again.await.unwrap().len(), 10);
}

#[tokio::test]
async fn a_body_that_hangs_is_renewed_for_max_run_and_then_taken_over() {
    let server = server();
    let max_run = LEASE * 3;
    let a = engine_with(&server, short().max_run(max_run));
    let b = engine(&server);
    let began = Instant::now();
    let hangs = job(&a).run(async |_| std::future::pending::<Result<u32, Error>>().await);
    let takeover = async {
        eventually("claimed", || value(&server, KEY).is_some()).await;
        let attempt = retry_job(&b, 2).await;
        (began.elapsed(), attempt)
    };
    let (hangs, (after, attempt)) = tokio::join!(hangs, takeover);
    assert_eq!(kind(hangs), ErrorKind::LeaseLost, "the owner detects the takeover");
    assert!((max_run..max_run + LEASE + Duration::from_millis(500)).contains(&after), "{after:?}");
    assert_eq!((attempt.number(), attempt.is_takeover()), (2, true));
    assert_eq!(replayed(&a).await, 2);
}

/// A body that blocks a worker thread also blocks the task that was last woken on it.
#[tokio::test]
async fn a_body_that_blocks_its_thread_for_leases_is_run_once() {
    let server = server();
    let b = engine(&server);
    let workers = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    for blocks in [&[5][..], &[2, 2, 2]] {
        let a = engine_with(&server, short());
        let runs = Arc::new(Runs::default());
        let owner = workers.spawn({
            let runs = Arc::clone(&runs);
            async move {
                let call = job(&a).run(async |_| {
                    for leases in blocks {
                        std::thread::sleep(LEASE * *leases);
                        tokio::time::sleep(Duration::from_millis(1)).await;
                    }
                    Ok::<_, Error>(runs.add())
                });
                call.await
            }
        });
        eventually("claimed", || value(&server, KEY).is_some()).await;
        let mut conflicts = 0;
        loop {
            // A second run of the body would return 2.
            match job(&b).run(async |_| Ok::<_, Error>(runs.add())).await {
                Ok(first) => break assert_eq!(first, 1),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight),
            }
            conflicts += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(owner.await.expect("no panic").unwrap(), 1);
        assert_eq!(runs.count(), 1);
        assert!(conflicts > 20, "{conflicts}");
        server.command(&["DEL", KEY]).expect("DEL");
    }
    workers.shutdown_background();
}

/// On this runtime, the lease cannot be renewed while the body blocks.
#[tokio::test]
async fn a_body_that_blocks_a_current_thread_runtime_fails_with_lease_lost() {
    let server = server();
    let a = engine_with(&server, short());
    let b = engine(&server);
    let owner = job(&a).run(async |_| {
        let takeover = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(retry_job(&b, 2)).number()
        });
        assert_eq!(takeover.join().expect("no panic"), 2);
        Ok::<_, Error>(1)
    });
    assert_eq!(kind(owner.await), ErrorKind::LeaseLost);
    assert_eq!(replayed(&a).await, 2);
}

#[tokio::test]
async fn a_lease_survives_brief_network_outages() {
    let server = server();
    let a = Proxied::new(&server, short());
    let b = engine(&server);
    let owner = job(&a.engine).run(async |attempt| {
        for _ in 0..3 {
            tokio::time::sleep(LEASE / 2).await;
            a.disconnect();
            tokio::time::sleep(Duration::from_millis(100)).await;
            a.proxy.refuse(false);
            assert_eq!(kind(job(&b).run(async |_| Ok::<_, Error>(2)).await), ErrorKind::InFlight);
            tokio::time::sleep(LEASE / 2).await;
            assert_eq!(attempt.loss(), None);
        }
        Ok::<_, Error>(1)
    });
    assert_eq!(owner.await.unwrap(), 1);
    assert_eq!(replayed(&b).await, 1);
    let monitor = Monitor::start(&server).expect("a monitor");
    tokio::time::sleep(LEASE).await;
    assert_eq!(renewals(&monitor), 0, "renewals stop when the call returns");
}
