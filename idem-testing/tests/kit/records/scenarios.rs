//! Which calls of a scenario are recorded, and which scenarios are refused.

use std::future::pending;
use std::time::Duration;

use idem::call::Errors;
use idem::testing::check_records_adding;
use idem::{Codec, Engine, Error, Fallback, Policy, idempotent};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::{ADDED, Repository};
use crate::bank::assert_fails;

const SECOND: Duration = Duration::from_secs(1);

#[idempotent(name = "pay", key = order, skip(delay), detach)]
async fn pay(order: &str, cents: u32, delay: Duration) -> Result<u32, Error> {
    sleep(delay).await;
    Ok(cents)
}

async fn pay_now(_: &Engine) {
    pay("a", 5, Duration::ZERO).await.unwrap();
}

async fn assert_refused(scenario: impl AsyncFnOnce(&Engine), expected: &str) {
    let repository = Repository::new();
    assert_fails(repository.check(true, scenario).await, expected);
    assert!(!repository.path.exists());
}

#[tokio::test(start_paused = true)]
async fn a_scenario_without_a_call_on_its_engine_fails() {
    assert_refused(async |_| {}, "no idempotent call").await;
    assert_refused(async |engine| idem::with_engine(Engine::in_memory(), pay_now(engine)).await, "no idempotent call")
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_call_without_a_key_or_with_a_bad_setup_fails_even_if_its_error_is_ignored() {
    for (policy, key, expected) in [
        (Policy::new().run_without_key(), None, "`mail` was called without a valid key"),
        (Policy::new(), None, "`mail` has failed without running: "),
        (Policy::new().lease(Duration::ZERO), Some("a"), "lease"),
    ] {
        let scenario = async |engine: &Engine| {
            pay_now(engine).await;
            let _ = engine.operation("mail").policy(policy).key(&key).run(async |_| Ok::<_, Error>(())).await;
        };
        assert_refused(scenario, expected).await;
    }
}

#[tokio::test(start_paused = true)]
async fn another_codec_and_an_invalid_engine_fail() {
    let path = &Repository::new().path;
    assert_fails(
        check_records_adding(true, path, |builder| builder.codec(Codec::Compressed), pay_now).await,
        "needs JSON",
    );
    let invalid = check_records_adding(true, path, |builder| builder.fallback(Fallback::new()), pay_now).await;
    assert_fails(invalid, "invalid engine");
}

#[tokio::test(start_paused = true)]
async fn a_record_from_an_earlier_run_fails_in_any_state() {
    let call = async |engine: &Engine, cents: u32, succeeds: bool| {
        let call = engine.operation("pay").key("a").fingerprint(&cents);
        let _ = call.run(async |_| succeeds.then_some(()).ok_or(None::<Error>)).await;
    };
    for (cents, succeeds) in [(5, true), (9, true), (5, false)] {
        let store = idem::MemoryStore::new();
        call(&Engine::new(store.clone()), cents, succeeds).await;
        let repository = Repository::new();
        let checked = check_records_adding(
            true,
            &repository.path,
            |builder| builder.fallback(Fallback::new().store(store)),
            async |engine| call(engine, 5, true).await,
        );
        assert_fails(checked.await, "`pay` has found a record from an earlier run");
    }
}

#[tokio::test(start_paused = true)]
async fn duplicates_and_retries_within_the_scenario_share_one_line() {
    let scenario = async |engine: &Engine| {
        let call = engine.operation("pay").key("a").fingerprint(&(5,));
        call.run(async |_| Err::<u32, _>(None::<Error>)).await.unwrap_err();
        let (first, concurrent) = tokio::join!(pay("a", 5, SECOND), pay("a", 5, SECOND));
        assert_ne!(first.is_ok(), concurrent.is_ok());
        pay_now(engine).await;
        pay("a", 9, SECOND).await.unwrap_err();
    };
    let repository = Repository::new();
    assert_fails(repository.check(true, scenario).await, ADDED);
    repository.check(false, scenario).await.unwrap();
    assert_eq!(repository.text().lines().count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_failed_call_is_recorded_with_its_fingerprint() {
    let failing = |cents: u32| {
        async move |engine: &Engine| {
            let call = engine.operation("pay").key("a").fingerprint(&cents);
            call.run(async |_| Err::<u32, _>(None::<Error>)).await.unwrap_err();
        }
    };
    let repository = Repository::new();
    assert_fails(repository.check(true, failing(5)).await, ADDED);
    repository.check(false, failing(5)).await.unwrap();
    assert_fails(repository.check(false, failing(9)).await, "`Mismatch`");
}

#[tokio::test(start_paused = true)]
async fn detached_and_spawned_calls_that_finish_after_the_scenario_are_recorded() {
    // The spawned task must get the check's engine, and the test must then get its own back.
    idem::test_engine!();
    let own = Engine::current();
    let scenario = async |_: &Engine| {
        timeout(SECOND, pay("detached", 1, 5 * SECOND)).await.unwrap_err();
        tokio::spawn(async {
            pay("spawned", 2, 10 * SECOND).await.unwrap();
            // Together, these pauses outlast the check's wait, which each new call must therefore restart.
            for (order, cents) in [("next", 3), ("later", 4), ("last", 5)] {
                sleep(Duration::from_millis(90)).await;
                pay(order, cents, Duration::ZERO).await.unwrap();
            }
        });
    };
    let repository = Repository::new();
    assert_fails(repository.check(true, scenario).await, ADDED);
    repository.check(false, scenario).await.unwrap();
    assert_eq!(repository.text().matches("result").count(), 5, "{}", repository.text());
    assert_eq!(Engine::current().id(), own.id());
}

#[tokio::test(start_paused = true)]
async fn a_call_that_does_not_finish_fails() {
    assert_refused(async |_| drop(timeout(SECOND, pay("a", 5, 60 * SECOND)).await), "`pay` is still running").await;

    let repository = Repository::new();
    assert_fails(repository.check(true, pay_now).await, ADDED);
    let cancelled = async |engine: &Engine| {
        let call = engine.operation("pay").key("a").fingerprint(&(5,));
        timeout(SECOND, call.run(async |_| pending::<Result<bool, Error>>().await)).await.unwrap_err();
    };
    assert_fails(repository.check(true, cancelled).await, "the stored result could not be checked");
}

#[tokio::test(start_paused = true)]
async fn a_key_needs_a_line_for_each_fingerprint_and_for_each_ending() {
    let attempts = |attempts: &'static [(u32, Result<bool, bool>)]| {
        async move |engine: &Engine| {
            for &(cents, result) in attempts {
                let errors = Errors::new().keep(|error: &Declined| error.0).reject(|_| true);
                let call = engine.operation("pay").key("a").fingerprint(&cents).errors(errors);
                let _ = call.run(async |_| result.map_err(Declined)).await;
            }
        }
    };
    let repository = Repository::new();
    assert_fails(repository.check(true, attempts(&[(5, Ok(true))])).await, ADDED);
    assert_fails(repository.check(false, attempts(&[(9, Err(false)), (5, Ok(true))])).await, "yet: a call of `pay`");
    assert_fails(repository.check(false, attempts(&[(5, Err(true))])).await, "yet: the result of `pay`");
}

#[derive(Serialize, Deserialize)]
struct Declined(bool);

impl From<Error> for Declined {
    fn from(error: Error) -> Self {
        panic!("{error}")
    }
}
