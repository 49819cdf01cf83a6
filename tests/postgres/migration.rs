//! Moving to `tx`, and running alongside code written for an earlier release.

use idem::store::protocol::{Claim, ClaimReply, Complete, CompleteReply};
use idem::store::{StoreError, Transaction};
use idem::{Engine, Error, ErrorKind};
use sqlx::PgConnection;

use crate::support::{Db, engine, ship, ship_in};

#[cfg(feature = "redis")]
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

#[tokio::test]
async fn the_statements_of_schema_1_work_on_the_current_schema() {
    const CLAIM: &str = "SELECT record, life, turn FROM idem_claim($1)";
    const COMPLETE: &str =
        "INSERT INTO idem_records VALUES ($1, $2, clock_timestamp() + $3 * interval '1 millisecond')";
    let Some(db) = Db::start(&[]).await else { return };
    let engine = engine(&db.pool);
    ship(&engine, "new").await.unwrap();
    let mut old = db.pool.begin().await.unwrap();
    let mut new = db.pool.begin().await.unwrap();
    let claim =
        |identity: &'static str| sqlx::query_as::<_, (Option<Vec<u8>>, Option<i64>, bool)>(CLAIM).bind(identity);
    let (record, ttl, _) = claim("orders.ship::new").fetch_one(&mut *old).await.unwrap();
    assert!(ttl > Some(0));
    assert_eq!(claim("orders.ship::old").fetch_one(&mut *old).await.unwrap(), (None, None, true));
    assert_eq!(ship_in(&engine, &mut new, "old").await.unwrap_err().kind(), ErrorKind::InFlight);
    sqlx::query(COMPLETE).bind("orders.ship::old").bind(record).bind(3.6e6).execute(&mut *old).await.unwrap();
    old.commit().await.unwrap();
    assert!(ship_in(&engine, &mut new, "old").await.unwrap().is_replayed());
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
