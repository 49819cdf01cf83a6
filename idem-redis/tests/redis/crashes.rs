//! Bodies that fail, panic, or whose process is killed.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use idem::{Attempt, Engine, Error, ErrorKind, Policy, RedisStore};
use metrics_util::debugging::DebuggingRecorder;

use crate::fault_support::end_lease;
use crate::lease_support::{short, unrenewed};
use crate::support::{LEASE, Runs, child, engine, engine_with, keys, patient, server, value};

const POLL: Duration = Duration::from_millis(50);
/// The polls that fit into a lease and another 200 ms. A slow machine makes fewer, never more.
const MAX_CONFLICTS: u32 = 24;

/// Retries until the body runs, and returns its attempt and the number of conflicts.
async fn until_it_runs(engine: &Engine, operation: &'static str) -> (Attempt, u32) {
    let mut conflicts = 0;
    loop {
        let call = engine.operation(operation).key("k").fingerprint(&());
        let mut seen = None;
        let ended = call.run(async |attempt| {
            seen = Some(attempt);
            Ok::<_, Error>(())
        });
        match ended.await {
            Ok(()) => return (seen.expect("it ran"), conflicts),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::InFlight);
                let wait = error.retry_after().expect("a retry delay");
                assert!(wait <= LEASE, "{wait:?}");
                conflicts += 1;
                tokio::time::sleep(POLL).await;
            }
        }
    }
}

const CHILD_URL: &str = "IDEM_TEST_CHILD_URL";

/// The child of the test below. It claims the key, prints its fencing token and hangs.
#[tokio::test]
async fn child_that_claims_and_hangs() {
    let Ok(url) = std::env::var(CHILD_URL) else { return };
    let policy = Policy::new().lease(LEASE);
    let engine = patient(RedisStore::from_url(&url).unwrap()).policy(policy).build().unwrap();
    let call = engine.operation("job").key("k").fingerprint(&());
    let hangs = call.run(async |attempt| {
        println!("claimed {}", attempt.fence());
        std::future::pending::<Result<(), Error>>().await
    });
    hangs.await.unwrap();
}

/// The retention is a day, so only the lease's expiry can free the key.
#[tokio::test]
async fn a_killed_worker_is_taken_over_when_its_lease_ends() {
    let server = server();
    let engine = engine_with(&server, Policy::new().lease(LEASE));
    let mut child = child("crashes::child_that_claims_and_hangs", CHILD_URL, &server.url()).spawn().unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let printed = lines.map_while(Result::ok).find_map(|line| Some(line.split_once("claimed ")?.1.to_owned()));
    let fence: u64 = printed.expect("the child claimed").trim().parse().unwrap();
    child.kill().unwrap();
    child.wait().unwrap();

    let (attempt, conflicts) = until_it_runs(&engine, "job").await;
    assert!(conflicts > 0, "it was in flight at first");
    assert!(conflicts <= MAX_CONFLICTS, "{conflicts}");
    assert!(attempt.fence().get() > fence);
    assert_eq!((attempt.number(), attempt.is_takeover()), (2, true));
}

#[tokio::test]
async fn a_panic_passes_unchanged_and_the_next_call_takes_over() {
    let recorder = DebuggingRecorder::new();
    let snapshots = recorder.snapshotter();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let server = server();
    let engine = engine_with(&server, short());
    for (at, operation) in ["panics before", "panics between", "panics after"].into_iter().enumerate() {
        let call = engine.operation(operation).key("k").fingerprint(&());
        let claimed = Instant::now();
        let panicking = call.run(async move |_| {
            for step in 0..3 {
                assert!(step != at, "boom");
                tokio::task::yield_now().await;
            }
            Ok::<(), Error>(())
        });
        let ended = tokio::spawn(panicking).await.expect_err("a panic");
        assert!(ended.is_panic());
        let payload = ended.into_panic();
        assert_eq!(payload.downcast_ref::<&str>(), Some(&"boom"));

        let began = Instant::now();
        let (attempt, conflicts) = until_it_runs(&engine, operation).await;
        assert!(conflicts <= MAX_CONFLICTS, "{conflicts}");
        // There is no conflict if the machine stalled for a whole lease.
        assert!(conflicts > 0 || began - claimed > LEASE * 9 / 10, "{:?}", began - claimed);
        assert_eq!((attempt.number(), attempt.is_takeover()), (2, true));
    }
    let gauges = snapshots.snapshot().into_vec().into_iter().filter(|(key, ..)| key.key().name() == "idem_in_flight");
    let values: Vec<_> = gauges.map(|(_, _, _, value)| value).collect();
    assert_eq!(values.len(), 3);
    assert!(values.iter().all(|value| *value == metrics_util::debugging::DebugValue::Gauge(0.0.into())), "{values:?}");
}

#[tokio::test]
async fn a_panic_while_the_key_is_made_leaves_no_claim() {
    struct Panics;
    impl idem::IdempotencyKey for Panics {
        fn write_key(&self, _: &mut idem::KeyWriter) {
            panic!("no key");
        }
    }
    let server = server();
    let engine = engine(&server);
    let ended = tokio::spawn(async move {
        engine.operation("job").key(&Panics).fingerprint(&()).run(async |_| Ok::<_, Error>(())).await
    });
    assert!(ended.await.unwrap_err().is_panic());
    assert_eq!(keys(&server), 0);
}

#[derive(Debug, PartialEq, thiserror::Error)]
enum Declined {
    #[error("no funds: {0}")]
    Funds(u32),
    #[error("idem")]
    Idem,
}

impl From<Error> for Declined {
    fn from(_: Error) -> Self {
        Self::Idem
    }
}

/// An error is not stored by default.
#[tokio::test]
async fn an_error_passes_unchanged_and_the_next_call_runs() {
    let server = server();
    let engine = engine(&server);
    let runs = Runs::default();
    let call = async || {
        let call = engine.operation("pay").key("k").fingerprint(&());
        call.run(async |attempt| match runs.add() {
            1 => Err(Declined::Funds(7)),
            _ => Ok(attempt.number()),
        })
        .await
    };
    assert_eq!(call().await, Err(Declined::Funds(7)));
    let released = value(&server, "idem:{pay::k}").expect("the record stays");
    assert!(released.starts_with(b"1R"), "{}", String::from_utf8_lossy(&released));
    assert_eq!(call().await, Ok(2), "no takeover, because the previous attempt released its claim");
    assert_eq!(call().await, Ok(2));
    assert_eq!(runs.count(), 2);
}

/// The crashed attempt may have had its side effect, and a later failed attempt does not change that.
#[tokio::test]
async fn the_takeover_flag_survives_later_failed_attempts() {
    let server = server();
    let engine = engine(&server);
    let operation = || engine.operation("pay").key("k").fingerprint(&());
    let (began, begins) = tokio::sync::oneshot::channel();
    let crash = operation().run(async |_| {
        began.send(()).expect("the receiver is alive");
        std::future::pending::<Result<(), Declined>>().await
    });
    tokio::select! {
        _ = crash => unreachable!("the body never returns"),
        signal = begins => signal.expect("the body started"),
    }
    end_lease(&server, "idem:{pay::k}");
    for attempt in 2..4 {
        let failed = operation().run(async |now| {
            assert_eq!((now.number(), now.is_takeover()), (attempt, true));
            Err::<(), _>(Declined::Funds(1))
        });
        assert_eq!(failed.await, Err(Declined::Funds(1)));
    }
    let (last, _) = until_it_runs(&engine, "pay").await;
    assert_eq!((last.number(), last.is_takeover()), (4, true));
}

#[tokio::test]
async fn a_late_failure_does_not_release_the_claim_of_a_takeover() {
    let server = server();
    // Never renewed, so that another call can take over while the body still runs.
    let a = engine_with(&server, unrenewed());
    let b = engine(&server);
    let operation = |engine: &Engine| engine.operation("pay").key("k").fingerprint(&());
    let (started, running) = tokio::sync::oneshot::channel();
    let (took_over, end) = tokio::sync::oneshot::channel();
    let late = operation(&a).run(async |_| {
        started.send(()).unwrap();
        end.await.unwrap();
        Err::<u32, Declined>(Declined::Funds(1))
    });
    let (failed, gone) = tokio::sync::oneshot::channel();
    let late = async {
        assert_eq!(late.await, Err(Declined::Funds(1)));
        failed.send(()).unwrap();
    };
    let takeover = async {
        running.await.unwrap();
        tokio::time::sleep(LEASE + Duration::from_millis(20)).await;
        let call = operation(&b).run(async |attempt| {
            took_over.send(()).unwrap();
            gone.await.unwrap();
            // The previous owner has failed by now, and this claim is still in flight.
            assert!(value(&server, "idem:{pay::k}").unwrap().starts_with(b"1I"));
            Ok::<_, Declined>((attempt.number(), attempt.is_takeover()))
        });
        assert_eq!(call.await, Ok((2, true)));
    };
    tokio::join!(late, takeover);
    assert!(value(&server, "idem:{pay::k}").unwrap().starts_with(b"1C"));
}

/// Long enough for a busy machine to stop the child before its renewals can fail, which would look like an outage.
const STOPPED_LEASE: Duration = Duration::from_secs(3);

/// Sends `signal` to the process `pid`.
fn kill(signal: &str, pid: u32) {
    let status = Command::new("sh").args(["-c", &format!("kill -{signal} {pid}")]).status();
    assert!(status.expect("a shell").success());
}

/// The child of the test below. It charges once its standard input is closed, and prints how the call ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn child_that_is_stopped_before_it_charges() {
    let Ok(url) = std::env::var(CHILD_URL) else { return };
    let policy = Policy::new().lease(STOPPED_LEASE).at_most_once();
    let engine = patient(RedisStore::from_url(&url).unwrap()).policy(policy).build().unwrap();
    let call = engine.operation("charge").key("k").run(async |_| {
        println!("claimed");
        tokio::task::spawn_blocking(|| std::io::stdin().lines().count()).await.unwrap();
        println!("charged");
        Ok::<_, Error>(())
    });
    println!("{:?}", call.await.map_err(|error| error.kind()));
}

#[tokio::test]
async fn a_process_that_was_stopped_past_its_lease_does_not_resume_after_a_recovery() {
    let server = server();
    let engine = engine_with(&server, Policy::new().lease(STOPPED_LEASE).at_most_once());
    let mut command = child("crashes::child_that_is_stopped_before_it_charges", CHILD_URL, &server.url());
    let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.ends_with("claimed")));
    kill("STOP", child.id());

    let recover = async || {
        let call = engine.operation("charge").key("k").recover(async || Ok(None)).at_once();
        call.run(async |_| Ok::<_, Error>(())).await
    };
    let mut recovered = recover().await;
    while recovered.as_ref().is_err_and(Error::is_retryable) {
        tokio::time::sleep(POLL).await;
        recovered = recover().await;
    }
    drop(child.stdin.take());
    kill("CONT", child.id());
    let rest: Vec<_> = lines.collect();
    child.wait().unwrap();
    assert_eq!(recovered, Ok(()));
    assert_eq!(rest[0], "Err(LeaseLost)");
}
