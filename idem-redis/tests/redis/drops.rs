//! Calls that are cancelled by dropping their future, after a timeout or at any poll.

use std::time::Duration;

use idem::{Engine, Error, ErrorKind, MemoryStore, Outcome, metrics};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use rand::{RngExt as _, SeedableRng as _};
use test_support::{Direction, Monitor, cancel_after};

use crate::fault_support::{SLACK, eventually};
use crate::lease_support::{KEY, Proxied, job, renewals, retry_job, short};
use crate::support::{LEASE, Runs, engine, engine_with, pttl, server, value};

/// Running totals of the in-flight gauge and of all outcomes, since each snapshot resets the recorder.
struct InFlight {
    snapshots: Snapshotter,
    now: f64,
    outcomes: u64,
}

impl InFlight {
    fn of(recorder: &DebuggingRecorder) -> Self {
        Self { snapshots: recorder.snapshotter(), now: 0.0, outcomes: 0 }
    }

    fn update(&mut self) {
        for (key, _, _, value) in self.snapshots.snapshot().into_vec() {
            match (key.key().name(), value) {
                (metrics::IN_FLIGHT, DebugValue::Gauge(change)) => self.now += change.0,
                (metrics::CALLS, DebugValue::Counter(change)) => self.outcomes += change,
                _ => {}
            }
        }
        assert!(self.now > -0.5, "{}", self.now);
    }
}

#[tokio::test]
async fn the_lease_of_a_cancelled_body_is_no_longer_renewed() {
    let recorder = DebuggingRecorder::new();
    let mut in_flight = InFlight::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let server = server();
    let a = engine_with(&server, short());
    let b = engine(&server);
    let monitor = Monitor::start(&server).expect("a monitor");
    let slow = job(&a).run(async |_| std::future::pending::<Result<u32, Error>>().await);
    let limit = async {
        eventually("renewed", || renewals(&monitor) > 2).await;
        in_flight.update();
        assert!((in_flight.now - 1.0).abs() < 0.5, "{}", in_flight.now);
    };
    tokio::select! {
        _ = slow => panic!("the body never returns"),
        () = limit => {}
    }
    let sent = renewals(&monitor);
    in_flight.update();
    assert!(in_flight.now.abs() < 0.5, "{}", in_flight.now);
    assert_eq!(in_flight.outcomes, 1, "dropped");
    let next = retry_job(&b, 2).await;
    assert_eq!((next.number(), next.is_takeover()), (2, true));
    assert_eq!(renewals(&monitor), sent, "the lease was not renewed");
}

/// Drops the call before the claim is sent, before its reply, in the body, and before the completion's reply.
#[tokio::test]
async fn a_call_dropped_at_any_poll_leaves_a_key_that_is_free_or_will_be() {
    let server = server();
    let b = engine(&server);
    let mut stages = Vec::new();
    for polls in 1.. {
        server.command(&["FLUSHALL"]).expect("FLUSHALL");
        let a = Proxied::with_timeout(&server, short(), Duration::from_secs(10));
        a.proxy.delay(Direction::ToClient, Duration::from_millis(20));
        let runs = Runs::default();
        let call = job(&a.engine).run(async |_| {
            runs.add();
            for _ in 0..3 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            Ok::<Outcome<u32>, Error>(1.into())
        });
        let ended = cancel_after(polls, call).await;
        let mut conflicts = 0;
        let outcome = loop {
            let duplicate = job(&b).run(async |_| {
                runs.add();
                Ok::<Outcome<u32>, Error>(2.into())
            });
            match duplicate.await {
                Ok(outcome) => break outcome,
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight, "{polls} polls"),
            }
            assert!(value(&server, KEY).is_none() || pttl(&server, KEY) != -1, "{polls} polls");
            conflicts += 1;
            assert!(Duration::from_millis(5) * conflicts < LEASE + SLACK, "{polls} polls");
            tokio::time::sleep(Duration::from_millis(5)).await;
        };
        assert!(pttl(&server, KEY) > 0);
        stages.push((runs.count(), outcome.is_replayed(), outcome.attempt()));
        if let Some(ended) = ended {
            assert_eq!((runs.count(), *outcome, *ended.expect("executed")), (1, 1, 1));
            break;
        }
    }
    // The run count, the replay flag and the attempt number show at which stage each call was dropped.
    assert!(stages.contains(&(1, false, 1)), "dropped before its body: {stages:?}");
    assert!(stages.contains(&(2, false, 2)), "dropped in its body: {stages:?}");
    assert!(stages.contains(&(1, true, 1)), "completed: {stages:?}");
}

#[tokio::test(start_paused = true)]
async fn the_in_flight_gauge_returns_to_zero_however_calls_end() {
    const CALLS: u32 = 1000;
    let recorder = DebuggingRecorder::new();
    let mut in_flight = InFlight::of(&recorder);
    let _guard = ::metrics::set_default_local_recorder(&recorder);
    let engine = Engine::builder(MemoryStore::new()).policy(short()).build().unwrap();
    let mut random = rand::rngs::StdRng::seed_from_u64(41);

    let mut ended = 0;
    let mut running = tokio::task::JoinSet::new();
    for number in 0..CALLS {
        let call = engine.operation("job").key(&number).fingerprint(&());
        let steps = random.random_range(0..5);
        let call = call.run(async move |_| {
            for _ in 0..steps {
                tokio::time::sleep(Duration::from_millis(7)).await;
            }
            match number % 4 {
                0 => Ok(number),
                1 => Err(Box::<dyn std::error::Error + Send + Sync>::from("failed")),
                2 => std::panic::resume_unwind(Box::new("boom")),
                _ => std::future::pending().await,
            }
        });
        let polls = if number % 4 == 3 { random.random_range(1..8) } else { u32::MAX };
        // A body that hangs is dropped at its poll limit or at the timeout, whichever comes first.
        running.spawn(async move {
            let call = cancel_after(polls, call);
            tokio::time::timeout(LEASE, call).await.ok().flatten().is_some()
        });
        tokio::time::advance(Duration::from_millis(1)).await;
        in_flight.update();
    }
    while let Some(call) = running.join_next().await {
        ended += u64::from(call.is_ok_and(|ended| ended));
        in_flight.update();
    }
    tokio::time::sleep(LEASE * 2).await;
    in_flight.update();
    assert!(in_flight.now.abs() < 0.5, "{}", in_flight.now);
    assert_eq!((ended, in_flight.outcomes), (500, u64::from(CALLS)), "half of the calls returned a value or an error");
}
