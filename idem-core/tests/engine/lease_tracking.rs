//! From a body's first poll until its outcome is stored, either its lease is renewed or it learns of a takeover.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::support::measured::Measured;
use crate::support::traced::Traced;
use crate::support::watched::{BATCH_WINDOW, Fault, LEASE, PERIOD, POLICY, Watched, inject, job};
use idem_core::metrics::{LEASES_LOST, TAKEOVERS};
use idem_core::protocol::{AmendReply, Expected, InspectReply};
use idem_core::{Engine, Error, ErrorKind, Errors, Identity, Key, MemoryStore, Outcome};
use metrics_util::debugging::DebuggingRecorder;
use serde::{Serialize, Serializer};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

#[derive(Debug, thiserror::Error)]
enum JobError {
    #[error("timeout")]
    Timeout,
    #[error("refused")]
    Refused,
    #[error(transparent)]
    Idem(#[from] Error),
}

impl JobError {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout)
    }
}

/// Retries the job while it fails with `InFlight`, and returns the first other result.
async fn retry_while_in_flight(engine: &Engine) -> Result<u32, ErrorKind> {
    loop {
        match job(engine).run(async |attempt| Ok::<_, Error>(100 + attempt.number())).await {
            Err(error) if error.kind() == ErrorKind::InFlight => sleep(PERIOD / 10).await,
            result => return result.map_err(|error| error.kind()),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_taken_over_after_max_run_is_cancelled_within_a_third_of_a_lease() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let store = Watched::new();
    let engine = store.engine(POLICY.max_run(LEASE * 2));
    let late = async {
        let run = job(&engine).run(async |_| std::future::pending::<Result<u32, Error>>().await);
        assert_eq!(run.await.expect_err("cancelled").kind(), ErrorKind::LeaseLost);
        Instant::now()
    };
    let successor = async {
        sleep(LEASE * 2).await;
        let began = Cell::new(None);
        while began.get().is_none() {
            sleep(PERIOD / 10).await;
            let run = job(&engine).run(async |_| {
                began.set(Some(Instant::now()));
                sleep(LEASE).await;
                Ok::<_, Error>(2)
            });
            assert!(run.await.is_ok() || began.get().is_none());
        }
        began.get().expect("it ran")
    };
    let (cancelled, began) = tokio::join!(late, successor);
    assert!(cancelled - began <= PERIOD + BATCH_WINDOW, "{:?}", cancelled - began);
    let measured = Measured::take(&recorder.snapshotter());
    assert_eq!((measured.count(LEASES_LOST, &[]), measured.count(TAKEOVERS, &[])), (1, 1));
}

/// Without a takeover, the body may run for any length of time.
#[tokio::test(start_paused = true)]
async fn a_body_that_outlasts_max_run_stores_its_result_if_it_is_not_taken_over() {
    let store = Watched::new();
    let engine = store.engine(POLICY.max_run(LEASE));
    let run = job(&engine).run(async |_| {
        sleep(LEASE * 10).await;
        Ok::<Outcome<u32>, Error>(1.into())
    });
    assert!(run.await.expect("no takeover").is_recorded());
    assert!(store.renewed().last().is_some_and(|last| *last < LEASE), "{:?}", store.renewed());
}

/// A value that is slow to serialize.
struct Slow {
    begun: Arc<Notify>,
    delay: Duration,
}

impl Serialize for Slow {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.begun.notify_one();
        std::thread::sleep(self.delay);
        serializer.serialize_u32(1)
    }
}

impl<'de> serde::Deserialize<'de> for Slow {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u32::deserialize(deserializer).map(|_| Self { begun: Arc::default(), delay: Duration::ZERO })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_is_renewed_while_the_result_is_encoded() {
    let lease = Duration::from_millis(500);
    let engine = Engine::builder(MemoryStore::new()).policy(POLICY.lease(lease)).build().expect("a valid policy");
    let begun = Arc::new(Notify::new());
    let runs = Arc::new(AtomicU32::new(0));
    let call = {
        let begun = Arc::clone(&begun);
        let runs = Arc::clone(&runs);
        move |engine: Engine| async move {
            let body = async |_| {
                runs.fetch_add(1, Ordering::SeqCst);
                Ok::<_, Error>(Slow { begun, delay: lease * 3 })
            };
            job(&engine).run(body).await.map(drop)
        }
    };
    let first = tokio::spawn(call.clone()(engine.clone()));
    begun.notified().await;
    // Duplicates fail with `InFlight` until the result is stored.
    while let Err(error) = call.clone()(engine.clone()).await {
        assert_eq!(error.kind(), ErrorKind::InFlight);
        sleep(lease / 20).await;
    }
    first.await.expect("no panic").expect("recorded");
    assert_eq!(runs.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_until_the_outcome_is_stored() {
    for (ended, expected) in
        [(Ok(1), Ok(1)), (Err(JobError::Timeout), Err(ErrorKind::UnknownOutcome)), (Err(JobError::Refused), Ok(102))]
    {
        let store = Watched::new();
        let engine = store.engine(POLICY);
        inject(&store.0.completions, &[Fault::Dropped, Fault::Delayed(PERIOD)]);
        inject(&store.0.releases, &[Fault::Delayed(LEASE + PERIOD)]);
        let ends = job(&engine).errors(Errors::new().unknown(JobError::is_timeout)).run(async |_| ended);
        let (_, again) = tokio::join!(ends, retry_while_in_flight(&engine));
        assert_eq!(again, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_while_a_deferred_write_is_pending() {
    let store = Watched::new();
    let engine = store.engine(POLICY);
    inject(&store.0.completions, &[Fault::Dropped, Fault::Dropped, Fault::Delayed(PERIOD)]);
    timeout(PERIOD, job(&engine).run(async |_| Ok::<u32, Error>(1))).await.expect_err("the call is cancelled");
    assert_eq!(retry_while_in_flight(&engine).await, Ok(1));
    let renewed = store.renewed().len();
    sleep(LEASE * 2).await;
    assert_eq!(store.renewed().len(), renewed, "renewals stop once the result is stored");
}

/// The result is stored but the reply is still in flight, so a renewal finds that the claim has ended.
#[tokio::test(start_paused = true)]
async fn a_renewal_during_a_delayed_completion_reply_is_not_a_lost_lease() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let store = Watched::new();
    let engine = store.engine(POLICY);
    inject(&store.0.completions, &[Fault::LateReply(PERIOD * 2)]);
    let run = job(&engine).run(async |_| Ok::<Outcome<u32>, Error>(1.into()));
    assert!(run.await.expect("the body's result").is_recorded());
    assert_eq!(store.renewed().len(), 1);
    assert_eq!(Measured::take(&recorder.snapshotter()).count(LEASES_LOST, &[]), 0);
}

#[tokio::test(start_paused = true)]
async fn a_lease_lost_to_an_operator_is_not_logged_as_a_takeover() {
    let (traced, _tracing) = Traced::begin();
    let engine = Watched::new().engine(POLICY);
    let identity = Identity::new("job", None, &Key::of("k").expect("a key"));
    let run = job(&engine).run(async |_| {
        let InspectReply::Known(known) = engine.inspect(&identity).await.expect("a reply") else { panic!("no record") };
        let reply = engine.amend(&identity, Expected::InFlight(known.fence)).forget().await;
        assert!(matches!(reply, Ok(AmendReply::Amended(_))), "{reply:?}");
        std::future::pending::<Result<u32, Error>>().await
    });
    assert_eq!(run.await.expect_err("cancelled").kind(), ErrorKind::LeaseLost);
    let seen = traced.seen();
    let messages: Vec<_> = seen.events.iter().map(|(_, fields)| fields["message"].as_str()).collect();
    assert!(messages.iter().any(|message| message.contains("an operator resolved its record")), "{messages:?}");
    assert!(!messages.iter().any(|message| message.contains("lost to another call")), "{messages:?}");
}
