//! The metrics that tell a blocked key from a crash that runs again, and that count results which are not stored.

use std::future::pending;
use std::num::NonZeroU32;
use std::time::Duration;

use idem_core::metrics::{MUST_NOT_REPEAT, OLDEST_BLOCKED_SECONDS, OLDEST_UNRESOLVED_SECONDS, RESULTS_NOT_KEPT};
use idem_core::protocol::{Expected, InspectReply};
use idem_core::{Call, Engine, Error, Errors, Fallback, Identity, Key, MemoryStore, OnCrash, Policy};
use metrics_util::debugging::DebuggingRecorder;
use tokio::time::{sleep, timeout};

use crate::support::measured::Measured;
use crate::support::outcomes::{LEASE, OPERATION, POLICY};

const LABELS: [(&str, &str); 1] = [("operation", OPERATION)];
/// Its crashed records have no horizon, so they look like those of `POLICY`.
const EXPIRING_PAYMENT: Policy = POLICY.at_most_once().expire_unresolved();

fn call(engine: &Engine, policy: Policy, key: &str) -> Call {
    engine.operation(OPERATION).policy(policy).key(key)
}

async fn succeed(engine: &Engine, policy: Policy) {
    call(engine, policy, "other").run(async |_| Ok::<_, Error>(())).await.expect("it succeeds");
}

async fn crash(engine: &Engine, policy: Policy) {
    let hangs = call(engine, policy, "k").run(async |_| pending::<Result<(), Error>>().await);
    timeout(LEASE / 2, hangs).await.expect_err("it is cancelled");
    sleep(LEASE * 2).await;
}

async fn time_out(engine: &Engine) {
    let call = call(engine, POLICY, "k").errors(Errors::new().unknown(Option::<Error>::is_none));
    assert_eq!(call.run(async |_| Err::<(), _>(None)).await, Err(None));
}

/// Lets `scenario` leave an unresolved record, and returns whether the sampler of its first engine reports it as blocked.
/// The second engine has the same store.
async fn is_blocked(scenario: impl AsyncFnOnce(&Engine, &Engine)) -> bool {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let store = MemoryStore::new();
    let engine = Engine::new(store.clone());
    scenario(&engine, &Engine::new(store)).await;
    samples_as_blocked(&engine, &recorder).await
}

async fn samples_as_blocked(engine: &Engine, recorder: &DebuggingRecorder) -> bool {
    let _sampler = engine.sample(Duration::from_mins(1));
    sleep(Duration::from_secs(1)).await;
    let measured = Measured::take(&recorder.snapshotter());
    let age = |name| measured.gauge(name, &LABELS).expect("the gauge is set");
    assert!(age(OLDEST_UNRESOLVED_SECONDS) > 0.0);
    age(OLDEST_BLOCKED_SECONDS) > 0.0
}

#[tokio::test(start_paused = true)]
async fn a_plain_crash_is_not_blocked_once_the_samplers_engine_has_called_its_operation() {
    assert!(!is_blocked(async |own, _| crash(own, POLICY).await).await);
    assert!(is_blocked(async |_, other| crash(other, POLICY).await).await);
    let inspected = async |own: &Engine, other: &Engine| {
        crash(other, POLICY).await;
        own.unresolved(OPERATION, Duration::ZERO).await.expect("a listing");
    };
    assert!(is_blocked(inspected).await);
    let restarted = async |own: &Engine, other: &Engine| {
        crash(other, POLICY).await;
        succeed(own, POLICY).await;
    };
    assert!(!is_blocked(restarted).await);
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_blocked_if_any_call_of_its_operation_must_not_repeat() {
    for strict in [EXPIRING_PAYMENT, POLICY.on_crash(OnCrash::Refuse).expire_unresolved()] {
        assert!(is_blocked(async |own, _| crash(own, strict).await).await);
        for (crashed, other) in [(strict, POLICY), (POLICY, strict)] {
            let both = async |own: &Engine, _: &Engine| {
                crash(own, crashed).await;
                succeed(own, other).await;
            };
            assert!(is_blocked(both).await);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_crash_with_a_horizon_is_blocked_although_the_samplers_engine_would_run_it_again() {
    let scenario = async |own: &Engine, other: &Engine| {
        crash(other, POLICY.at_most_once()).await;
        succeed(own, POLICY).await;
    };
    assert!(is_blocked(scenario).await);
}

#[tokio::test(start_paused = true)]
async fn a_crashed_recovery_is_blocked_for_a_plain_call() {
    let scenario = async |own: &Engine, other: &Engine| {
        time_out(own).await;
        let call = call(other, EXPIRING_PAYMENT, "k").recover(async || Ok::<Option<()>, Error>(None)).at_once();
        let body = async |_| pending::<Result<(), Error>>().await;
        timeout(LEASE / 2, call.run(body)).await.expect_err("it is cancelled");
        sleep(LEASE * 2).await;
    };
    assert!(is_blocked(scenario).await);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_and_an_operators_block_are_blocked_in_a_plain_operation() {
    assert!(is_blocked(async |own, _| time_out(own).await).await);
    let blocked = async |own: &Engine, _: &Engine| {
        call(own, POLICY, "k").run(async |_| Err::<(), Option<Error>>(None)).await.expect_err("it fails");
        let identity = Identity::new(OPERATION, None, &Key::of("k").expect("a key"));
        let InspectReply::Known(known) = own.inspect(&identity).await.expect("a reply") else { panic!("no record") };
        own.amend(&identity, Expected::of(&known)).retention(Duration::from_hours(1)).unknown().await.expect("a reply");
    };
    assert!(is_blocked(blocked).await);
}

#[tokio::test(start_paused = true)]
async fn a_crash_is_blocked_once_its_attempts_are_exhausted() {
    let policy = POLICY.max_attempts(NonZeroU32::new(2).expect("not zero"));
    assert!(!is_blocked(async |own, _| crash(own, policy).await).await);
    let twice = async |own: &Engine, _: &Engine| {
        crash(own, policy).await;
        crash(own, policy).await;
    };
    assert!(is_blocked(twice).await);
}

#[tokio::test(start_paused = true)]
async fn a_crash_in_a_fallback_store_is_blocked() {
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let old = MemoryStore::new();
    crash(&Engine::new(old.clone()), POLICY).await;
    let engine = Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(old)).build().expect("an engine");
    succeed(&engine, POLICY).await;
    assert!(samples_as_blocked(&engine, &recorder).await);
}

#[tokio::test(start_paused = true)]
async fn a_process_reports_that_an_operation_must_not_repeat_on_any_of_its_engines() {
    for (policies, expected) in [([POLICY, POLICY], 0.0), ([EXPIRING_PAYMENT, POLICY], 1.0)] {
        let recorder = DebuggingRecorder::new();
        let _recording = metrics::set_default_local_recorder(&recorder);
        for policy in policies {
            succeed(&Engine::in_memory(), policy).await;
        }
        assert_eq!(Measured::take(&recorder.snapshotter()).gauge(MUST_NOT_REPEAT, &LABELS), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_call_counts_a_result_that_is_too_large_unless_it_is_discarded() {
    for (policy, size, expected) in [(POLICY, 900_000, 1), (POLICY, 10, 0), (POLICY.discard_result(), 900_000, 0)] {
        let recorder = DebuggingRecorder::new();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let engine = Engine::in_memory();
        call(&engine, policy, "k").run(async |_| Ok::<_, Error>(test_support::noise(size))).await.expect("it succeeds");
        assert_eq!(Measured::take(&recorder.snapshotter()).count(RESULTS_NOT_KEPT, &LABELS), expected);
    }
}
