//! The page's variant for a provider without a lookup, which needs an operator.

use std::assert_matches;
use std::time::Duration;

use idem::ErrorKind;

use crate::payments;
use crate::shop::{Shop, only_charged, paid, untouched};
use crate::without_lookup::service::PayError;

async fn pay(shop: &Shop, order: &str, card: &str) -> Result<String, PayError> {
    shop.on_engine(payments!(without_lookup, shop).pay(order, Some(card))).await
}

async fn job_after(shop: &Shop, interval: &str) {
    shop.advance(interval).await;
    shop.on_engine(payments!(without_lookup, shop).finish_pending()).await.unwrap();
}

/// Settles each blocked charge as an operator does.
async fn resolve_blocked(shop: &Shop) {
    for (identity, known) in shop.engine.unresolved("payments.charge", Duration::ZERO).await.unwrap() {
        let resolution = shop.engine.resolve(&identity, known.fence);
        match shop.mock.find(identity.text().strip_prefix("payments.charge::").unwrap()) {
            Some(receipt) => resolution.completed(&receipt).await.unwrap(),
            None => resolution.rejected().await.unwrap(),
        };
    }
}

#[tokio::test]
async fn the_job_does_the_rest_after_an_operator_has_resolved_a_charge() {
    let Some(shop) = Shop::start().await else { return };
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
async fn a_charge_that_is_resolved_after_its_retention_is_still_finished() {
    let Some(shop) = Shop::start().await else { return };
    pay(&shop, "a", "lost").await.unwrap_err();
    job_after(&shop, "40 days").await;
    resolve_blocked(&shop).await;
    job_after(&shop, "1 hour").await;
    assert_eq!((shop.books("a").await, shop.pending().await), (paid(), vec![]));
}

#[tokio::test]
async fn a_row_of_29_days_is_kept_and_its_order_is_not_charged_again() {
    let Some(shop) = Shop::start().await else { return };
    shop.without_credits(pay(&shop, "a", "visa")).await.unwrap_err();
    shop.advance("2 days").await;
    pay(&shop, "b", "expired").await.unwrap_err();
    shop.advance("2 hours").await;
    pay(&shop, "c", "expired").await.unwrap_err();
    shop.advance("28 days 23 hours").await;

    for order in ["a", "b"] {
        let error = pay(&shop, order, "visa").await.unwrap_err();
        assert!(error.advice().contains("don't order again"), "{order}: {error:?}");
    }
    assert_matches!(pay(&shop, "c", "expired").await, Err(PayError::Declined));
    job_after(&shop, "10 minutes").await;
    assert_eq!(shop.pending().await, ["a", "b"]);
    assert_eq!((shop.books("a").await, shop.logged("a", "needs an operator")), (only_charged(), 1));

    shop.run("DELETE FROM pending WHERE order_id = 'b'").await;
    pay(&shop, "b", "visa").await.unwrap();
}
