//! Leases that expire while the body is still running, with and without a takeover.

use std::time::{Duration, Instant};

use idem::{Attempt, Error, ErrorKind, Loss, Outcome, Policy, metrics};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Direction, Monitor};
use tokio::sync::oneshot;

use crate::fault_support::{Counts, DEFAULT_TIMEOUT, eventually, works_again};
use crate::lease_support::{
    KEY, Proxied, force_takeover, job, lease_left, renewals, replayed, retry_job, short, unrenewed,
};
use crate::support::{LEASE, Runs, engine, engine_with, keys, kind, pttl, server, value};

/// Outlasts the four store timeouts for which a partitioned call checks its lease after its process has stalled.
const LONG_RETENTION: Duration = Duration::from_mins(10);

#[tokio::test]
async fn a_late_completion_is_stored_if_there_was_no_takeover() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let engine = engine_with(&server, unrenewed());
    let late = job(&engine).run(async |attempt| {
        assert_eq!(attempt.lost().await, Loss::Expired);
        assert_eq!(attempt.remaining(), Duration::ZERO);
        tokio::time::sleep(LEASE).await;
        assert!(lease_left(&server, KEY).expect("in flight") < 0);
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = late.await.expect("no takeover");
    assert!(outcome.is_recorded() && !outcome.is_replayed());
    assert_eq!(replayed(&engine).await, 1);
    let counted = counts.take();
    for never in [metrics::LEASES_LOST, metrics::LOST_RECORDS, metrics::UNRECORDED, metrics::TAKEOVERS] {
        assert_eq!(counted.sum(never, &[]), 0, "{never}");
    }
}

#[tokio::test]
async fn a_late_completion_fails_with_lease_lost_after_a_takeover() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = engine_with(&server, unrenewed());
    let b = engine(&server);
    let late = job(&a).run(async |attempt| {
        let takeover = retry_job(&b, 2).await;
        assert_eq!((takeover.number(), takeover.is_takeover()), (2, true));
        assert!(takeover.fence() > attempt.fence());
        Ok::<_, Error>(1)
    });
    assert_eq!(kind(late.await), ErrorKind::LeaseLost);
    assert_eq!(replayed(&a).await, 2);
    let counted = counts.take();
    assert_eq!(counted.sum(metrics::LEASES_LOST, &[]), 1);
    assert_eq!(counted.sum(metrics::TAKEOVERS, &[]), 1);
    assert_eq!(counted.sum(metrics::CALLS, &[("outcome", "lease_lost")]), 1);
    assert_eq!(counted.sum(metrics::CALLS, &[("outcome", "executed")]), 1);
}

/// When the renewal arrives, the record belongs to another call.
#[tokio::test]
async fn a_late_renewal_leaves_a_takeover_unchanged_and_stops_further_renewals() {
    let server = server();
    let a = Proxied::new(&server, short().never_cancel());
    let b = engine_with(&server, Policy::new().lease(Duration::from_mins(10)));
    let monitor = Monitor::start(&server).expect("a monitor");
    let (owner, running) = oneshot::channel::<Attempt>();
    let (end, ended) = oneshot::channel::<()>();
    let late = job(&a.engine).run(async |attempt| {
        owner.send(attempt).unwrap();
        ended.await.unwrap();
        Ok::<_, Error>(1)
    });
    let meanwhile = async {
        let owner = running.await.unwrap();
        eventually("renewed", || renewals(&monitor) > 1).await;
        // The first renewal is sent twice, the second time with its script.
        let stale = monitor.client_commands().unwrap().into_iter().rfind(|command| command.name() == "EVAL").unwrap();
        // Renewals that were held instead would overlap, and one could arrive after another has found the loss.
        a.disconnect();
        eventually("the lease expires", || lease_left(&server, KEY).expect("in flight") <= 0).await;
        let takeover = job(&b).run(async |attempt| {
            assert!(attempt.is_takeover());
            let record = value(&server, KEY);
            let ttl = pttl(&server, KEY);
            server.accepts(stale.words()).expect("a renewal that the network has delayed");
            let before = renewals(&monitor);
            a.proxy.refuse(false);
            eventually("the owner detects the loss", || owner.loss() == Some(Loss::Lost)).await;
            let sent = renewals(&monitor);
            assert!(sent > before);
            tokio::time::sleep(LEASE * 2).await;
            assert_eq!(renewals(&monitor), sent, "no renewal after the loss");
            assert_eq!(value(&server, KEY), record);
            let left = pttl(&server, KEY);
            assert!(left <= ttl - i64::try_from(LEASE.as_millis()).unwrap(), "{ttl} then {left}");
            Ok::<_, Error>(2)
        });
        assert_eq!(takeover.await.unwrap(), 2);
        end.send(()).unwrap();
    };
    let (late, ()) = tokio::join!(late, meanwhile);
    assert_eq!(kind(late), ErrorKind::LeaseLost);
    assert_eq!(replayed(&b).await, 2);
}

/// The server loses the record while the owner's lease is still valid.
#[tokio::test]
async fn a_record_that_the_server_lost_is_restored_while_its_lease_is_valid() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = engine_with(&server, short());
    let b = engine(&server);
    let owner = job(&a).run(async |_| {
        let record = value(&server, KEY);
        server.command(&["DEL", KEY]).expect("DEL");
        eventually("the record is restored", || value(&server, KEY).is_some()).await;
        assert_eq!(value(&server, KEY), record);
        assert_eq!(kind(job(&b).run(async |_| Ok::<_, Error>(2)).await), ErrorKind::InFlight);
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = owner.await.expect("executed");
    assert!(outcome.is_recorded());
    assert_eq!(counts.take().sum(metrics::LOST_RECORDS, &[]), 1);
    assert_eq!(replayed(&b).await, 1);
}

/// The server lost the record, and the owner could not renew its lease in time.
#[tokio::test]
async fn a_record_that_the_server_lost_is_not_restored_after_its_lease_expires() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = Proxied::new(&server, short());
    let late = job(&a.engine).run(async |attempt| {
        a.disconnect();
        assert_eq!(attempt.lost().await, Loss::Expired);
        tokio::time::sleep(LEASE).await;
        server.command(&["DEL", KEY]).expect("DEL");
        let monitor = Monitor::start(&server).expect("a monitor");
        a.proxy.refuse(false);
        eventually("renewals", || renewals(&monitor) > 2).await;
        assert_eq!(keys(&server), 0);
        assert_eq!((attempt.loss(), attempt.remaining()), (Some(Loss::Expired), Duration::ZERO));
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = late.await.expect("the body's result");
    assert!(!outcome.is_recorded());
    assert_eq!(keys(&server), 0);
    let counted = counts.take();
    assert_eq!(counted.sum(metrics::LOST_RECORDS, &[]), 0);
    assert_eq!(counted.sum(metrics::LEASES_LOST, &[]), 0);
    assert_eq!(counted.sum(metrics::UNRECORDED, &[]), 1);
}

/// A record that reached its TTL while the owner stalled has expired, so the server did not lose it.
#[tokio::test]
async fn a_completion_after_the_record_expired_is_unrecorded_and_not_counted_as_lost() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let brief = Policy::new().lease(LEASE).retention(Duration::from_millis(200));
    let engine = engine_with(&server, brief.max_run(Duration::from_millis(1)));
    let late = job(&engine).run(async |_| {
        eventually("expired", || keys(&server) == 0).await;
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = late.await.expect("the body's result");
    assert!(!outcome.is_recorded() && !outcome.is_replayed());
    assert_eq!(*outcome, 1);
    assert_eq!(keys(&server), 0);
    let counted = counts.take();
    assert_eq!(counted.sum(metrics::LOST_RECORDS, &[]), 0);
    assert_eq!(counted.sum(metrics::UNRECORDED, &[]), 1);
}

/// By default, a body is dropped once its claim has been taken over.
#[tokio::test]
async fn a_body_is_cancelled_as_soon_as_a_renewal_finds_a_takeover() {
    struct Dropped(Option<oneshot::Sender<()>>);
    impl Drop for Dropped {
        fn drop(&mut self) {
            let _ = self.0.take().expect("dropped once").send(());
        }
    }

    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = Proxied::new(&server, short());
    let b = engine(&server);
    let (dropped, when) = oneshot::channel();
    let (started, running) = oneshot::channel();
    let owner = job(&a.engine).run(async |_| {
        let _dropped = Dropped(Some(dropped));
        started.send(()).unwrap();
        std::future::pending::<Result<u32, Error>>().await
    });
    let meanwhile = async {
        running.await.unwrap();
        a.proxy.hold(Direction::ToServer, true);
        retry_job(&b, 2).await;
        a.proxy.hold(Direction::ToServer, false);
        when.await.unwrap();
    };
    let (owner, ()) = tokio::join!(owner, meanwhile);
    assert_eq!(kind(owner), ErrorKind::LeaseLost);
    assert_eq!(counts.take().sum(metrics::LEASES_LOST, &[]), 1);
    assert_eq!(replayed(&b).await, 2);
}

/// Both the renewal and the completion detect the lost lease, but it is counted once.
#[tokio::test]
async fn under_never_cancel_a_body_sees_its_lost_lease_and_its_result_is_not_stored() {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = engine_with(&server, short().never_cancel());
    let b = engine(&server);
    let runs = Runs::default();
    let monitor = Monitor::start(&server).expect("a monitor");
    let owner = job(&a).run(async |attempt| {
        force_takeover(&server, &b, 2).await;
        let sent = renewals(&monitor);
        assert_eq!(attempt.lost().await, Loss::Lost);
        // The next renewal finds the loss. It may be retried after a timeout, and each try may be resent to load the
        // script.
        assert!(renewals(&monitor) <= sent + 4);
        assert_eq!((attempt.loss(), attempt.remaining()), (Some(Loss::Lost), Duration::ZERO));
        tokio::time::sleep(LEASE).await;
        Ok::<_, Error>(runs.add())
    });
    assert_eq!(kind(owner.await), ErrorKind::LeaseLost);
    assert_eq!(runs.count(), 1, "the body ran to completion");
    assert_eq!(counts.take().sum(metrics::LEASES_LOST, &[]), 1);
    assert_eq!(replayed(&b).await, 2);
}

/// The store is unreachable for longer than the lease.
#[tokio::test]
async fn an_attempt_reports_an_expired_lease_until_it_is_renewed() {
    let server = server();
    let a = Proxied::new(&server, short().retention(LONG_RETENTION));
    let owner = job(&a.engine).run(async |attempt| {
        a.partition();
        assert_eq!(attempt.lost().await, Loss::Expired);
        assert_eq!((attempt.loss(), attempt.remaining()), (Some(Loss::Expired), Duration::ZERO));
        a.heal();
        eventually("the lease is renewed", || attempt.loss().is_none()).await;
        assert!(attempt.remaining() > Duration::ZERO);
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = owner.await.expect("no takeover");
    assert!(outcome.is_recorded());
    assert_eq!(replayed(&a.engine).await, 1);
}

/// This policy is for bodies that must not continue without a confirmed lease.
#[tokio::test]
async fn a_body_is_cancelled_at_the_end_of_its_lease_if_the_policy_says_so() {
    let server = server();
    let a = Proxied::new(&server, short().retention(LONG_RETENTION).cancel_on(Loss::Expired));
    let owner = job(&a.engine).run(async |_| {
        a.partition();
        std::future::pending::<Result<u32, Error>>().await
    });
    assert_eq!(kind(owner.await), ErrorKind::LeaseLost);
    let attempt = retry_job(&engine(&server), 2).await;
    assert_eq!((attempt.number(), attempt.is_takeover()), (2, true));
}

/// The outage outlasts both the body and its lease, and the caller must learn that the result was not stored.
#[tokio::test]
async fn after_an_outage_the_value_is_marked_unrecorded_and_the_next_call_is_renewed() {
    let server = server();
    let a = Proxied::with_timeout(&server, short(), DEFAULT_TIMEOUT);
    let owner = job(&a.engine).run(async |attempt| {
        a.partition();
        assert_eq!(attempt.lost().await, Loss::Expired);
        Ok::<Outcome<u32>, Error>(1.into())
    });
    let outcome = owner.await.expect("the body's result");
    assert_eq!(*outcome, 1);
    assert!(!outcome.is_recorded());

    a.heal();
    // That also cut the connection attempt of the completion's last retry.
    works_again(&a.engine, "other", &Runs::default()).await;
    // The first result's deferred write is still pending, and would race with a takeover.
    eventually("the result is stored", || lease_left(&server, KEY).is_none()).await;
    assert_eq!(replayed(&a.engine).await, 1);
    server.accepts(&["DEL", KEY]).expect("DEL");
    let next = job(&a.engine).run(async |attempt| {
        let began = Instant::now();
        while began.elapsed() < LEASE * 4 {
            assert!(lease_left(&server, KEY).expect("in flight") > 0);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(attempt.loss(), None);
        Ok::<Outcome<u32>, Error>(2.into())
    });
    assert!(next.await.expect("executed").is_recorded());
    assert_eq!(replayed(&a.engine).await, 2);
}
