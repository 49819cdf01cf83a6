//! Charges with an unknown outcome, which `recover` settles.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Instant;

use idem::ErrorKind;

use crate::clients::Status;
use crate::plain::service::PayError;
use crate::shop::{CENTS, Shop, kind, only_charged, paid, reference, untouched};

#[tokio::test]
async fn a_request_that_the_provider_processes_late_is_not_repeated() {
    let Some(shop) = Shop::start().await else { return };
    assert_matches!(shop.pay("a", "dropped").await, Err(PayError::Provider));
    shop.job_after("4 minutes").await;
    assert_eq!(kind(shop.pay("a", "visa").await), ErrorKind::InFlight);
    assert_eq!((shop.books("a").await, shop.pending().await.len()), (untouched(), 2));

    shop.mock.add(&reference("a"), CENTS, Status::Succeeded);
    shop.advance("2 minutes").await;
    assert_eq!(shop.pay("a", "visa").await.unwrap(), "shop/1/a:4200");
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn a_failed_lookup_a_pending_charge_and_another_amount_leave_the_key_blocked() {
    let Some(shop) = Shop::start().await else { return };
    for (order, card) in [("a", "late"), ("b", "dropped"), ("c", "dropped")] {
        shop.pay(order, card).await.unwrap_err();
    }
    shop.mock.process_late_requests();
    shop.mock.add(&reference("b"), CENTS, Status::Pending);
    shop.mock.add(&reference("c"), 100, Status::Succeeded);
    shop.advance("6 minutes").await;
    for order in ["a", "b", "c"] {
        shop.mock.is_lookup_down.store(order == "a", SeqCst);
        assert_matches!(shop.pay(order, "visa").await, Err(PayError::Unconfirmed(_)), "{order}");
    }
    assert_eq!(shop.blocked().await, ["a", "b", "c"].map(reference));

    shop.mock.set_status(&reference("b"), Status::Succeeded);
    shop.mock.set_status(&reference("c"), Status::Refunded);
    shop.job_after("10 minutes").await;
    assert_eq!([shop.books("a").await, shop.books("b").await, shop.books("c").await], [paid(), paid(), untouched()]);
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
#[ignore = "waits for the provider's timeout of ten seconds"]
async fn a_provider_that_does_not_reply_blocks_the_order_after_ten_seconds() {
    let Some(shop) = Shop::start().await else { return };
    let began = Instant::now();
    assert!(matches!(shop.pay("a", "stalls").await, Err(PayError::Provider)));
    assert!(began.elapsed().as_secs() >= 10);
    assert_eq!(kind(shop.pay("a", "visa").await), ErrorKind::InFlight);
    shop.mock.add(&reference("a"), CENTS, Status::Succeeded);
    assert_eq!(shop.books("a").await, only_charged());
    shop.job_after("6 minutes").await;
    assert_eq!(shop.books("a").await, paid());
}
