//! The lookup in the body of `charge`, for orders that have no record.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;

use crate::clients::Status;
use crate::plain::service::PayError;
use crate::shop::{CENTS, Shop, paid, reference, untouched};

#[tokio::test]
async fn failed_and_fully_refunded_charges_count_as_none() {
    let Some(shop) = Shop::start().await else { return };
    for order in ["a", "b"] {
        shop.mock.add(&reference(order), CENTS, Status::Failed);
        shop.mock.add(&reference(order), 100, Status::Refunded);
    }
    shop.mock.add(&reference("b"), CENTS, Status::Succeeded);
    for order in ["a", "b"] {
        shop.pay(order, "visa").await.unwrap();
        assert_eq!(shop.books(order).await, paid(), "{order}");
    }
}

#[tokio::test]
async fn a_doubtful_charge_keeps_the_row_and_blocks_nothing() {
    let Some(shop) = Shop::start().await else { return };
    shop.mock.add(&reference("a"), CENTS, Status::Pending);
    shop.mock.add(&reference("b"), 100, Status::Succeeded);
    shop.mock.add(&reference("c"), CENTS, Status::Succeeded);
    shop.mock.add(&reference("c"), CENTS, Status::Succeeded);
    for order in ["a", "b", "c"] {
        assert_matches!(shop.pay(order, "visa").await, Err(PayError::Unconfirmed(_)), "{order}");
    }
    assert_eq!(shop.blocked().await, [""; 0]);
    shop.job_after("40 days").await;
    assert_eq!(shop.pending().await, ["a", "b", "c"]);
    assert_eq!(shop.texts("SELECT order_id FROM credits").await, [""; 0]);

    shop.mock.set_status(&reference("a"), Status::Succeeded);
    shop.mock.set_status(&reference("b"), Status::Refunded);
    shop.mock.set_status(&reference("c"), Status::Refunded);
    shop.job_after("1 hour").await;
    assert_eq!([shop.books("a").await, shop.books("b").await, shop.books("c").await], [paid(), untouched(), paid()]);
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
async fn a_failed_lookup_charges_nothing_and_does_not_tell_the_buyer_so() {
    let Some(shop) = Shop::start().await else { return };
    shop.mock.is_lookup_down.store(true, SeqCst);
    let error = shop.pay("a", "visa").await.unwrap_err();
    assert!(error.advice().contains("could not confirm"), "{error:?}");
    shop.job_after("1 hour").await;
    assert_eq!((shop.books("a").await, shop.pending().await.len()), (untouched(), 1));
    shop.mock.is_lookup_down.store(false, SeqCst);
    shop.pay("a", "visa").await.unwrap();
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn only_a_call_that_reaches_the_body_for_an_unpaid_order_costs_a_lookup() {
    let Some(shop) = Shop::start().await else { return };
    shop.run("UPDATE orders SET receipt = 'cash', finished = true WHERE id = 'b'").await;
    shop.pay("b", "visa").await.unwrap();
    for _ in 0..2 {
        shop.pay("a", "visa").await.unwrap();
    }
    shop.job_after("1 minute").await;
    assert_eq!(shop.mock.lookups.load(SeqCst), 1);
}

#[tokio::test]
#[ignore = "waits for the lookup's timeout of five seconds"]
async fn a_lookup_that_hangs_charges_nothing_and_blocks_nothing() {
    let Some(shop) = Shop::start().await else { return };
    shop.run("UPDATE orders SET id = 'slow' WHERE id = 'a'").await;
    assert_matches!(shop.pay("slow", "visa").await, Err(PayError::Unconfirmed(_)));
    assert_eq!((shop.books("slow").await, shop.blocked().await), (untouched(), vec![]));
}
