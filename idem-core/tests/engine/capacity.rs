//! A `MemoryStore` with a capacity.

use std::error::Error as _;
use std::future::pending;
use std::time::Duration;

use idem_core::metrics::EVICTED_RECORDS;
use idem_core::protocol::{CompleteReply, Grant, List};
use idem_core::{
    Engine, Error, ErrorKind, Errors, MemoryStore, OnCrash, OnOutage, Outcome, Policy, Store, conformance,
};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::{sleep, timeout};

use crate::support::measured::Measured;

const DAY: Duration = Duration::from_hours(24);

fn bounded(capacity: usize, policy: Policy) -> Engine {
    Engine::builder(MemoryStore::bounded(capacity)).policy(policy).build().expect("a valid policy")
}

/// Returns whether the body ran.
async fn runs(engine: &Engine, key: u32) -> Result<bool, Error> {
    let outcome: Outcome<()> = engine.operation("pay").key(&key).run(async |_| Ok::<_, Error>(().into())).await?;
    Ok(!outcome.is_replayed())
}

async fn crash(engine: &Engine, key: u32) {
    let call = engine.operation("pay").key(&key).run(async |_| pending::<Result<(), Error>>().await);
    timeout(Duration::from_secs(1), call).await.expect_err("it never ends");
}

#[tokio::test(start_paused = true)]
async fn a_bounded_store_conforms() {
    conformance::all(&MemoryStore::bounded(10_000)).await;
}

#[tokio::test(start_paused = true)]
async fn the_oldest_results_are_evicted_and_counted_but_expired_ones_are_not_counted() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let evicted = || Measured::take(&recorder.snapshotter()).count(EVICTED_RECORDS, &[]);
    let engine = bounded(3, Policy::new());
    engine.operation("pay").key(&100).run(async |_| Err::<(), Option<Error>>(None)).await.expect_err("released");
    for key in 0..10 {
        assert_eq!(runs(&engine, key).await, Ok(true));
    }
    for key in 7..10 {
        assert_eq!(runs(&engine, key).await, Ok(false));
    }
    assert_eq!(runs(&engine, 6).await, Ok(true));
    assert_eq!(evicted(), 9);

    sleep(2 * DAY).await;
    for key in 20..23 {
        assert_eq!(runs(&engine, key).await, Ok(true));
    }
    assert_eq!(evicted(), 0);
}

#[tokio::test(start_paused = true)]
async fn running_crashed_and_unknown_records_outlast_any_number_of_other_keys() {
    let engine = bounded(4, Policy::new().on_crash(OnCrash::Refuse));
    crash(&engine, 0).await;
    let unknown = engine.operation("pay").key(&1).errors(Errors::new().unknown(|_| true));
    unknown.run(async |_| Err::<(), Option<Error>>(None)).await.expect_err("unknown");
    let running = engine.operation("pay").key(&2).run(async |_| {
        for key in 10..100 {
            sleep(Duration::from_secs(1)).await;
            assert_eq!(runs(&engine, key).await, Ok(true));
        }
        assert_eq!(runs(&engine, 2).await.expect_err("it runs").kind(), ErrorKind::InFlight);
        Ok::<_, Error>(())
    });
    running.await.expect("its lease was renewed");
    for key in [0, 1] {
        assert_eq!(runs(&engine, key).await.expect_err("blocked").kind(), ErrorKind::UnknownOutcome);
    }
    assert_eq!(runs(&engine, 2).await, Ok(false));
}

#[tokio::test(start_paused = true)]
async fn a_full_store_refuses_new_keys_under_any_outage_policy_and_records_the_running_call() {
    for on_outage in [OnOutage::Refuse, OnOutage::RunUnprotected] {
        let engine = bounded(1, Policy::new().on_outage(on_outage));
        let running = engine.operation("pay").key(&0).run(async |_| {
            let error = runs(&engine, 1).await.expect_err("the store is full");
            assert!(matches!(error.kind(), ErrorKind::Store(_)) && error.is_retryable() && !error.may_have_run());
            let cause = error.source().and_then(|error| error.source()).expect("a cause").to_string();
            assert!(cause.starts_with("the in-memory store is full"), "{cause}");
            Ok::<Outcome<()>, Error>(().into())
        });
        assert!(running.await.expect("a result").is_recorded());
        assert_eq!((runs(&engine, 0).await, runs(&engine, 1).await), (Ok(false), Ok(true)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_can_be_taken_over_in_a_full_store_and_frees_its_room_when_it_expires() {
    let engine = bounded(1, Policy::new());
    crash(&engine, 0).await;
    sleep(Duration::from_mins(1)).await;
    runs(&engine, 1).await.expect_err("the store is full");
    assert_eq!(runs(&engine, 0).await, Ok(true));
    crash(&engine, 1).await;
    sleep(2 * DAY).await;
    assert_eq!(runs(&engine, 2).await, Ok(true));
}

#[test]
#[should_panic(expected = "must be at least 1")]
fn a_capacity_of_zero_is_rejected() {
    drop(MemoryStore::bounded(0));
}

#[tokio::test(start_paused = true)]
async fn a_full_store_restores_a_lost_result() {
    let store = MemoryStore::bounded(1);
    store.claim(&conformance::Intent::new().claim()).await.expect("room");
    let lost = conformance::Intent::new();
    let claim = lost.claim();
    let complete = lost.complete(&claim, Grant::of(&claim.first_record()).expect("in flight"), "1", true);
    assert_eq!(store.complete(&complete).await.expect("a reply"), CompleteReply::Restored);
    store.claim(&conformance::Intent::new().claim()).await.expect_err("the store is full");
    assert_eq!(store.list(&List::first(None)).await.expect("a page").found.len(), 1);
}
