//! A blocked key stays blocked until it is resolved, and no other record lasts longer for it.

use std::future::pending;
use std::time::Duration;

use idem_core::protocol::{AmendReply, Expected, InspectReply, Inspection, ResolveReply};
use idem_core::{Call, Engine, Error, ErrorKind, Errors, Identity, Key, OnCrash, Policy};
use tokio::time::{sleep, timeout};

const DAY: Duration = Duration::from_hours(24);
const MONTH: Policy = Policy::inherit().retention(Duration::from_hours(30 * 24));

#[derive(Debug, PartialEq, thiserror::Error)]
enum PayError {
    #[error("the provider timed out")]
    TimedOut,
    #[error(transparent)]
    Idem(#[from] Error),
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Crash,
    Error,
    /// An error that `unknown` selects.
    Unknown,
}

fn identity() -> Identity {
    Identity::new("pay", None, &Key::of("order").expect("a key"))
}

fn call(engine: &Engine, policy: Policy) -> Call {
    engine.operation("pay").policy(policy).key("order")
}

async fn fail(call: Call, fault: Fault) {
    let errors = Errors::new().unknown(|_: &PayError| true);
    match fault {
        Fault::Crash => {
            _ = timeout(Duration::from_secs(1), call.run(async |_| pending::<Result<u8, Error>>().await)).await;
        }
        Fault::Error => _ = call.run(async |_| Err::<u8, _>(PayError::TimedOut)).await,
        Fault::Unknown => _ = call.errors(errors).run(async |_| Err::<u8, _>(PayError::TimedOut)).await,
    }
}

async fn retry(call: Call) -> Result<u8, ErrorKind> {
    call.run(async |_| Ok::<_, Error>(2)).await.map_err(|error| error.kind())
}

async fn record(engine: &Engine) -> Inspection {
    match engine.inspect(&identity()).await {
        Ok(InspectReply::Known(known)) => known,
        other => panic!("{other:?}"),
    }
}

async fn days_left(engine: &Engine) -> u64 {
    (record(engine).await.expires_in.expect("a TTL") + DAY / 2).as_secs() / DAY.as_secs()
}

/// Returns each policy with a fault that blocks its key.
fn blocking(policy: Policy) -> [(Policy, Fault); 4] {
    [
        (policy.at_most_once(), Fault::Crash),
        (policy.at_most_once(), Fault::Error),
        (policy.on_crash(OnCrash::Refuse), Fault::Crash),
        (policy, Fault::Unknown),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_nightly_retry_never_repeats_a_blocked_call() {
    for (policy, fault) in blocking(Policy::inherit()) {
        let engine = Engine::in_memory();
        fail(call(&engine, policy), fault).await;
        for night in 1..=400 {
            sleep(DAY).await;
            assert_eq!(retry(call(&engine, policy)).await, Err(ErrorKind::UnknownOutcome), "{fault:?}, night {night}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_reused_is_blocked_for_a_week() {
    for (policy, fault) in blocking(Policy::inherit().expire_unresolved()) {
        for (days, expected) in [(6, Err(ErrorKind::UnknownOutcome)), (8, Ok(2))] {
            let engine = Engine::in_memory();
            fail(call(&engine, policy), fault).await;
            sleep(DAY * days).await;
            assert_eq!(retry(call(&engine, policy)).await, expected, "{fault:?}");
        }
    }
}

#[test]
fn expiry_is_no_protection_that_a_new_policy_keeps() {
    let engine = Policy::new().expire_unresolved();
    assert!(Policy::inherit().at_most_once().inherit_from(engine).get_expire_unresolved());
    assert!(!Policy::new().inherit_from(engine).get_expire_unresolved());
}

#[tokio::test(start_paused = true)]
async fn a_late_resolution_lasts_for_the_retention_of_its_call() {
    for (policy, fault) in blocking(MONTH) {
        for resolution in ["completed", "run_again", "rejected", "erase", "forget"] {
            let engine = Engine::in_memory();
            fail(call(&engine, policy), fault).await;
            sleep(DAY * 100).await;
            let (identity, blocked) = (identity(), record(&engine).await);
            assert!(blocked.lasts_until_resolved());
            let resolving = engine.resolve(&identity, blocked.fence);
            let amending = engine.amend(&identity, Expected::of(&blocked));
            let is_resolved = match resolution {
                "completed" => resolving.completed(&1).await == Ok(ResolveReply::Resolved),
                "run_again" => resolving.run_again().await == Ok(ResolveReply::Resolved),
                "rejected" => resolving.rejected().await == Ok(ResolveReply::Resolved),
                "erase" => matches!(amending.erase().await, Ok(AmendReply::Amended(_))),
                _ => matches!(amending.forget().await, Ok(AmendReply::Amended(_))),
            };
            assert_eq!((is_resolved, days_left(&engine).await), (true, 30), "{fault:?}, {resolution}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_lookup_still_finds_the_attempt() {
    for fault in [Fault::Crash, Fault::Error] {
        let engine = Engine::in_memory();
        let recovering = || call(&engine, MONTH).recover(async || Ok::<_, PayError>(Some(1))).after(DAY / 24);
        let body = async |_| if let Fault::Crash = fault { pending().await } else { Err(PayError::TimedOut) };
        let _ = timeout(Duration::from_secs(1), recovering().run(body)).await;
        sleep(DAY * 100).await;
        assert_eq!(recovering().run(async |_| Ok(2)).await, Ok(1), "{fault:?}");
        assert_eq!(days_left(&engine).await, 30);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operators_block_lasts_until_it_is_resolved() {
    let engine = Engine::in_memory();
    engine.amend(&identity(), Expected::Absent).unknown().await.expect("the key is blocked");
    sleep(DAY * 100).await;
    assert_eq!(retry(call(&engine, MONTH)).await, Err(ErrorKind::UnknownOutcome));
    engine.amend(&identity(), Expected::of(&record(&engine).await)).forget().await.expect("the key is freed");
    assert_eq!(days_left(&engine).await, 7);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_may_run_again_leaves_nothing_that_lasts() {
    let refuses = Policy::inherit().on_crash(OnCrash::Refuse);
    for (policy, fault) in [(Policy::inherit(), Fault::Crash), (refuses, Fault::Error)] {
        let engine = Engine::in_memory();
        fail(call(&engine, policy), fault).await;
        assert_eq!((record(&engine).await.lasts_until_resolved(), days_left(&engine).await), (false, 1));
    }
}
