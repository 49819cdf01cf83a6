//! Calls with the same key at the same time.

use futures_util::future::join_all;
use sqlx::{Connection, PgConnection};

use crate::support::{Db, PayError, capture, is_conflict, set_isolation};

const ORDERS: i64 = 300;

/// The first transaction stays open, so a duplicate that waited for any of its locks would wait for ever.
#[tokio::test]
async fn a_duplicate_of_a_running_call_gets_a_conflict_without_blocking() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut first = db.pool.begin().await.unwrap();
    capture(&mut first, "order", 1).await.unwrap();
    let mut second = db.pool.begin().await.unwrap();
    let error = capture(&mut second, "order", 1).await.unwrap_err();
    assert!(is_conflict(&error), "{error:?}");
    first.commit().await.unwrap();
    assert!(capture(&mut second, "order", 1).await.unwrap().is_replayed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_order_is_paid_once_at_every_isolation_level() {
    let Some(db) = Db::start(&["max_connections=50"]).await else { return };
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        db.run("TRUNCATE payments, idem_records").await;
        // Nobody tries an order twice in a row. If all calls for it were refused, every caller goes through the orders
        // again.
        while db.count("DISTINCT order_id").await < ORDERS {
            join_all((0..32).map(|_| async {
                let mut connection = db.pool.acquire().await.expect("a connection");
                for order in 0..ORDERS {
                    pay(&mut connection, level, &order.to_string()).await;
                }
            }))
            .await;
        }
        assert_eq!(db.count("*").await, ORDERS, "{level}");
    }
}

async fn pay(connection: &mut PgConnection, level: &str, order: &str) {
    let mut tx = connection.begin().await.expect("a transaction");
    set_isolation(&mut tx, level).await;
    match capture(&mut tx, order, 1).await {
        Ok(_) => drop(tx.commit().await),
        Err(PayError::Idem(error)) => assert!(error.is_retryable() && !error.may_have_run(), "{error:?}"),
        // The stricter levels refuse statements, too.
        Err(PayError::Sql(_)) => {}
    }
}
