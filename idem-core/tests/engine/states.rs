//! Unknown outcomes and how they are settled, with tokio's clock paused.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use idem_core::protocol::{AmendReply, Expected, InspectReply, OnCrash, ResolveReply, Status};
use idem_core::{Attempt, Call, Engine, Error, ErrorKind, Errors, Fence, Identity, Key, Policy};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const LEASE: Duration = Duration::from_secs(3);
const POLICY: Policy = Policy::new().lease(LEASE).retention(Duration::from_hours(1)).valid();
const REFUSING: Policy = POLICY.on_crash(OnCrash::Refuse);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum PayError {
    #[error("timeout")]
    Timeout,
    #[error("declined")]
    Declined(u32),
    #[error("malformed")]
    Malformed,
    #[error("busy")]
    Busy,
    #[error("{0}")]
    #[serde(skip)]
    Idem(#[from] Error),
}

impl PayError {
    fn is_timeout(&self) -> bool {
        matches!(self, Self::Timeout)
    }

    fn is_final(&self) -> bool {
        matches!(self, Self::Declined(_) | Self::Idem(_) | Self::Timeout)
    }

    fn is_malformed(&self) -> bool {
        matches!(self, Self::Malformed)
    }

    fn kind(&self) -> Option<ErrorKind> {
        match self {
            Self::Idem(error) => Some(error.kind()),
            _ => None,
        }
    }
}

fn engine(policy: Policy) -> Engine {
    Engine::builder(idem_core::MemoryStore::new()).policy(policy).build().expect("a valid policy")
}

fn pay(engine: &Engine) -> Call {
    engine.operation("pay").key("k").fingerprint(&())
}

fn identity() -> Identity {
    Identity::new("pay", None, &Key::of("k").expect("a key"))
}

/// Simulates a crash: drops the call in its body, and waits for its lease to expire.
async fn crashes(call: Call) {
    let body = call.run(async |_| std::future::pending::<Result<u32, Error>>().await);
    assert!(timeout(Duration::from_millis(10), body).await.is_err(), "it hangs");
    sleep(LEASE).await;
}

/// Runs a body that returns its attempt number and whether it is a takeover.
async fn attempt(call: Call) -> Result<(u32, bool), ErrorKind> {
    let ran = call.run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover()))).await;
    ran.map_err(|error| error.kind())
}

async fn status(engine: &Engine) -> (Status, Fence) {
    match engine.inspect(&identity()).await.expect("a reply") {
        InspectReply::Known(known) => (known.status, known.fence),
        other => panic!("{other:?}"),
    }
}

/// Frees the key as an operator would, with either `forget` or `run_again`.
async fn free(engine: &Engine, forget: bool) {
    let identity = identity();
    let (_, fence) = status(engine).await;
    if forget {
        let InspectReply::Known(known) = engine.inspect(&identity).await.expect("a reply") else { panic!("no record") };
        let reply = engine.amend(&identity, Expected::of(&known)).forget().await;
        assert!(matches!(reply, Ok(AmendReply::Amended(_))), "{reply:?}");
    } else {
        assert_eq!(engine.resolve(&identity, fence).run_again().await, Ok(ResolveReply::Resolved));
    }
}

#[tokio::test(start_paused = true)]
async fn under_refuse_nothing_runs_after_a_crash_until_it_is_resolved() {
    let engine = engine(REFUSING);
    crashes(pay(&engine)).await;
    let (crashed, fence) = status(&engine).await;
    assert_eq!(crashed, Status::Crashed);
    let error = pay(&engine).run(async |_| Ok::<u32, Error>(1)).await.expect_err("blocked");
    assert_eq!((error.kind(), error.fence()), (ErrorKind::UnknownOutcome, Some(fence)));
    assert!(error.may_have_run() && !error.is_retryable());
    assert_eq!(error.status(), 409);
    // The key stays blocked beyond the retention, whatever the caller's policy.
    sleep(Duration::from_hours(6 * 24)).await;
    let rerunning = engine.operation("pay").policy(POLICY).key("k").fingerprint(&());
    assert_eq!(attempt(rerunning).await, Err(ErrorKind::UnknownOutcome));
    assert_eq!(status(&engine).await, (Status::Unknown, fence));

    let mut unresolved = engine.unresolved("pay", Duration::ZERO).await.expect("a reply");
    let (found, known) = unresolved.remove(0);
    assert_eq!((&found, known.fence, unresolved.len()), (&identity(), fence, 0));
    assert_eq!(engine.unresolved("pa", Duration::ZERO).await.expect("a reply"), []);
    assert_eq!(engine.resolve(&found, Fence::new(7)).completed(&9_u32).await.expect("a reply"), ResolveReply::Changed);
    for _ in 0..2 {
        assert_eq!(engine.resolve(&found, fence).completed(&9_u32).await.expect("a reply"), ResolveReply::Resolved);
    }
    assert_eq!(pay(&engine).run(async |_| Ok::<u32, Error>(1)).await.expect("replayed"), 9);
    assert_eq!(engine.resolve(&found, fence).run_again().await.expect("a reply"), ResolveReply::Changed);
}

#[tokio::test(start_paused = true)]
async fn after_an_operator_resolves_with_run_again_the_next_attempt_is_a_takeover() {
    let engine = engine(REFUSING);
    crashes(pay(&engine)).await;
    let (_, fence) = status(&engine).await;
    // No duplicate has found the crash yet.
    assert_eq!(engine.resolve(&identity(), fence).run_again().await.expect("a reply"), ResolveReply::Resolved);
    assert_eq!(attempt(pay(&engine)).await, Ok((1, true)));
}

#[tokio::test(start_paused = true)]
async fn a_late_owner_resolves_its_own_unknown_outcome() {
    for outcome in [Ok(5_u32), Err(PayError::Busy)] {
        let engine = engine(REFUSING.max_run(Duration::from_millis(1)));
        let late = pay(&engine).run(async |_| {
            sleep(LEASE * 4).await;
            outcome.clone()
        });
        let duplicate = async {
            sleep(LEASE * 2).await;
            attempt(pay(&engine)).await
        };
        let (late, duplicate) = tokio::join!(late, duplicate);
        assert_eq!(duplicate, Err(ErrorKind::UnknownOutcome));
        assert_eq!(late, outcome);
        let next = pay(&engine).run(async |_| Ok::<u32, Error>(6)).await.expect("finished");
        assert_eq!(next, outcome.unwrap_or(6));
    }
}

#[tokio::test(start_paused = true)]
async fn recover_runs_before_the_body_and_its_result_is_stored() {
    let engine = engine(POLICY);
    let lookups = AtomicU32::new(0);
    let call = async |result: Result<Option<u32>, PayError>| {
        let look_up = async || {
            lookups.fetch_add(1, Ordering::SeqCst);
            result
        };
        pay(&engine).recover(look_up).at_once().run(async |attempt| Ok::<_, PayError>(100 + attempt.number())).await
    };
    crashes(pay(&engine)).await;
    // A failed lookup leaves the outcome unknown.
    assert_eq!(call(Err(PayError::Busy)).await, Err(PayError::Busy));
    assert_eq!(status(&engine).await.0, Status::Unknown);
    assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::UnknownOutcome));
    // The lookup finds that the side effect happened.
    assert_eq!(call(Ok(Some(7))).await, Ok(7));
    assert_eq!(call(Ok(None)).await, Ok(7));
    assert_eq!(lookups.load(Ordering::SeqCst), 2);
}

#[tokio::test(start_paused = true)]
async fn the_body_runs_as_a_takeover_if_recover_finds_nothing() {
    let engine = engine(POLICY);
    crashes(pay(&engine)).await;
    let call = pay(&engine).recover(async || Ok(None)).at_once();
    let ran = call.run(async |attempt| Ok::<_, Error>((attempt.number(), attempt.is_takeover()))).await;
    assert_eq!(ran.expect("it runs"), (2, true));
}

#[tokio::test(start_paused = true)]
async fn an_unknown_outcome_survives_a_crash_during_recovery() {
    for begun in [false, true] {
        let engine = engine(POLICY);
        crashes(pay(&engine)).await;
        let look_up = async || if begun { Ok(None) } else { std::future::pending().await };
        let recovering =
            pay(&engine).recover(look_up).at_once().run(async |_| std::future::pending::<Result<u32, Error>>().await);
        assert!(timeout(Duration::from_millis(10), recovering).await.is_err());
        sleep(LEASE * 2).await;
        // The recovery never settled the outcome, so even a caller that reruns after a crash is blocked.
        assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::UnknownOutcome));
        let with_lookup = pay(&engine).recover(async || Ok(Some(3))).at_once();
        assert_eq!(with_lookup.run(async |_| Ok::<u32, Error>(4)).await.expect("recovered"), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn on_crash_recover_without_a_recover_function_is_a_configuration_error() {
    let engine = engine(POLICY.on_crash(OnCrash::Recover));
    assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::Config));
    let with_lookup = pay(&engine).recover(async || Ok(None)).at_once();
    assert_eq!(with_lookup.run(async |_| Ok::<u32, Error>(4)).await.expect("it runs"), 4);
}

const ERRORS: Errors<PayError> =
    Errors::new().unknown(PayError::is_timeout).keep(PayError::is_final).reject(PayError::is_malformed);

#[tokio::test(start_paused = true)]
async fn errors_are_classified_as_unknown_stored_rejected_or_retryable() {
    let engine = engine(POLICY);
    let call = async |key: &str, payload: u8, outcome: Result<u32, PayError>| {
        let call = engine.operation("pay").key(key).fingerprint(&payload);
        let classified = call.errors(ERRORS);
        classified.run(async |_| outcome).await
    };
    let kind = |result: Result<u32, PayError>| result.expect_err("an error").kind();

    // `unknown` takes precedence over `keep`, which also matches this error.
    assert_eq!(call("held", 0, Err(PayError::Timeout)).await, Err(PayError::Timeout));
    assert_eq!(kind(call("held", 0, Ok(1)).await), Some(ErrorKind::UnknownOutcome));
    // `keep` stores the error, which is replayed without running the body.
    assert_eq!(call("kept", 0, Err(PayError::Declined(3))).await, Err(PayError::Declined(3)));
    assert_eq!(call("kept", 0, Ok(1)).await, Err(PayError::Declined(3)));
    assert_eq!(kind(call("kept", 1, Ok(1)).await), Some(ErrorKind::Mismatch));
    // After `reject`, a call may have different arguments, and binds the key to them.
    assert_eq!(call("rejected", 0, Err(PayError::Malformed)).await, Err(PayError::Malformed));
    assert_eq!(call("rejected", 1, Err(PayError::Busy)).await, Err(PayError::Busy));
    assert_eq!(kind(call("rejected", 0, Ok(1)).await), Some(ErrorKind::Mismatch));
    assert_eq!(call("rejected", 1, Ok(1)).await, Ok(1));
    // An idem error from a nested call is never stored.
    let nested = async || engine.operation("nested").key(&None::<u8>).fingerprint(&()).run(async |_| Ok(1)).await;
    assert_eq!(kind(call("nested", 0, nested().await).await), Some(ErrorKind::InvalidKey));
    assert_eq!(call("nested", 0, Ok(2)).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_stored_error_is_undecodable_to_an_operation_without_keep() {
    let engine = engine(POLICY);
    let stored = pay(&engine)
        .errors(Errors::new().keep(PayError::is_final))
        .run(async |_| Err::<u32, _>(PayError::Declined(3)))
        .await;
    assert_eq!(stored, Err(PayError::Declined(3)));
    assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::Undecodable));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_after_a_crash_keeps_the_key_bound_to_its_arguments() {
    let engine = engine(POLICY);
    crashes(engine.operation("pay").key("k").fingerprint(&0)).await;
    let call = |payload: u8| engine.operation("pay").key("k").fingerprint(&payload).errors(ERRORS);
    assert_eq!(call(0).run(async |_| Err::<u32, _>(PayError::Malformed)).await, Err(PayError::Malformed));
    let other = call(1).run(async |_| Ok::<u32, PayError>(1)).await.expect_err("a mismatch");
    assert_eq!(other.kind(), Some(ErrorKind::Mismatch));
}

#[tokio::test(start_paused = true)]
async fn attempts_are_exhausted_until_the_limit_is_raised() {
    let limited = |most: u32| POLICY.max_attempts(most.try_into().expect("not zero"));
    let engine = engine(POLICY);
    let call = |most| engine.operation("pay").policy(limited(most)).key("k").fingerprint(&());
    for _ in 0..2 {
        assert_eq!(call(2).run(async |_| Err::<u32, _>(PayError::Busy)).await, Err(PayError::Busy));
    }
    assert_eq!(attempt(call(2)).await, Err(ErrorKind::Exhausted));
    crashes(call(3)).await;
    assert_eq!(attempt(call(3)).await, Err(ErrorKind::Exhausted));
    assert_eq!(attempt(call(4)).await, Ok((4, true)));
}

/// Models a dead-lettered message that is redelivered after its cause has been fixed.
#[tokio::test(start_paused = true)]
async fn an_exhausted_key_runs_again_once_an_operator_frees_it() {
    for (crashed, forget) in [(false, false), (false, true), (true, false), (true, true)] {
        let engine = engine(POLICY.max_attempts(1.try_into().expect("not zero")));
        if crashed {
            crashes(pay(&engine)).await;
        } else {
            assert_eq!(pay(&engine).run(async |_| Err::<u32, _>(PayError::Busy)).await, Err(PayError::Busy));
        }
        assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::Exhausted));
        free(&engine, forget).await;
        assert_eq!(attempt(pay(&engine)).await, Ok((1, crashed && !forget)));
    }
}

#[tokio::test(start_paused = true)]
async fn forget_frees_a_running_key_only_if_it_is_expected_to_be_running() {
    let engine = engine(POLICY);
    let forget = async |expected| engine.amend(&identity(), expected).forget().await.expect("a reply");
    assert_eq!(forget(Expected::InFlight(Fence::new(1))).await, AmendReply::Absent);
    assert_eq!(attempt(pay(&engine)).await, Ok((1, false)));
    let (_, fence) = status(&engine).await;
    assert_eq!(forget(Expected::Completed(Fence::new(1))).await, AmendReply::Changed);
    assert!(matches!(forget(Expected::Completed(fence)).await, AmendReply::Amended(_)));
    let running = pay(&engine).run(async |_| {
        let (_, fence) = status(&engine).await;
        assert_eq!(forget(Expected::Unknown(fence)).await, AmendReply::Running);
        assert!(matches!(forget(Expected::InFlight(fence)).await, AmendReply::Amended(_)));
        std::future::pending::<Result<u32, Error>>().await
    });
    assert_eq!(running.await.expect_err("the body is cancelled").kind(), ErrorKind::LeaseLost);
    assert_eq!(attempt(pay(&engine)).await, Ok((1, false)));
}

#[tokio::test(start_paused = true)]
async fn a_released_attempt_is_remembered_for_the_retention() {
    let engine = engine(POLICY.retention(Duration::from_mins(1)));
    for (wait, expected) in [(Duration::ZERO, 1), (Duration::from_secs(59), 2), (Duration::from_secs(61), 1)] {
        sleep(wait).await;
        let number = Arc::new(AtomicU32::new(0));
        let call = pay(&engine).run(async |attempt| {
            number.store(attempt.number(), Ordering::SeqCst);
            Err::<u32, _>(PayError::Busy)
        });
        assert_eq!(call.await, Err(PayError::Busy));
        assert_eq!(number.load(Ordering::SeqCst), expected);
    }
}

/// The lease expired during the lookup, so another call may have made the same lookup and run the body.
#[tokio::test(start_paused = true)]
async fn after_a_recovery_that_outlasted_the_lease_the_body_does_not_begin() {
    let engine = engine(POLICY.max_run(Duration::from_millis(1)));
    crashes(pay(&engine)).await;
    let look_up = async || {
        sleep(LEASE * 2).await;
        Ok(None)
    };
    let late =
        pay(&engine).recover(look_up).at_once().run(async |_| -> Result<u32, Error> { panic!("the body runs") }).await;
    assert_eq!(late.expect_err("too late").kind(), ErrorKind::UnknownOutcome);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(status(&engine).await.0, Status::Crashed);
    assert_eq!(attempt(pay(&engine)).await, Err(ErrorKind::UnknownOutcome));
}

#[tokio::test(start_paused = true)]
async fn a_takeover_is_remembered_for_longer_than_a_failure() {
    let engine = engine(POLICY.retention(LEASE * 2));
    crashes(pay(&engine)).await;
    let recovering = pay(&engine).errors(Errors::new().unknown(|_| false)).recover(async || Ok(None)).at_once();
    assert_eq!(recovering.run(async |_| Err::<u32, _>(PayError::Busy)).await, Err(PayError::Busy));
    sleep(LEASE * 3).await;
    assert_eq!(attempt(pay(&engine)).await, Ok((3, true)));
}

#[tokio::test(start_paused = true)]
async fn a_downstream_key_is_stable_across_attempts_and_unique_per_key_scope_and_name() {
    let engine = engine(POLICY);
    let keys = async |key: &str, scope: &str| {
        let call = engine.operation("pay").key(key).scope(scope).fingerprint(&());
        let mut keys = Vec::new();
        let failed = call.run(async |attempt| {
            keys.extend(["stripe", "mail"].map(|downstream| attempt.downstream_key(downstream)));
            assert_eq!(Attempt::current().downstream_key("stripe"), keys[0]);
            Err::<u32, _>(PayError::Busy)
        });
        failed.await.expect_err("the body's error");
        keys
    };
    let first = keys("k", "t").await;
    assert_eq!(keys("k", "t").await, first);
    let others = [keys("k2", "t").await, keys("k", "t2").await].concat();
    let all: std::collections::HashSet<_> = first.iter().chain(&others).collect();
    assert_eq!(all.len(), 6);
    assert!(first[0].len() == 32 && first[0].bytes().all(|byte| byte.is_ascii_hexdigit()));
    // Pinned: a deploy must not change it.
    assert_eq!(first[0], "362ccd5bc94cd9446d6bd964d1f21e67");
}

#[tokio::test(start_paused = true)]
async fn an_oversized_final_error_fails_duplicates_with_result_not_kept() {
    let engine = engine(POLICY.max_result(4));
    let call = async |result| pay(&engine).errors(Errors::new().keep(PayError::is_final)).run(async |_| result).await;
    assert_eq!(call(Err(PayError::Declined(3))).await, Err(PayError::Declined(3)));
    assert_eq!(call(Ok(1)).await.expect_err("not stored").kind(), Some(ErrorKind::ResultNotKept));
}

/// However short the retention, the record of a crash lasts as long as it would without the operator.
#[tokio::test(start_paused = true)]
async fn a_crash_that_an_operator_freed_is_remembered_beyond_the_retention() {
    let engine = engine(REFUSING.retention(Duration::from_millis(1)));
    crashes(pay(&engine)).await;
    free(&engine, false).await;
    sleep(Duration::from_hours(24)).await;
    assert_eq!(attempt(pay(&engine)).await, Ok((1, true)));
}
