//! Totals that change, and the operator's refund of a charge that no longer matches.

use std::assert_matches;

use idem::ErrorKind;
use idem::admin::{Expected, InspectReply};
use sqlx::{AssertSqlSafe, Executor as _};

use crate::clients::Status;
use crate::mock::Stage;
use crate::plain::service::PayError;
use crate::process::{Call, Code};
use crate::shop::{CENTS, Shop, charge_of, eventually, kind, only_charged, paid, reference, untouched};
use crate::{plain, trusting_credit};

/// The points of a first payment: two queries, two requests, the credit, the mail and the last query.
const POINTS: usize = 2 + 2 * 2 + 1 + 2 + 1;

async fn change(shop: &Shop, order: &str, cents: i64) -> bool {
    shop.db.execute(AssertSqlSafe(format!("UPDATE orders SET cents = {cents} WHERE id = '{order}'"))).await.is_ok()
}

/// Changes the total of an unpaid order at each await point in turn, with and without a crash there. The buyer then
/// retries. Returns the orders whose credit is not their charge and their total, or that are dropped while charged.
async fn change_at_every_point(shop: &Shop, code: Code) -> Vec<String> {
    let pay = |order: &str| Call::Pay { tenant: 1, order: order.to_owned(), card: "visa" };
    let mut orders = Vec::new();
    for (position, crashes) in (0..=POINTS).flat_map(|position| [(position, false), (position, true)]) {
        let order = format!("{position}-{crashes}");
        shop.place_order(1, &order).await;
        let paused = shop.pause(code, pay(&order), position).await;
        assert_eq!(paused.is_some(), position < POINTS, "{order}");
        let Some(paused) = paused else { continue };
        if !shop.books(&order).await.2 {
            change(shop, &order, 5000).await;
        }
        if crashes {
            paused.kill().await;
        } else {
            paused.resume().await;
        }
        orders.push(order);
    }
    shop.advance("6 minutes").await;
    for order in &orders {
        let _ = shop.call(code, pay(order)).await;
    }
    shop.advance("1 hour").await;
    shop.call(code, Call::Job).await.unwrap();

    let (pending, changed) = (shop.pending().await, shop.texts("SELECT id FROM orders WHERE cents = 5000").await);
    let mut wrong = Vec::new();
    for order in orders {
        let total = if changed.contains(&order) { 5000 } else { CENTS };
        let books = shop.books(&order).await;
        let is_reported = total != CENTS && books == only_charged() && pending.contains(&order);
        if books != (vec![total], vec![total], true) && !is_reported {
            wrong.push(order);
        }
    }
    wrong
}

#[tokio::test]
async fn a_change_at_any_await_point_is_charged_or_refused() {
    let Some(shop) = Shop::start().await else { return };
    assert_eq!(change_at_every_point(&shop, plain::call).await, [""; 0]);
    assert_eq!(shop.pending().await, [""; 0]);
}

#[tokio::test]
async fn without_the_foreign_keys_a_change_at_any_await_point_is_charged_or_reported() {
    let Some(shop) = Shop::on_redis().await else { return };
    shop.unlock_totals().await;
    assert_eq!(change_at_every_point(&shop, plain::call).await, [""; 0]);
    assert!(shop.log().contains("TotalChanged") && shop.log().contains("another amount"));
}

#[tokio::test]
async fn a_credit_that_does_not_check_the_amount_books_a_wrong_one() {
    let Some(shop) = Shop::on_redis().await else { return };
    shop.unlock_totals().await;
    assert_ne!(change_at_every_point(&shop, trusting_credit::call).await, [""; 0]);
}

#[tokio::test]
async fn a_credit_waits_for_a_change_that_is_not_committed_yet() {
    let Some(shop) = Shop::start().await else { return };
    shop.unlock_totals().await;
    let mut cart = shop.db.begin().await.unwrap();
    cart.execute("UPDATE orders SET cents = 5000").await.unwrap();
    let commit = async {
        eventually("the credit waits", async || shop.has_lock_waiter().await).await;
        cart.commit().await.unwrap();
    };
    let (result, ()) = tokio::join!(shop.pay("a", "visa"), commit);
    assert_matches!(result, Err(PayError::TotalChanged));
    assert_eq!(shop.books("a").await, only_charged());
}

#[tokio::test]
async fn an_operators_block_outlasts_a_new_total() {
    let Some(shop) = Shop::start().await else { return };
    shop.pay("a", "dropped").await.unwrap_err();
    shop.job_after("6 minutes").await;
    let InspectReply::Known(known) = shop.engine.inspect(&charge_of("a")).await.unwrap() else { panic!("no record") };
    shop.engine.amend(&charge_of("a"), Expected::of(&known)).unknown().await.unwrap();
    assert!(change(&shop, "a", 3900).await);
    shop.backdate_charge().await;
    shop.advance("1 hour").await;
    assert_eq!(kind(shop.pay("a", "visa").await), ErrorKind::UnknownOutcome);
    shop.job_after("1 hour").await;
    assert_eq!((shop.books("a").await, shop.blocked().await), (untouched(), vec![reference("a")]));
}

/// Leaves `a` with a charge that has appeared after the job has deleted the row of its try.
async fn charge_late(shop: &Shop) {
    shop.pay("a", "dropped").await.unwrap_err();
    shop.job_after("6 minutes").await;
    assert_eq!(shop.pending().await, [""; 0]);
    shop.mock.add(&reference("a"), CENTS, Status::Succeeded);
}

#[tokio::test]
async fn the_webhook_of_a_late_charge_locks_the_total_and_leaves_the_rest_to_the_job() {
    let Some(shop) = Shop::start().await else { return };
    charge_late(&shop).await;
    shop.without_credits(shop.webhook("a")).await.unwrap_err();
    assert!(!change(&shop, "a", 3900).await);
    shop.job_after("1 minute").await;
    assert_eq!((shop.books("a").await, shop.pending().await), (paid(), vec![]));
}

#[tokio::test]
async fn a_late_charge_of_a_former_total_is_reported_and_the_order_is_payable_after_its_refund() {
    for total in [3900, CENTS] {
        let Some(shop) = Shop::start().await else { return };
        charge_late(&shop).await;
        assert!(change(&shop, "a", 3900).await);
        assert_matches!(shop.webhook("a").await, Err(PayError::Unconfirmed(_)));
        shop.job_after("1 hour").await;
        assert_eq!((shop.books("a").await, shop.logged("a", "another amount")), (only_charged(), 1));

        shop.mock.set_status(&reference("a"), Status::Refunded);
        shop.job_after("1 hour").await;
        assert!(change(&shop, "a", total).await);
        assert_matches!(shop.webhook("a").await, Err(PayError::NoCard));
        assert_eq!(shop.books("a").await, untouched());
        shop.pay("a", "visa").await.unwrap();
        assert_eq!(shop.books("a").await, (vec![total], vec![total], true));
    }
}

#[tokio::test]
async fn a_stored_receipt_that_is_refunded_and_forgotten_is_never_credited() {
    for total in [5000, CENTS] {
        let Some(shop) = Shop::start().await else { return };
        shop.unlock_totals().await;
        let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
        let during_the_charge = async {
            charged.await;
            change(&shop, "a", 5000).await;
            drop(held);
        };
        assert_matches!(tokio::join!(shop.pay("a", "visa"), during_the_charge).0, Err(PayError::TotalChanged));

        shop.mock.set_status(&reference("a"), Status::Refunded);
        assert_matches!(shop.pay("a", "visa").await, Err(PayError::TotalChanged));
        assert!(shop.engine.operation("payments.charge").scope(&1_i64).key("a").forget().await.unwrap());
        change(&shop, "a", total).await;
        shop.job_after("1 hour").await;
        assert_eq!((shop.books("a").await, shop.pending().await), (untouched(), vec![]));
        shop.pay("a", "visa").await.unwrap();
        assert_eq!(shop.books("a").await, (vec![total], vec![total], true));
    }
}
