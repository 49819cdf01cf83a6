//! Injected store faults, as calls see them.

use std::time::Duration;

use idem::store::{StoreErrorKind, conformance};
use idem::testing::{Faults, FaultyStore, StoreFault, StoreRequest};
use idem::{Engine, Error, ErrorKind, MemoryStore, Outcome};
use tokio::time::{Instant, sleep, timeout};

fn engine() -> (Engine, Faults) {
    let store = FaultyStore::new(MemoryStore::new());
    let faults = store.faults();
    (Engine::new(store), faults)
}

async fn call(engine: &Engine, key: &str) -> Result<Outcome<()>, Error> {
    engine.operation("pay").key(key).run(async |_| Ok(().into())).await
}

#[tokio::test(start_paused = true)]
async fn conforms_without_faults() {
    conformance::all(&FaultyStore::new(MemoryStore::new())).await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_lasts_until_it_is_cleared() {
    let (engine, faults) = engine();
    faults.always(StoreRequest::Any, StoreFault::Fail);
    assert_eq!(call(&engine, "a").await.unwrap_err().kind(), ErrorKind::Store(StoreErrorKind::Unavailable));
    engine.ready().await.unwrap_err();
    engine.preflight().await.unwrap_err();
    faults.clear();
    assert_eq!(call(&engine, "a").await.unwrap().attempt(), 1);
    let unwrapped = Engine::in_memory().preflight().await.unwrap();
    assert_eq!(engine.preflight().await.unwrap().to_string(), unwrapped.to_string());
}

#[tokio::test(start_paused = true)]
async fn a_request_takes_effect_if_its_reply_is_lost_but_not_if_it_fails() {
    for (fault, is_stored) in [(StoreFault::LoseReply, true), (StoreFault::Fail, false)] {
        let (engine, faults) = engine();
        faults.always(StoreRequest::Complete, fault);
        assert!(!call(&engine, "a").await.unwrap().is_recorded());
        assert_eq!(call(&engine, "a").await.is_ok_and(|retry| retry.is_replayed()), is_stored);
    }
}

#[tokio::test(start_paused = true)]
async fn delays_one_request() {
    let (engine, faults) = engine();
    let delay = Duration::from_millis(200);
    let started = Instant::now();
    faults.once(StoreRequest::Claim, StoreFault::Delay(delay));
    call(&engine, "a").await.unwrap();
    call(&engine, "b").await.unwrap();
    assert_eq!((started.elapsed(), faults.injected()), (delay, 1));
}

#[tokio::test(start_paused = true)]
async fn loses_only_the_requested_record() {
    let (engine, faults) = engine();
    call(&engine, "a").await.unwrap();
    call(&engine, "b").await.unwrap();
    faults.once(StoreRequest::Claim, StoreFault::LoseRecord);
    for (key, is_replayed) in [("a", false), ("a", true), ("b", true)] {
        assert_eq!(call(&engine, key).await.unwrap().is_replayed(), is_replayed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_record_that_was_lost_and_restored_is_listed_once() {
    let (engine, faults) = engine();
    let minute = Duration::from_mins(1);
    faults.once(StoreRequest::Renew, StoreFault::LoseRecord);
    let hangs = engine.operation("pay").key("a").run(async |_| std::future::pending::<Result<(), Error>>().await);
    timeout(minute, hangs).await.unwrap_err();
    sleep(minute).await;
    let unresolved = engine.unresolved("pay", Duration::ZERO).await.unwrap();
    assert_eq!(unresolved.iter().map(|(identity, _)| identity.text()).collect::<Vec<_>>(), ["pay::a"]);
    assert_eq!(faults.injected(), 1);
}
