//! A second call of a setter adds to the first wherever replacing it could repeat a side effect.

use std::time::Duration;

use idem_core::{ConfigError, Engine, Error, ErrorKind, Errors, Fallback, MemoryStore};
use serde::{Deserialize, Serialize};

use crate::support::watched::Watched;

#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum PayError {
    #[error("status {0}")]
    Status(u16),
    #[error(transparent)]
    #[serde(skip)]
    Idem(#[from] Error),
}

fn is<const STATUS: u16>(error: &PayError) -> bool {
    *error == PayError::Status(STATUS)
}

/// Fails a call with `status`, and returns what a retry with the `next` arguments receives.
async fn retry(errors: Errors<PayError>, status: u16, next: u32) -> Result<Result<(), u16>, ErrorKind> {
    let engine = Engine::in_memory();
    let call = |cents: u32| engine.operation("pay").key("order").fingerprint(&cents).errors(errors);
    call(1).run(async |_| Err::<(), _>(PayError::Status(status))).await.expect_err("the body fails");
    match call(next).run(async |_| Ok(())).await {
        Ok(()) => Ok(Ok(())),
        Err(PayError::Status(status)) => Ok(Err(status)),
        Err(PayError::Idem(error)) => Err(error.kind()),
    }
}

const UNKNOWN: Errors<PayError> = Errors::new().unknown(is::<1>).unknown(is::<2>).unknown(is::<3>);

#[tokio::test(start_paused = true)]
async fn every_unknown_predicate_blocks_the_key() {
    for status in 1..=3 {
        assert_eq!(retry(UNKNOWN, status, 1).await, Err(ErrorKind::UnknownOutcome));
    }
    assert_eq!(retry(UNKNOWN, 4, 1).await, Ok(Ok(())));
}

#[test]
#[should_panic(expected = "at most three")]
fn a_fourth_predicate_is_refused() {
    let _ = UNKNOWN.unknown(is::<4>);
}

#[tokio::test(start_paused = true)]
async fn every_keep_predicate_stores_its_errors() {
    let errors = Errors::new().keep(is::<1>).keep(is::<2>);
    for (status, expected) in [(1, Err(1)), (2, Err(2)), (3, Ok(()))] {
        assert_eq!(retry(errors, status, 1).await, Ok(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_last_reject_predicate_frees_the_key() {
    let errors = Errors::new().reject(is::<1>).reject(is::<2>);
    assert_eq!(retry(errors, 1, 2).await, Err(ErrorKind::Mismatch));
    assert_eq!(retry(errors, 2, 2).await, Ok(Ok(())));
}

#[tokio::test(start_paused = true)]
async fn the_longest_delay_of_a_lookup_applies() {
    const HOUR: Duration = Duration::from_hours(1);
    for [first, second] in [[HOUR, Duration::ZERO], [Duration::ZERO, HOUR]] {
        let engine = Engine::in_memory();
        let pay = async || {
            let call = engine.operation("pay").key("order").recover(async || Ok(None));
            call.after(first).after(second).run(async |_| Err::<(), _>(PayError::Status(504))).await
        };
        pay().await.expect_err("the body fails");
        tokio::time::sleep(HOUR / 2).await;
        assert!(matches!(pay().await, Err(PayError::Idem(error)) if error.kind() == ErrorKind::InFlight));
    }
}

#[tokio::test(start_paused = true)]
async fn a_fallback_looks_in_each_of_its_stores() {
    let pay = async |engine: &Engine, order: u32, receipt: u32| {
        engine.operation("pay").key(&order).run(async |_| Ok::<_, Error>(receipt)).await.expect("a receipt")
    };
    let [first, second] = [Watched::new(), Watched::new()];
    pay(&Engine::new(first.clone()), 1, 10).await;
    pay(&Engine::new(second.clone()), 2, 20).await;
    let fallback = || Fallback::new().store(first.clone()).store(second.clone());

    let engine = Engine::builder(MemoryStore::new()).fallback(fallback()).build().expect("a valid fallback");
    assert_eq!([pay(&engine, 1, 0).await, pay(&engine, 2, 0).await], [10, 20]);

    // New keys can be claimed in only one old store.
    let overlapping = Engine::builder(MemoryStore::new()).fallback(fallback().overlap()).build();
    assert_eq!(overlapping.err(), Some(ConfigError::Overlap));
}
