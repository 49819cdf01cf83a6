//! When the provider's key changes, and what happens if its record is lost.

use std::cell::RefCell;
use std::time::Duration;

use idem::{Attempt, Engine, ErrorKind, Policy, RedisStore};
use test_support::RedisServer;

use super::payments::{Order, Payments, Protection, classify};
use super::provider::{Event, PayError};

async fn pay(engine: &Engine, payments: &Payments, card: &str, event: Event) -> Result<String, PayError> {
    payments.provider.expect([event]);
    let order = Order { id: "order-1".into(), card: card.into(), cents: 4200 };
    idem::with_engine(engine.clone(), Box::pin(payments.pay(order))).await
}

/// Returns the key that a request gets under `label`, and fails that request with `error`.
async fn key(attempt: &Attempt, label: &str, error: PayError) -> String {
    let mut sent = String::new();
    let request = |key| {
        sent = key;
        async { Err::<(), _>(error) }
    };
    attempt.with_stable_provider_key(label, request, classify).await.expect_err("it fails");
    sent
}

#[tokio::test(start_paused = true)]
async fn a_lost_decline_does_not_stop_the_next_card() {
    let engine = Engine::in_memory();
    let payments = Payments::new(Protection::LookupAndProviderKey);
    assert_eq!(pay(&engine, &payments, "expired", Event::LostDecline).await, Err(PayError::Provider));
    assert!(pay(&engine, &payments, "visa", Event::Success).await.is_ok());

    let engine = Engine::in_memory();
    let payments = Payments::new(Protection::ProviderKey);
    assert_eq!(pay(&engine, &payments, "expired", Event::LostDecline).await, Err(PayError::Provider));
    assert_eq!(pay(&engine, &payments, "expired", Event::Success).await, Err(PayError::Declined));
    assert!(pay(&engine, &payments, "visa", Event::Success).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_lookup_sees_the_old_key_and_changes_it_once() {
    let engine = Engine::in_memory();
    let keys = RefCell::new(Vec::new());
    let note = async |label, error| {
        let sent = key(&Attempt::current(), label, error).await;
        let suffix = sent.strip_prefix(&Attempt::current().downstream_key(label)).expect("the same prefix").to_owned();
        keys.borrow_mut().push(format!("{label}{suffix}"));
    };
    let lookup = async || {
        note("charge", PayError::Unreachable).await;
        Ok(None)
    };
    for _ in 0..2 {
        let call = engine.operation("pay").key("a").at_most_once().recover(lookup).at_once();
        let body = async |_| {
            note("charge", PayError::Provider).await;
            note("charge", PayError::Provider).await;
            note("fee", PayError::Declined).await;
            Err::<(), _>(PayError::Provider)
        };
        assert_eq!(call.run(body).await, Err(PayError::Provider));
    }
    assert_eq!(keys.take(), ["charge", "charge", "fee", "charge", "charge-1", "charge-1", "fee-1"]);
}

#[tokio::test(start_paused = true)]
async fn the_key_lasts_as_long_as_the_order_is_retried() {
    const DAY: Duration = Duration::from_hours(24);
    let engine = Engine::in_memory();
    let keys = RefCell::new(Vec::new());
    for error in [PayError::Declined].into_iter().chain(vec![PayError::Provider; 30]) {
        let body = async |attempt| {
            let sent = key(&attempt, "charge", error).await;
            keys.borrow_mut().push(sent);
            Err::<(), _>(PayError::Provider)
        };
        engine.operation("pay").policy(Policy::new().discard_result()).key("a").run(body).await.unwrap_err();
        tokio::time::sleep(DAY * 9 / 10).await;
    }
    keys.borrow_mut().dedup();
    assert_eq!(keys.borrow().len(), 2);
}

#[tokio::test]
async fn a_store_that_loses_everything_leads_back_to_the_same_keys() {
    let server = RedisServer::start().unwrap();
    let engine = super::engine_on(RedisStore::from_url(&server.url()).unwrap());
    let payments = Payments::new(Protection::ProviderKey);
    assert_eq!(pay(&engine, &payments, "visa", Event::Decline).await, Err(PayError::Declined));
    assert_eq!(pay(&engine, &payments, "visa", Event::TimeoutAfter).await, Err(PayError::Provider));
    server.command(&["FLUSHALL"]).unwrap();
    assert_eq!(pay(&engine, &payments, "visa", Event::Unreachable).await, Err(PayError::Unreachable));
    assert_eq!(pay(&engine, &payments, "visa", Event::Success).await, Err(PayError::Declined));
    assert_eq!(pay(&engine, &payments, "visa", Event::Unreachable).await, Err(PayError::Unreachable));
    assert!(pay(&engine, &payments, "visa", Event::Success).await.is_ok());
    assert_eq!(payments.provider.charges(), 1);
}

#[tokio::test]
async fn a_decline_is_not_reported_until_the_key_has_changed() {
    let server = RedisServer::start().unwrap();
    // The write is retried for three timeouts.
    let store = RedisStore::from_url(&server.url()).unwrap();
    let engine = Engine::builder(store).store_timeout(Duration::from_secs(1)).build().unwrap();
    engine.ready().await.unwrap();
    let require_replicas = |count| server.command(&["CONFIG", "SET", "min-replicas-to-write", count]).unwrap();
    let body = async |attempt: Attempt| {
        let request = async |_| {
            require_replicas("1");
            Err::<(), _>(PayError::Declined)
        };
        let result = attempt.with_stable_provider_key("charge", request, classify).await;
        require_replicas("0");
        result
    };
    let result = engine.operation("pay").key("a").run(body).await;
    assert!(matches!(&result, Err(PayError::Idem(error)) if matches!(error.kind(), ErrorKind::Store(_))), "{result:?}");
}

#[tokio::test]
async fn a_decline_changes_the_key_on_a_full_server() {
    let server = RedisServer::start().unwrap();
    let engine = super::engine_on(RedisStore::from_url(&server.url()).unwrap());
    let limit_memory = |bytes| server.command(&["CONFIG", "SET", "maxmemory", bytes]).unwrap();
    let keys = RefCell::new(Vec::new());
    let body = async |attempt: Attempt| {
        let request = async |key| {
            keys.borrow_mut().push(key);
            limit_memory("1");
            Err::<(), _>(PayError::Declined)
        };
        attempt.with_stable_provider_key("charge", request, classify).await
    };
    for _ in 0..2 {
        assert_eq!(engine.operation("pay").key("a").run(&body).await, Err(PayError::Declined));
        limit_memory("0");
    }
    assert_ne!(keys.borrow()[0], keys.borrow()[1]);
}

#[tokio::test]
async fn only_a_changed_key_has_a_record() {
    let engine = Engine::in_memory();
    let payments = Payments::new(Protection::ProviderKey);
    let records = async || {
        let page = engine.list(Some("idem.provider_key".into())).next_page().await.expect("a page");
        page.unwrap_or_default().len()
    };
    pay(&engine, &payments, "visa", Event::Unreachable).await.unwrap_err();
    assert_eq!(records().await, 0);
    pay(&engine, &payments, "visa", Event::Decline).await.unwrap_err();
    assert_eq!(records().await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_lookup_that_waits_finds_a_charge_that_was_still_in_progress() {
    for (seconds, charges) in [(90, 1), (0, 2)] {
        let engine = Engine::in_memory();
        let mut payments = Payments::new(Protection::LookupAndProviderKey);
        payments.settling_time = Duration::from_secs(seconds);
        assert_eq!(pay(&engine, &payments, "visa", Event::TimeoutBefore).await, Err(PayError::Provider));
        let late_charge = async {
            tokio::time::sleep(Duration::from_secs(4)).await;
            payments.provider.charge(None, "visa").await
        };
        let (retry, late) = tokio::join!(pay(&engine, &payments, "visa", Event::Success), late_charge);
        assert!(retry.is_ok() && late.is_ok());
        assert_eq!(payments.provider.charges(), charges);
    }
}
