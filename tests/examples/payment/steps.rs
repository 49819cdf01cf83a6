//! `pay` and its steps, as the checkout and the webhook call them.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use idem::{ErrorKind, Policy};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Executor as _};
use tokio::time::sleep;

use crate::mock::Stage;
use crate::plain::service::{PayError, Payments};
use crate::shop::{Shop, eventually, kind, only_charged, paid, reference, untouched};
use crate::store::Store;

#[tokio::test]
async fn an_order_accepts_another_card_until_it_is_charged() {
    let Some(shop) = Shop::start().await else { return };
    assert!(matches!(shop.pay("a", "expired").await, Err(PayError::Declined)));
    assert!(matches!(shop.pay("a", "offline").await, Err(PayError::Unreachable)));
    assert_eq!(shop.books("a").await, untouched());
    for card in ["visa", "mastercard"] {
        assert_eq!(shop.pay("a", card).await.unwrap(), "shop/1/a:4200");
    }
    assert_eq!(shop.books("a").await, paid());
    assert_eq!(shop.mock.mails(), ["shop/1/a:4200"]);
    assert_eq!(shop.pending().await, ["a"; 3]);
}

#[tokio::test]
async fn a_call_without_a_card_charges_nothing_and_blocks_nothing() {
    let Some(shop) = Shop::start().await else { return };
    assert!(matches!(shop.webhook("a").await, Err(PayError::NoCard)));
    assert_eq!((shop.books("a").await, shop.pending().await), (untouched(), vec!["a".to_owned()]));
    shop.pay("a", "visa").await.unwrap();
}

#[tokio::test]
async fn a_paid_order_is_not_charged_after_its_records_have_expired() {
    let Some(shop) = Shop::start().await else { return };
    shop.pay("a", "visa").await.unwrap();
    shop.advance("29 days").await;
    shop.pay("a", "visa").await.unwrap();
    shop.advance("2 days").await;
    for _ in 0..2 {
        assert_eq!(shop.pay("a", "visa").await.unwrap(), "shop/1/a:4200");
    }
    assert_eq!((shop.books("a").await, shop.mock.mails().len()), (paid(), 1));
}

#[tokio::test]
async fn a_busy_pool_blocks_no_order() {
    let Some(shop) = Shop::start().await else { return };
    let options = PgPoolOptions::new().max_connections(1).acquire_timeout(Duration::from_secs(2));
    let payments = Payments { db: options.connect_lazy(&shop.server.url()).unwrap(), ..shop.payments() };
    let mut held = None;
    eventually("the pool's connection is taken", async || {
        held = payments.db.acquire().await.ok();
        held.is_some()
    })
    .await;
    let result = shop.on_engine(payments.pay("a", Some("visa"))).await;
    assert!(matches!(result, Err(PayError::Db(sqlx::Error::PoolTimedOut))), "{result:?}");
    shop.pay("a", "visa").await.unwrap();
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn a_retry_mails_the_receipt_of_an_order_that_is_already_marked_as_paid() {
    let Some(shop) = Shop::start().await else { return };
    shop.mock.is_mail_down.store(true, SeqCst);
    assert!(matches!(shop.pay("a", "visa").await, Err(PayError::Mail)));
    assert_eq!(shop.books("a").await, paid());
    shop.mock.is_mail_down.store(false, SeqCst);
    // The condition in `credit` protects the order even without that step's record.
    assert!(shop.engine.operation("payments.credit").scope(&1_i64).key("a").forget().await.unwrap());
    shop.pay("a", "mastercard").await.unwrap();
    assert_eq!((shop.books("a").await, shop.mock.mails().len()), (paid(), 1));
}

#[tokio::test]
async fn an_order_is_marked_as_paid_only_together_with_its_credit() {
    let Some(shop) = Shop::start().await else { return };
    shop.run("ALTER TABLE credits ADD CONSTRAINT closed CHECK (false)").await;
    assert!(matches!(shop.pay("a", "visa").await, Err(PayError::Db(_))));
    assert_eq!(shop.books("a").await, only_charged());
    shop.run("ALTER TABLE credits DROP CONSTRAINT closed").await;
    shop.pay("a", "visa").await.unwrap();
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn a_total_cannot_change_while_its_order_is_pending_or_paid() {
    let Some(shop) = Shop::start().await else { return };
    let change = async |cents| shop.db.execute(AssertSqlSafe(format!("UPDATE orders SET cents = {cents}"))).await;
    shop.pay("a", "expired").await.unwrap_err();
    change(3900).await.unwrap_err();
    shop.job_after("6 minutes").await;
    change(3900).await.unwrap();
    assert_eq!(shop.pay("a", "visa").await.unwrap(), "shop/1/a:3900");
    shop.job_after("1 minute").await;
    assert_eq!(shop.pending().await, [""; 0]);
    change(5000).await.unwrap_err();
}

#[tokio::test]
async fn a_total_that_changes_just_before_the_pending_row_is_not_charged() {
    let Some(shop) = Shop::start().await else { return };
    let mut cart = shop.db.begin().await.unwrap();
    cart.execute("UPDATE orders SET cents = 5000").await.unwrap();
    let commit = async {
        eventually("`pay` has read the old total", async || shop.has_lock_waiter().await).await;
        cart.commit().await.unwrap();
    };
    let (result, ()) = tokio::join!(shop.pay("a", "visa"), commit);
    assert!(matches!(result, Err(PayError::Db(_))), "{result:?}");
    assert_eq!(shop.pay("a", "visa").await.unwrap(), "shop/1/a:5000");
    assert_eq!(shop.books("a").await, (vec![5000], vec![5000], true));
}

#[tokio::test]
async fn a_total_that_changes_during_the_charge_is_reported_until_it_is_restored() {
    let Some(shop) = Shop::start().await else { return };
    shop.unlock_totals().await;
    let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
    let change = async {
        charged.await;
        shop.run("UPDATE orders SET cents = 5000").await;
        drop(held);
    };
    let (result, ()) = tokio::join!(shop.pay("a", "visa"), change);
    assert!(matches!(result, Err(PayError::TotalChanged)), "{result:?}");
    assert!(matches!(shop.pay("a", "visa").await, Err(PayError::TotalChanged)));
    shop.job_after("1 minute").await;
    assert_eq!((shop.books("a").await, shop.logged("a", "TotalChanged")), (only_charged(), 2));

    shop.run("UPDATE orders SET cents = (SELECT cents FROM pending ORDER BY id LIMIT 1)").await;
    shop.job_after("1 hour").await;
    assert_eq!((shop.books("a").await, shop.pending().await), (paid(), vec![]));
}

#[tokio::test]
async fn a_payment_finishes_after_a_disconnect() {
    let Some(shop) = Shop::start().await else { return };
    let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
    tokio::select! {
        result = shop.pay("a", "visa") => panic!("{result:?}"),
        _ = charged => drop(held),
    }
    eventually("the receipt is mailed", async || !shop.mock.mails().is_empty()).await;
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn a_webhook_and_a_second_click_during_the_charge_share_the_result() {
    let Some(shop) = Shop::start().await else { return };
    let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
    let duplicates = async {
        charged.await;
        let reply = async {
            sleep(Duration::from_millis(300)).await;
            drop(held);
        };
        tokio::join!(shop.webhook("a"), shop.pay("a", "visa"), reply)
    };
    let (first, (webhook, second, ())) = tokio::join!(shop.pay("a", "visa"), duplicates);
    webhook.unwrap();
    assert_eq!([first, second].map(Result::unwrap), ["shop/1/a:4200"; 2]);
    assert_eq!((shop.books("a").await, shop.mock.mails().len()), (paid(), 1));
}

/// Otherwise, each retry and webhook would hold a connection for as long as a frozen process holds the lock.
#[tokio::test]
async fn a_webhook_does_not_wait_for_the_lock_of_a_stalled_credit() {
    let Some(shop) = Shop::start().await else { return };
    let mut stall = shop.db.begin().await.unwrap();
    stall.execute("LOCK TABLE credits IN SHARE MODE").await.unwrap();
    let during_the_credit = async {
        eventually("the credit stalls", async || shop.has_lock_waiter().await).await;
        let release = async {
            eventually("the webhook has added its row", async || shop.pending().await == ["a"; 2]).await;
            stall.rollback().await.unwrap();
        };
        tokio::join!(shop.webhook("a"), release).0
    };
    let (checkout, webhook) = tokio::join!(shop.pay("a", "visa"), during_the_credit);
    checkout.unwrap();
    webhook.unwrap();
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn an_invalid_address_is_logged_and_the_payment_finishes() {
    let Some(shop) = Shop::start().await else { return };
    shop.run("UPDATE orders SET email = 'nobody'").await;
    shop.pay("a", "visa").await.unwrap();
    assert_eq!((shop.books("a").await, shop.logged("a", "address is invalid")), (paid(), 1));
}

#[tokio::test]
async fn the_buyer_is_warned_against_a_new_order_if_the_card_was_charged() {
    let Some(shop) = Shop::start().await else { return };
    shop.mock.is_mail_down.store(true, SeqCst);
    for (order, card) in [("a", "expired"), ("a", "offline"), ("b", "late"), ("b", "expired"), ("c", "visa")] {
        let advice = shop.pay(order, card).await.unwrap_err().advice();
        shop.mock.process_late_requests();
        assert_eq!(
            advice.contains("don't place a new one"),
            !shop.mock.charges(&reference(order)).is_empty(),
            "{order}: {advice}"
        );
    }
}

#[tokio::test]
async fn the_buyer_is_asked_to_try_the_same_order_again_if_the_store_is_down() {
    let Some(mut shop) = Shop::on_redis().await else { return };
    let Store::Redis(server) = &shop.store else { unreachable!() };
    server.kill().unwrap();
    let error = shop.pay("a", "visa").await.unwrap_err();
    assert!(error.advice().contains("try this order again"), "{error:?}");
    assert!(matches!(kind(Err(error)), ErrorKind::Store(_)));
    assert_eq!((shop.books("a").await, shop.pending().await), (untouched(), vec![]));

    server.restart().unwrap();
    shop.engine = shop.store.engine(Policy::new());
    shop.pay("a", "visa").await.unwrap();
    assert_eq!(shop.books("a").await, paid());
}
