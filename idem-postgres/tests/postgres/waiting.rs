//! Calls in a transaction that wait for a concurrent duplicate.

use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use idem::postgres::{PostgresError, PostgresStore};
use idem::{Engine, Error, ErrorKind, Fallback, OnConflict, Outcome, Policy};
use sqlx::{PgConnection, PgTransaction};
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::support::{Db, LIMIT, engine, insert, set_isolation, ship, ship_in};

const BRIEFLY: Duration = Duration::from_millis(200);

/// Counts the bodies of waiting calls, including those that are rolled back.
struct Shop {
    engine: Engine,
    limit: Duration,
    runs: AtomicU32,
}

impl Shop {
    fn new(engine: Engine) -> Self {
        Self { engine, limit: LIMIT, runs: AtomicU32::new(0) }
    }

    async fn ship(&self, tx: &mut PgConnection, order: &str) -> Result<Outcome<u32>, Error> {
        let policy = Policy::inherit().on_conflict(OnConflict::Wait(self.limit));
        let call = self.engine.operation("orders.ship").policy(policy).key(order);
        call.run_in(tx, async |tx, _| {
            let run = self.runs.fetch_add(1, SeqCst) + 1;
            insert(tx, order).await.expect("a row");
            Ok(run.into())
        })
        .await
    }
}

/// Begins a transaction and takes its snapshot.
async fn begin(db: &Db, level: &str) -> PgTransaction<'static> {
    let mut tx = db.pool.begin().await.expect("a transaction");
    set_isolation(&mut tx, level).await;
    sqlx::query("SELECT 1").execute(&mut *tx).await.expect("a snapshot");
    tx
}

/// Checks that `call` waits, then runs `event` and lets the call finish.
async fn waits_for<F: Future>(call: F, event: impl Future) -> F::Output {
    let mut call = pin!(call);
    assert!(timeout(BRIEFLY, &mut call).await.is_err(), "the call did not wait");
    tokio::join!(call, event).0
}

#[tokio::test]
async fn concurrent_duplicates_all_get_the_first_result() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop::new(engine(&db.pool));
    let results = join_all((0..16).map(|_| async {
        let mut tx = db.pool.begin().await.unwrap();
        let result = shop.ship(&mut tx, "order").await.unwrap();
        tx.commit().await.unwrap();
        *result
    }));
    assert_eq!(results.await, [1; 16]);
    assert_eq!(db.count("*").await, 1);
}

#[tokio::test]
async fn a_waiter_runs_after_a_rollback_or_a_crash_at_every_isolation_level() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop::new(engine(&db.pool));
    for level in ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"] {
        for crashes in [false, true] {
            let order = format!("{level}-{crashes}");
            let mut first = begin(&db, level).await;
            let mut second = begin(&db, level).await;
            let pid: i32 = sqlx::query_scalar("SELECT pg_backend_pid()").fetch_one(&mut *first).await.unwrap();
            shop.ship(&mut first, &order).await.unwrap();
            let ends = async {
                if crashes {
                    db.run(&format!("SELECT pg_terminate_backend({pid})")).await;
                } else {
                    first.rollback().await.unwrap();
                }
            };
            assert!(!waits_for(shop.ship(&mut second, &order), ends).await.unwrap().is_replayed());
            second.commit().await.unwrap();
            assert!(shop.ship(&mut *begin(&db, level).await, &order).await.unwrap().is_replayed());
        }
    }
    assert_eq!((db.count("*").await, db.count("DISTINCT order_id").await), (6, 6));
}

#[tokio::test]
async fn a_snapshot_that_hides_the_result_never_lets_the_body_run() {
    let Some(db) = Db::start(&[]).await else { return };
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        let shop = Shop::new(engine(&db.pool));
        let mut first = begin(&db, level).await;
        let mut second = begin(&db, level).await;
        let mut late = begin(&db, level).await;
        shop.ship(&mut first, level).await.unwrap();
        let waited = waits_for(shop.ship(&mut second, level), async { first.commit().await.unwrap() }).await;
        second.commit().await.expect("no guard is left open");
        for error in [waited.unwrap_err(), shop.ship(&mut late, level).await.unwrap_err()] {
            assert_eq!((error.kind(), error.retry_after()), (ErrorKind::InFlight, Some(Duration::ZERO)));
            assert!(error.to_string().ends_with("retry in a new transaction"), "{error}");
            assert_eq!(PostgresError::find(&error).unwrap().sqlstate(), Some("40001"));
        }
        sqlx::query("SELECT 1").execute(&mut *late).await.expect("the transaction is not aborted");
        assert!(shop.ship(&mut *begin(&db, level).await, level).await.unwrap().is_replayed());
        assert_eq!(shop.runs.load(SeqCst), 1);
    }
}

#[tokio::test]
async fn a_snapshot_that_still_shows_an_expired_result_never_lets_the_body_run() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop::new(engine(&db.pool));
    ship(&shop.engine, "order").await.unwrap();
    db.run("UPDATE idem_records SET expires_at = now() - interval '1 second'").await;
    let mut first = begin(&db, "REPEATABLE READ").await;
    let mut second = begin(&db, "REPEATABLE READ").await;
    shop.ship(&mut first, "order").await.unwrap();
    let error = waits_for(shop.ship(&mut second, "order"), async { first.commit().await.unwrap() }).await.unwrap_err();
    assert_eq!((error.is_retryable(), PostgresError::find(&error).unwrap().sqlstate()), (true, Some("40001")));
    assert_eq!(shop.runs.load(SeqCst), 1);
}

#[tokio::test]
async fn transactions_that_wait_for_each_other_fail_at_the_limit_and_can_commit() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop { limit: BRIEFLY, ..Shop::new(engine(&db.pool)) };
    let mut first = db.pool.begin().await.unwrap();
    let mut second = db.pool.begin().await.unwrap();
    shop.ship(&mut first, "a").await.unwrap();
    shop.ship(&mut second, "b").await.unwrap();
    let (b, a) = tokio::join!(shop.ship(&mut first, "b"), shop.ship(&mut second, "a"));
    assert_eq!([a, b].map(|result| result.unwrap_err().kind()), [ErrorKind::InFlight; 2]);
    first.commit().await.unwrap();
    second.commit().await.unwrap();
    assert_eq!((db.count("*").await, shop.runs.load(SeqCst)), (2, 2));
}

#[tokio::test]
async fn a_cancelled_wait_leaves_the_transaction_usable() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop::new(engine(&db.pool));
    let mut first = db.pool.begin().await.unwrap();
    let mut second = db.pool.begin().await.unwrap();
    shop.ship(&mut first, "order").await.unwrap();
    shop.ship(&mut second, "earlier").await.unwrap();
    timeout(BRIEFLY, shop.ship(&mut second, "order")).await.unwrap_err();
    shop.ship(&mut second, "later").await.unwrap();
    second.commit().await.unwrap();
    assert_eq!(db.count("*").await, 2);
}

#[tokio::test]
async fn shutdown_ends_a_wait_unless_it_is_nested_in_a_running_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let shop = Shop::new(engine(&db.pool));
    let [mut first, mut plain, mut nested] =
        [db.pool.begin().await.unwrap(), db.pool.begin().await.unwrap(), db.pool.begin().await.unwrap()];
    shop.ship(&mut first, "order").await.unwrap();
    let outer = shop.engine.operation("orders.fulfil").key("order").run_in(&mut nested, async |tx, _| {
        insert(tx, "outer").await.unwrap();
        Ok::<_, Error>(shop.ship(tx, "order").await?.is_replayed())
    });
    let events = async {
        let ended = waits_for(shop.ship(&mut plain, "order"), shop.engine.shutdown(Duration::ZERO)).await;
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::ShutDown);
        first.commit().await.unwrap();
    };
    assert_eq!(Box::pin(waits_for(outer, events)).await, Ok(true));
    nested.commit().await.unwrap();
    assert_eq!(db.count("*").await, 2);
}

#[tokio::test]
async fn a_waiter_finds_the_result_under_the_other_name_of_a_migration() {
    let Some(db) = Db::start(&[]).await else { return };
    let with = |fallback| {
        Engine::builder(PostgresStore::new(&db.pool)).store_timeout(LIMIT).fallback(fallback).build().unwrap()
    };
    let renamed = || Fallback::new().renamed("ship", "orders.ship");
    let overlapping = with(renamed().overlap());
    let shop = Shop::new(with(renamed()));
    for level in ["READ COMMITTED", "REPEATABLE READ"] {
        let mut first = begin(&db, level).await;
        let mut second = begin(&db, level).await;
        ship_in(&overlapping, &mut first, level).await.unwrap();
        match waits_for(shop.ship(&mut second, level), async { first.commit().await.unwrap() }).await {
            Ok(result) => assert_eq!((level, *result), ("READ COMMITTED", 8)),
            Err(error) => assert!(level == "REPEATABLE READ" && error.is_retryable(), "{error:?}"),
        }
    }
    assert_eq!(shop.runs.load(SeqCst), 0);
}

#[tokio::test]
async fn a_waiter_replays_a_call_without_a_transaction_in_the_same_or_an_old_store() {
    let Some(db) = Db::start(&[]).await else { return };
    let old = Engine::builder(idem::MemoryStore::new()).fallback(Fallback::new().before_tx()).build().unwrap();
    for (order, engine) in [("same", engine(&db.pool)), ("old", old)] {
        let shop = Shop::new(engine);
        let started = Notify::new();
        let gate = Notify::new();
        let first = shop.engine.operation("orders.ship").key(order).run(async |_| {
            started.notify_one();
            gate.notified().await;
            Ok::<u32, Error>(9)
        });
        let second = async {
            started.notified().await;
            waits_for(shop.ship(&mut db.pool.begin().await.unwrap(), order), async { gate.notify_one() }).await
        };
        let (first, second) = tokio::join!(first, second);
        assert_eq!((first.unwrap(), *second.unwrap(), *ship(&shop.engine, order).await.unwrap()), (9, 9, 9));
    }
}
