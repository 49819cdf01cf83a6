//! A custom store that limits the size of a result, or throttles requests.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use idem_core::protocol::{AmendReply, Expected, ResolveReply};
use idem_core::store::StoreErrorKind;
use idem_core::{CachedStore, Engine, Error, ErrorKind, Errors, Fallback, MemoryStore, OnOutage, Outcome, Policy};

use crate::support::table::Table;

const LIMIT: usize = 2000;
/// The smallest size that is not stored, however well it compresses.
const TOO_LARGE: usize = 1 + if cfg!(feature = "compression") { 8 * LIMIT } else { LIMIT };
const NOT_KEPT: Result<usize, ErrorKind> = Err(ErrorKind::ResultNotKept);

fn small() -> Table {
    Table { capacity: Some(LIMIT), ..Table::default() }
}

/// Returns a string that takes `bytes` as JSON.
fn report(bytes: usize) -> String {
    "x".repeat(bytes - 2)
}

/// Makes a call whose result takes `bytes`, and returns the size that a duplicate receives.
async fn replayed_size(engine: &Engine, bytes: usize) -> Result<usize, ErrorKind> {
    let call = || engine.operation("reports").key(&bytes);
    assert_eq!(call().run(async |_| Ok::<_, Error>(report(bytes))).await.expect("it runs"), report(bytes));
    tokio::time::sleep(Duration::from_mins(2)).await;
    let duplicate = call().run(async |_| -> Result<String, Error> { panic!("it ran again") }).await;
    duplicate.map(|report| report.len() + 2).map_err(|error| error.kind())
}

#[tokio::test(start_paused = true)]
async fn a_result_above_the_limit_is_not_stored_and_does_not_run_again() {
    let cached = CachedStore::new(small(), 1 << 20, Duration::from_secs(1));
    for engine in [Engine::new(small()), Engine::new(cached)] {
        assert_eq!(replayed_size(&engine, LIMIT).await, Ok(LIMIT));
        assert_eq!(replayed_size(&engine, TOO_LARGE).await, NOT_KEPT);
        assert_eq!(replayed_size(&engine, LIMIT * 10).await, NOT_KEPT);
    }
}

#[cfg(feature = "compression")]
#[tokio::test(start_paused = true)]
async fn the_limit_applies_after_compression() {
    let engine = Engine::builder(small()).policy(Policy::new().compress_above(1000)).build().unwrap();
    assert_eq!(replayed_size(&engine, LIMIT * 10).await, Ok(LIMIT * 10));
}

#[cfg(feature = "compression")]
#[tokio::test(start_paused = true)]
async fn a_result_of_up_to_eight_times_the_limit_is_compressed() {
    let limited = Engine::builder(MemoryStore::new()).policy(Policy::new().max_result(LIMIT)).build().unwrap();
    for engine in [Engine::new(small()), limited] {
        for bytes in [LIMIT + 1, 8 * LIMIT] {
            assert_eq!(replayed_size(&engine, bytes).await, Ok(bytes));
        }
        assert_eq!(replayed_size(&engine, TOO_LARGE).await, NOT_KEPT);
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_is_that_of_the_store_which_holds_the_claim() {
    let old_is_small =
        |fallback: Fallback| Engine::builder(MemoryStore::new()).fallback(fallback.store(small())).build();
    let new_is_small =
        |fallback: Fallback| Engine::builder(small()).fallback(fallback.store(MemoryStore::new())).build();
    // During the overlap, new keys are claimed in the old store.
    for (engine, expected) in [
        (old_is_small(Fallback::new().overlap()), NOT_KEPT),
        (old_is_small(Fallback::new()), Ok(LIMIT * 10)),
        (new_is_small(Fallback::new().overlap()), Ok(LIMIT * 10)),
        (new_is_small(Fallback::new()), NOT_KEPT),
    ] {
        assert_eq!(replayed_size(&engine.unwrap(), LIMIT * 10).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_cannot_write_a_result_above_the_limit() {
    let moving = Engine::builder(MemoryStore::new()).fallback(Fallback::new().overlap().store(small()));
    for engine in [Engine::new(small()), moving.build().unwrap()] {
        let call = engine.operation("reports").key("key").errors(Errors::new().unknown(|_| true));
        call.run(async |_| Err::<(), Box<dyn std::error::Error>>("timed out".into())).await.unwrap_err();
        let (identity, known) = engine.unresolved("reports", Duration::ZERO).await.unwrap().remove(0);

        let resolve = async |bytes| engine.resolve(&identity, known.fence).completed(&report(bytes)).await;
        assert_eq!(resolve(TOO_LARGE).await.unwrap_err().kind(), ErrorKind::ResultNotKept);
        assert_eq!(resolve(LIMIT).await.unwrap(), ResolveReply::Resolved);

        let expected = Expected::Completed(known.fence);
        let amend = async |bytes| engine.amend(&identity, expected).completed(&report(bytes)).await;
        assert_eq!(amend(TOO_LARGE).await.unwrap_err().kind(), ErrorKind::ResultNotKept);
        assert!(matches!(amend(LIMIT - 1).await, Ok(AmendReply::Amended(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_throttled_duplicate_does_not_run_unprotected() {
    let table = Table::default();
    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let engine = Engine::builder(table.clone()).policy(policy).build().unwrap();
    let first = engine.operation("mail").key("key").run(async |_| {
        table.shared.throttled.store(3, SeqCst);
        Ok::<Outcome<()>, Error>(().into())
    });
    assert!(first.await.unwrap().is_recorded(), "a throttled result is retried");

    let duplicate = async || {
        let call = engine.operation("mail").key("key");
        call.run(async |_| -> Result<(), Error> { panic!("it ran again") }).await
    };
    table.shared.throttled.store(u64::MAX, SeqCst);
    for _ in 0..100 {
        let error = duplicate().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    table.shared.throttled.store(0, SeqCst);
    duplicate().await.unwrap();
}
