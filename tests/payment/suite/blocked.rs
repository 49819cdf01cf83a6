//! Charges with an unknown outcome, which an operator or `recover` settles.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use idem::ErrorKind;

use crate::plain::service::PayError;
use crate::recovering;
use crate::shop::{Shop, kind, only_charged, paid, untouched};

#[tokio::test]
async fn the_job_does_the_rest_after_an_operator_has_resolved_a_charge() {
    let Some(shop) = Shop::start().await else { return };
    for (order, card) in [("a", "lost"), ("b", "dropped")] {
        assert!(matches!(shop.pay(order, card).await, Err(PayError::Provider)));
        assert_eq!(kind(shop.pay(order, "visa").await), ErrorKind::UnknownOutcome);
    }
    shop.job_after("1 minute").await;
    assert_eq!((shop.books("a").await, shop.pending().await.len()), (only_charged(), 4));

    assert_eq!(shop.resolve_blocked().await, ["a", "b"]);
    shop.job_after("1 hour").await;
    assert_eq!((shop.books("a").await, shop.books("b").await), (paid(), untouched()));
    assert_eq!(shop.pending().await, [""; 0]);
    shop.pay("b", "visa").await.unwrap();
}

#[tokio::test]
async fn with_recover_the_job_needs_no_operator() {
    let Some(shop) = Shop::start().await else { return };
    let payments =
        recovering::service::Payments { db: shop.db.clone(), provider: shop.client(), mailer: shop.client() };
    let job_after = async |interval| {
        shop.advance(interval).await;
        shop.on_engine(payments.finish_pending()).await.unwrap();
    };
    for (order, card) in [("a", "lost"), ("b", "dropped")] {
        shop.on_engine(payments.pay(order, Some(card))).await.unwrap_err();
    }
    job_after("1 minute").await;
    assert_eq!((shop.books("a").await, shop.pending().await.len()), (only_charged(), 2));

    shop.advance("10 minutes").await;
    shop.mock.is_lookup_down.store(true, SeqCst);
    let error = shop.on_engine(payments.pay("a", Some("visa"))).await.unwrap_err();
    assert!(matches!(error, recovering::service::PayError::Provider), "{error:?}");
    shop.mock.is_lookup_down.store(false, SeqCst);

    job_after("10 minutes").await;
    assert_eq!((shop.books("a").await, shop.books("b").await), (paid(), untouched()));
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
#[ignore = "waits for the provider's timeout of ten seconds"]
async fn a_provider_that_does_not_reply_blocks_the_order_after_ten_seconds() {
    let Some(shop) = Shop::start().await else { return };
    let began = Instant::now();
    assert!(matches!(shop.pay("a", "hangs").await, Err(PayError::Provider)));
    assert!(began.elapsed().as_secs() >= 10);
    assert_eq!(kind(shop.pay("a", "visa").await), ErrorKind::UnknownOutcome);
    assert_eq!(shop.books("a").await, only_charged());
}
