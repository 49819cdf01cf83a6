//! Moving to `tx`, and wrapping a driver's transaction.

use idem::store::protocol::{Claim, ClaimReply, Complete, CompleteReply};
use idem::store::{StoreError, Transaction};
use idem::{Engine, Error, ErrorKind};
use sqlx::PgConnection;

use crate::support::{BoxError, Db, insert, ship, ship_in};

#[tokio::test]
async fn a_function_that_moves_from_redis_to_tx_keeps_its_results() {
    let Some(db) = Db::start(&[]).await else { return };
    let redis = test_support::RedisServer::start().unwrap();
    let builder =
        || Engine::builder(idem::RedisStore::from_url(&redis.url()).unwrap()).store_timeout(crate::support::LIMIT);
    ship(&builder().build().unwrap(), "old").await.unwrap();
    let engine = builder().fallback(idem::Fallback::new().operation("orders.ship").before_tx()).build().unwrap();
    for (order, expected) in [("old", (7, true)), ("new", (8, false)), ("new", (8, true))] {
        let mut tx = db.pool.begin().await.unwrap();
        let outcome = ship_in(&engine, &mut tx, order).await.unwrap();
        assert_eq!((*outcome, outcome.is_replayed()), expected);
        tx.commit().await.unwrap();
    }
}

/// An application's own type that forwards only the required methods.
struct Wrapper<'a>(&'a mut PgConnection);

impl Transaction<()> for Wrapper<'_> {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        self.0.claim(request).await
    }

    async fn complete(&mut self, request: &Complete) -> Result<CompleteReply, StoreError> {
        self.0.complete(request).await
    }

    async fn undo_call(&mut self, depth: u32) -> Result<(), StoreError> {
        self.0.undo_call(depth).await
    }
}

#[tokio::test]
async fn a_wrapper_around_a_drivers_transaction_can_commit() {
    let Some(db) = Db::start(&[]).await else { return };
    let call = async |tx: &mut PgConnection, value: u8| {
        Engine::in_memory().operation("n").key("k").run_in(&mut Wrapper(tx), async |_, _| Ok::<_, Error>(value)).await
    };
    assert_eq!(call(&mut db.pool.acquire().await.unwrap(), 0).await.unwrap_err().kind(), ErrorKind::Config);
    for value in [1, 2] {
        let mut tx = db.pool.begin().await.unwrap();
        assert_eq!(call(&mut tx, value).await.unwrap(), 1);
        tx.commit().await.unwrap();
    }
}

#[tokio::test]
async fn a_wrapper_cannot_commit_the_writes_of_a_body_that_has_failed() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    let declined = async |tx: &mut Wrapper<'_>, _| {
        insert(tx.0, "order").await?;
        Err::<(), BoxError>("declined".into())
    };
    Engine::in_memory().operation("n").key("k").run_in(&mut Wrapper(&mut tx), declined).await.unwrap_err();
    assert!(tx.commit().await.unwrap_err().to_string().contains("cannot commit an unfinished call"));
    assert_eq!(db.count("*").await, 0);
}
