//! The page's variant for a provider without a lookup, which needs an operator.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use idem::ErrorKind;
use serde::{Deserialize, Serialize};

use crate::process::Call;
use crate::shop::{CENTS, Shop, only_charged, paid, reference, untouched};
use crate::store::Mark;
use crate::without_lookup::{self, service::PayError};

/// What the page tells the operator to store.
#[derive(Serialize, Deserialize)]
struct Finding {
    receipt: String,
    cents: i64,
}

async fn start() -> Option<Shop> {
    Shop::start().await.inspect(|shop| shop.mock.is_lookup_empty.store(true, SeqCst))
}

async fn pay(shop: &Shop, order: &str, card: &str) -> Result<String, PayError> {
    shop.on_engine(without_lookup::payments(shop.db.clone(), shop.client()).pay(order, Some(card))).await
}

async fn job_after(shop: &Shop, interval: &str) {
    shop.advance(interval).await;
    shop.call(without_lookup::call, Call::Job).await.unwrap();
}

/// Settles each blocked charge as an operator does.
async fn resolve_blocked(shop: &Shop) {
    for (identity, known) in shop.engine.unresolved("payments.charge", Duration::ZERO).await.unwrap() {
        let resolution = shop.engine.resolve(&identity, known.fence);
        match shop.mock.find(&reference(identity.text().strip_prefix("payments.charge:1:").unwrap())) {
            Some(receipt) => resolution.completed(&Finding { receipt, cents: CENTS }).await.unwrap(),
            None => resolution.rejected().await.unwrap(),
        };
    }
}

#[tokio::test]
async fn the_job_does_the_rest_after_an_operator_has_resolved_a_charge() {
    let Some(shop) = start().await else { return };
    for (order, card) in [("a", "lost"), ("b", "dropped")] {
        assert_matches!(pay(&shop, order, card).await, Err(PayError::Provider));
        let retry = pay(&shop, order, "visa").await;
        assert_matches!(retry, Err(PayError::Idem(error)) if error.kind() == ErrorKind::UnknownOutcome);
    }
    job_after(&shop, "1 minute").await;
    assert_eq!((shop.books("a").await, shop.pending().await.len()), (only_charged(), 4));

    resolve_blocked(&shop).await;
    job_after(&shop, "1 hour").await;
    assert_eq!((shop.books("a").await, shop.books("b").await), (paid(), untouched()));
    assert_eq!(shop.pending().await, [""; 0]);
    pay(&shop, "b", "visa").await.unwrap();
}

#[tokio::test]
async fn an_order_is_not_charged_again_after_a_year_without_the_job() {
    let Some(shop) = start().await else { return };
    pay(&shop, "a", "lost").await.unwrap_err();
    job_after(&shop, "40 days").await;
    resolve_blocked(&shop).await;
    for order in ["b", "c"] {
        shop.without_credits(pay(&shop, order, "visa")).await.unwrap_err();
    }
    shop.advance("365 days").await;
    for order in ["a", "b"] {
        pay(&shop, order, "visa").await.unwrap();
    }
    job_after(&shop, "1 hour").await;
    assert_eq!([shop.books("a").await, shop.books("b").await, shop.books("c").await], [paid(), paid(), paid()]);
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
async fn a_new_total_frees_no_key_and_is_not_credited_with_the_old_charge() {
    let Some(shop) = start().await else { return };
    shop.unlock_totals().await;
    pay(&shop, "a", "lost").await.unwrap_err();
    shop.run("UPDATE orders SET cents = 5000").await;
    job_after(&shop, "1 day").await;
    let retry = pay(&shop, "a", "visa").await;
    assert_matches!(retry, Err(PayError::Idem(error)) if error.kind() == ErrorKind::UnknownOutcome);
    resolve_blocked(&shop).await;
    assert_matches!(pay(&shop, "a", "visa").await, Err(PayError::TotalChanged));
    assert_eq!(shop.books("a").await, only_charged());
}

#[tokio::test]
async fn a_paid_order_is_not_charged_again_after_its_records_are_lost() {
    let Some(mut shop) = start().await else { return };
    pay(&shop, "a", "visa").await.unwrap();
    shop.lose_records_since(Mark::default()).await;
    pay(&shop, "a", "visa").await.unwrap();
    assert_eq!((shop.books("a").await, shop.mock.mails().len()), (paid(), 1));
}
