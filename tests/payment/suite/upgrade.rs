//! The example on orders that the payment in 0.2.0's README has left on Redis.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use idem::{Engine, ErrorKind, RedisStore, idempotent, with_engine};
use sqlx::PgPool;
use test_support::RedisServer;

use crate::clients::Client;
use crate::mock::Stage;
use crate::plain::service::PayError;
use crate::shop::{CENTS, Shop, kind, only_charged, paid, untouched};

/// That payment, with the check that its README told users to add to `charge`.
#[derive(Clone)]
struct Old {
    db: PgPool,
    client: Client,
    engine: Engine,
    /// What `charge` returns if its query fails.
    query_error: fn(sqlx::Error) -> PayError,
}

impl Old {
    #[idempotent(name = "payments.pay", key = (order, cents), skip(card), retention = "30d", detach)]
    async fn pay(&self, order: &str, card: &str, cents: u64) -> Result<String, PayError> {
        let receipt = self.charge(order, card, cents).await?;
        sqlx::query("UPDATE orders SET paid = true WHERE id = $1").bind(order).execute(&self.db).await?;
        self.client.send("ann@example.org", &receipt).await.map_err(|_| PayError::Mail)?;
        Ok(receipt)
    }

    #[idempotent(
        name = "payments.charge",
        key = order,
        skip(card),
        retention = "30d",
        at_most_once,
        reject = |error| matches!(error, PayError::Declined | PayError::Unreachable | PayError::AlreadyPaid),
        detach,
    )]
    async fn charge(&self, order: &str, card: &str, cents: u64) -> Result<String, PayError> {
        let is_paid = sqlx::query_scalar("SELECT paid FROM orders WHERE id = $1").bind(order);
        if is_paid.fetch_one(&self.db).await.map_err(self.query_error)? {
            return Err(PayError::AlreadyPaid);
        }
        self.client.charge(order, card, cents.try_into().unwrap()).await
    }

    async fn check_out(&self, order: &str, card: &str) -> Result<String, PayError> {
        with_engine(self.engine.clone(), Box::pin(self.pay(order, card, CENTS.unsigned_abs()))).await
    }
}

/// Starts the old and the new code, with an engine each on one Redis.
async fn start() -> Option<(Old, Shop, RedisServer)> {
    let mut shop = Shop::start().await?;
    let redis = RedisServer::start().unwrap();
    let engine = || {
        let store = RedisStore::from_url(&redis.url()).unwrap();
        Engine::builder(store).store_timeout(Duration::from_secs(20)).build().unwrap()
    };
    shop.engine = engine();
    let old = Old { db: shop.db.clone(), client: shop.client(), engine: engine(), query_error: PayError::Db };
    Some((old, shop, redis))
}

/// Leaves `a` paid, `b` charged but not marked as paid, `c` declined and `d` blocked.
async fn leave_old_orders(old: &Old, shop: &Shop) {
    old.check_out("a", "visa").await.unwrap();
    shop.run("ALTER TABLE orders ADD CONSTRAINT closed CHECK (NOT paid) NOT VALID").await;
    assert!(matches!(old.check_out("b", "visa").await, Err(PayError::Db(_))));
    shop.run("ALTER TABLE orders DROP CONSTRAINT closed").await;
    assert!(matches!(old.check_out("c", "expired").await, Err(PayError::Declined)));
    assert!(matches!(old.check_out("d", "lost").await, Err(PayError::Provider)));
}

/// The books of an order that the old code has finished. It had no credits.
fn paid_before() -> (Vec<i64>, Vec<i64>, bool) {
    (vec![CENTS], vec![], true)
}

#[tokio::test]
async fn a_retry_of_an_old_order_does_not_charge_again() {
    let Some((old, shop, _redis)) = start().await else { return };
    leave_old_orders(&old, &shop).await;
    for order in ["a", "b", "c"] {
        assert_eq!(shop.pay(order, "mastercard").await.unwrap(), format!("{order}:4200"));
    }
    assert_eq!(kind(shop.pay("d", "mastercard").await), ErrorKind::UnknownOutcome);
    assert_eq!(shop.books("d").await, only_charged());
    assert_eq!(shop.resolve_blocked().await, ["d"]);
    shop.job_after("1 minute").await;

    assert_eq!(shop.books("a").await, paid_before());
    for order in ["b", "c", "d"] {
        assert_eq!(shop.books(order).await, paid(), "{order}");
    }
    // `pay` has another key now, so the paid order's receipt is mailed once more.
    assert_eq!(shop.mock.mails(), ["a:4200", "a:4200", "b:4200", "c:4200", "d:4200"]);
}

#[tokio::test]
async fn the_job_finishes_old_orders_that_are_given_a_pending_row() {
    let Some((old, shop, _redis)) = start().await else { return };
    leave_old_orders(&old, &shop).await;
    shop.run("INSERT INTO pending (order_id, cents) SELECT id, cents FROM orders WHERE NOT paid").await;
    shop.job_after("1 minute").await;
    assert_eq!((shop.books("a").await, shop.books("b").await), (paid_before(), paid()));
    assert_eq!((shop.books("c").await, shop.books("d").await), (untouched(), only_charged()));
    assert_eq!(shop.pending().await, ["d"]);
}

#[tokio::test]
async fn old_code_does_not_charge_an_order_of_the_new_code_again() {
    let Some((old, shop, _redis)) = start().await else { return };
    let (held, charged) = (shop.mock.replies.write().await, shop.mock.next(Stage::Charged));
    let during_the_charge = async {
        charged.await;
        assert_eq!(kind(old.check_out("a", "visa").await), ErrorKind::InFlight);
        drop(held);
    };
    shop.mock.is_mail_down.store(true, SeqCst);
    tokio::join!(shop.pay("a", "visa"), during_the_charge).0.unwrap_err();
    shop.mock.is_mail_down.store(false, SeqCst);
    assert_eq!(old.check_out("a", "visa").await.unwrap(), "a:4200");
    assert_eq!(shop.books("a").await, paid());
}

#[tokio::test]
async fn an_unchanged_copy_blocks_no_order_if_it_maps_its_query_error_to_unreachable() {
    let Some((old, shop, _redis)) = start().await else { return };
    let mapping = Old { query_error: |_| PayError::Unreachable, ..old.clone() };
    shop.run("ALTER TABLE orders RENAME TO missing").await;
    old.check_out("a", "visa").await.unwrap_err();
    mapping.check_out("b", "visa").await.unwrap_err();
    shop.run("ALTER TABLE missing RENAME TO orders").await;

    assert_eq!(kind(old.check_out("a", "visa").await), ErrorKind::UnknownOutcome);
    mapping.check_out("b", "visa").await.unwrap();
    assert_eq!((shop.books("a").await, shop.books("b").await), (untouched(), paid_before()));
}
