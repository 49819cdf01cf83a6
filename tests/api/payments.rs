//! Runs a charge with `at_most_once` through the failures that would otherwise repeat it.
#![cfg(feature = "macros")]

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::{Attempt, Engine, Error, ErrorKind, OnCrash, OnOutage, Policy, idempotent};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const PAST_THE_LEASE: Duration = Duration::from_secs(31);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum PayError {
    #[error("declined")]
    Declined,
    #[error("stolen")]
    Stolen,
    #[error("timeout")]
    Timeout,
    #[error(transparent)]
    #[serde(skip)]
    Idem(#[from] Error),
}

#[track_caller]
fn kind<T: std::fmt::Debug>(result: Result<T, PayError>) -> ErrorKind {
    match result {
        Err(PayError::Idem(error)) => error.kind(),
        other => panic!("{other:?}"),
    }
}

#[derive(Clone, Default)]
struct Payments(Arc<AtomicU32>);

impl Payments {
    fn charges(&self) -> u32 {
        self.0.load(SeqCst)
    }

    async fn provider(&self, card: &str) -> Result<u32, PayError> {
        match card {
            "expired" => return Err(PayError::Declined),
            "stolen" => return Err(PayError::Stolen),
            _ => {}
        }
        let receipt = self.0.fetch_add(1, SeqCst) + 1;
        sleep(2 * SECOND).await;
        assert_ne!(card, "panics");
        if card == "times out" { Err(PayError::Timeout) } else { Ok(receipt) }
    }

    #[idempotent(
        name = "charge",
        key = order,
        at_most_once,
        reject = |error| matches!(error, PayError::Declined),
        keep = |error| *error == PayError::Stolen,
    )]
    async fn charge(&self, order: &str, card: &str) -> Result<u32, PayError> {
        self.provider(card).await
    }

    #[idempotent(name = "detached", key = order, at_most_once, detach, wait = "5s")]
    async fn detached(&self, order: &str, card: &str) -> Result<u32, PayError> {
        self.provider(card).await
    }

    #[idempotent(
        name = "limited", key = limit, at_most_once, skip(found),
        recover = async { found.clone() }, recover_after = "at once",
        policy = Policy::inherit().max_attempts(limit.try_into().expect("a limit")),
    )]
    async fn limited(&self, limit: u32, found: Result<Option<u32>, PayError>) -> Result<u32, PayError> {
        self.provider("times out").await
    }
}

#[tokio::test(start_paused = true)]
async fn an_unclassified_error_blocks_the_key_until_it_is_resolved() {
    idem::test_engine!();
    let payments = Payments::default();
    assert_eq!(payments.charge("a", "times out").await, Err(PayError::Timeout));
    for _ in 0..2 {
        assert_eq!(kind(payments.charge("a", "times out").await), ErrorKind::UnknownOutcome);
        sleep(3 * 86_400 * SECOND).await;
    }
    let engine = Engine::current();
    let (identity, record) = engine.unresolved("charge", Duration::ZERO).await.unwrap().remove(0);
    engine.resolve(&identity, record.fence).completed(&7_u32).await.unwrap();
    assert_eq!((payments.charge("a", "times out").await, payments.charges()), (Ok(7), 1));
}

#[tokio::test(start_paused = true)]
async fn a_cancellation_or_a_panic_blocks_the_key() {
    idem::test_engine!();
    let payments = Payments::default();
    timeout(SECOND, payments.charge("a", "visa")).await.unwrap_err();
    std::panic::AssertUnwindSafe(payments.charge("b", "panics")).catch_unwind().await.unwrap_err();
    sleep(PAST_THE_LEASE).await;
    assert_eq!(kind(payments.charge("a", "visa").await), ErrorKind::UnknownOutcome);
    assert_eq!(kind(payments.charge("b", "panics").await), ErrorKind::UnknownOutcome);
    assert_eq!(payments.charges(), 2);
}

#[tokio::test(start_paused = true)]
async fn known_errors_do_not_block_the_key() {
    idem::test_engine!();
    let payments = Payments::default();
    assert_eq!(payments.charge("a", "expired").await, Err(PayError::Declined));
    assert_eq!(payments.charge("a", "visa").await, Ok(1));
    for _ in 0..2 {
        assert_eq!(payments.charge("b", "stolen").await, Err(PayError::Stolen));
    }
    assert_eq!(kind(payments.charge("b", "visa").await), ErrorKind::Mismatch);
}

#[tokio::test(start_paused = true)]
async fn a_detached_method_outlives_its_borrows_and_a_retry_waits_for_it() {
    idem::test_engine!();
    let payments = Payments::default();
    timeout(SECOND, payments.clone().detached(&String::from("a"), "visa")).await.unwrap_err();
    assert_eq!((payments.detached("a", "visa").await, payments.charges()), (Ok(1), 1));
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn a_call_at_most_once_never_runs_unprotected() {
    let server = test_support::RedisServer::start().unwrap();
    let store = idem::RedisStore::from_url(&server.url()).unwrap();
    server.kill().unwrap();
    let lenient = Policy::new().on_outage(OnOutage::RunUnprotected).run_without_key();
    let engine = Engine::builder(store).policy(lenient).build().unwrap();
    let call = |key: Option<u8>| engine.operation("charge").key(&key);
    let body = async |_: Attempt| Ok::<_, PayError>(());
    for key in [Some(1), None] {
        assert_eq!(call(key).run(body).await, Ok(()));
    }
    assert!(matches!(kind(call(Some(1)).at_most_once().run(body).await), ErrorKind::Store(_)));
    assert_eq!(kind(call(None).at_most_once().run(body).await), ErrorKind::InvalidKey);
}

#[tokio::test]
async fn a_policy_that_contradicts_at_most_once_is_an_error() {
    let engine = Engine::in_memory();
    let own = Policy::inherit();
    let call = async |policy| {
        engine.operation("charge").policy(policy).key("a").at_most_once().run(async |_| Ok::<_, PayError>(())).await
    };
    for policy in [own.on_crash(OnCrash::Rerun), own.on_outage(OnOutage::RunUnprotected), own.run_without_key()] {
        assert_eq!(kind(call(policy).await), ErrorKind::Config);
    }
    assert_eq!(call(Policy::new()).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn the_attempt_limit_counts_executions_and_not_lookups() {
    idem::test_engine!();
    for limit in [1, 3] {
        let payments = Payments::default();
        timeout(SECOND, payments.limited(limit, Ok(None))).await.unwrap_err();
        sleep(PAST_THE_LEASE).await;
        for _ in 0..5 {
            assert_eq!(payments.limited(limit, Err(PayError::Declined)).await, Err(PayError::Declined));
        }
        for _ in 1..limit {
            assert_eq!(payments.limited(limit, Ok(None)).await, Err(PayError::Timeout));
        }
        for _ in 0..2 {
            assert_eq!(kind(payments.limited(limit, Ok(None)).await), ErrorKind::Exhausted);
        }
        assert_eq!((payments.limited(limit, Ok(Some(7))).await, payments.charges()), (Ok(7), limit));
    }
}

#[tokio::test]
async fn a_released_key_at_the_limit_needs_no_lookup() {
    let engine = Engine::in_memory();
    let call = async || {
        let call = engine.operation("charge").policy(Policy::new().max_attempts(NonZeroU32::MIN)).key("a");
        let call = call.errors(idem::call::Errors::new().unknown(|_| false));
        call.recover(async || panic!("the lookup ran")).at_once().run(async |_| Err::<u32, _>(PayError::Declined)).await
    };
    assert_eq!(call().await, Err(PayError::Declined));
    assert_eq!(kind(call().await), ErrorKind::Exhausted);
}

#[tokio::test(start_paused = true)]
async fn only_a_finished_key_is_forgotten() {
    idem::test_engine!();
    let payments = Payments::default();
    let forget = async |order| Engine::current().operation("charge").key(order).forget().await.map_err(PayError::from);
    assert_eq!(forget("a").await, Ok(false));
    let (charged, running) = tokio::join!(payments.charge("a", "visa"), sleep(SECOND).then(|()| forget("a")));
    assert_eq!((charged, kind(running)), (Ok(1), ErrorKind::InFlight));
    let in_a_scope = Engine::current().operation("charge").scope("acme").key("a");
    assert_eq!(in_a_scope.forget().await, Ok(false));
    assert_eq!(forget("a").await, Ok(true));
    assert_eq!(payments.charge("a", "times out").await, Err(PayError::Timeout));
    assert_eq!(kind(forget("a").await), ErrorKind::UnknownOutcome);
    assert_eq!((kind(forget(" ").await), payments.charges()), (ErrorKind::InvalidKey, 2));
}

#[tokio::test]
async fn a_forgotten_failure_no_longer_binds_the_arguments() {
    let engine = Engine::in_memory();
    let call = |card: &str| engine.operation("charge").key("a").fingerprint(card);
    assert_eq!(call("expired").run(async |_| Err::<u8, _>(PayError::Declined)).await, Err(PayError::Declined));
    assert_eq!(call("any").forget().await, Ok(true));
    assert_eq!(call("visa").run(async |_| Ok::<_, PayError>(1)).await, Ok(1));
}

#[tokio::test]
async fn a_forgotten_key_keeps_its_downstream_key() {
    let engine = Engine::in_memory();
    let call = || engine.operation("charge").scope(&7).key("a");
    let charge = async |n: u8| call().run(async |attempt| Ok::<_, Error>((n, attempt.downstream_key("bank")))).await;
    let (_, first) = charge(1).await.unwrap();
    assert_eq!(call().forget().await, Ok(true));
    assert_eq!(charge(2).await, Ok((2, first)));
}

#[tokio::test]
async fn operations_inherit_at_most_once_from_the_engine_unless_they_opt_out() {
    let engine = Engine::builder(idem::MemoryStore::new()).policy(Policy::new().at_most_once()).build().unwrap();
    let own = Policy::inherit();
    let policies = [
        (None, true),
        (Some(own.lease(5 * SECOND)), true),
        (Some(own.on_crash(OnCrash::Refuse)), true),
        (Some(own.run_without_key()), true),
        (Some(own.on_crash(OnCrash::Rerun)), false),
        (Some(Policy::new()), true),
    ];
    for (key, (policy, blocks)) in policies.into_iter().enumerate() {
        let call = || policy.into_iter().fold(engine.operation("charge"), idem::call::Operation::policy).key(&key);
        assert_eq!(call().run(async |_| Err::<(), _>(PayError::Timeout)).await, Err(PayError::Timeout));
        assert_eq!(call().run(async |_| Ok::<_, PayError>(())).await.is_err(), blocks, "{policy:?}");
    }
    let unprotected = engine.operation("charge").policy(own.on_outage(OnOutage::RunUnprotected)).key("a");
    assert_eq!(kind(unprotected.run(async |_| Ok(())).await), ErrorKind::Config);
}

#[test]
fn an_engine_that_contradicts_at_most_once_is_not_built() {
    let once = Policy::new().at_most_once();
    let rerun = Policy::new().on_crash(OnCrash::Rerun).at_most_once();
    for policy in [once.on_crash(OnCrash::Rerun), once.on_outage(OnOutage::RunUnprotected), rerun] {
        let built = Engine::builder(idem::MemoryStore::new()).policy(policy).build();
        assert_eq!(built.unwrap_err(), idem::ConfigError::AtMostOnce);
    }
}

#[tokio::test]
async fn at_most_once_runs_keyless_calls_only_on_request() {
    let engine = Engine::builder(idem::MemoryStore::new()).policy(Policy::new().run_without_key()).build().unwrap();
    let call = |policy, key: Option<u8>| engine.operation("charge").policy(policy).key(&key).at_most_once();
    let once = Policy::inherit().at_most_once();
    let fail = async |_: Attempt| Err::<(), _>(PayError::Timeout);
    assert_eq!(kind(call(once, None).run(fail).await), ErrorKind::InvalidKey);
    for key in [None, None, Some(1)] {
        assert_eq!(call(once.run_without_key(), key).run(fail).await, Err(PayError::Timeout));
    }
    assert_eq!(kind(call(once.run_without_key(), Some(1)).run(fail).await), ErrorKind::UnknownOutcome);
}

#[tokio::test]
async fn a_body_that_only_makes_nested_calls_can_reject_their_idem_errors() {
    #[idempotent(
        name = "payments.check_out", key = order, skip(inner), at_most_once,
        reject = |error| matches!(error, PayError::Idem(error) if !error.may_have_run())
    )]
    async fn check_out(inner: &Engine, order: &str) -> Result<u8, PayError> {
        inner.operation("charge").key(order).run(async |_| Ok(1)).await
    }

    idem::test_engine!();
    let stopped = Engine::in_memory();
    stopped.shutdown(Duration::ZERO).await;
    assert_eq!(kind(check_out(&stopped, "a").await), ErrorKind::ShutDown);
    assert_eq!(check_out(&Engine::in_memory(), "a").await, Ok(1));
}
