//! A side effect and its record commit together, whatever the caller and the body do with the transaction.

use std::time::Duration;

use idem::call::Call;
use idem::{Engine, ErrorKind};
use sqlx::{AssertSqlSafe, Connection, Executor, PgConnection};

use crate::support::{BoxError, Db, capture, engine, insert, ship_in};

fn call(order: &str) -> Call {
    Engine::in_memory().operation("orders.ship").key(order)
}

/// Makes a call whose body inserts a payment and then runs `sql`.
async fn pay_then(tx: &mut PgConnection, order: &str, sql: &str) -> Result<(), BoxError> {
    let body = async |tx: &mut PgConnection, _| {
        insert(tx, order).await?;
        tx.execute(AssertSqlSafe(sql)).await?;
        Ok(())
    };
    call(order).run_in(tx, body).await
}

/// Cancels a call after its body has inserted a payment.
async fn cancel(tx: &mut PgConnection, order: &str) {
    let inserted = tokio::sync::Notify::new();
    let body = async |tx: &mut PgConnection, _| -> Result<(), BoxError> {
        insert(tx, order).await?;
        inserted.notify_one();
        std::future::pending().await
    };
    tokio::select! {
        output = call(order).run_in(tx, body) => panic!("{output:?}"),
        () = inserted.notified() => {}
    }
}

/// Counts the payments and the records.
async fn rows(db: &Db) -> (i64, i64) {
    (db.count("*").await, db.number("SELECT count(*) FROM idem_records").await)
}

#[tokio::test]
async fn a_cancelled_call_fails_the_commit_on_either_schema() {
    let Some(db) = Db::start(&[]).await else { return };
    for _ in 0..2 {
        let mut tx = db.pool.begin().await.unwrap();
        // This setting disables triggers and foreign keys, so the guard cannot rely on them.
        tx.execute("SET LOCAL session_replication_role = replica").await.unwrap();
        cancel(&mut tx, "order").await;
        let error = tx.commit().await.unwrap_err();
        assert!(error.to_string().contains("idem: cannot commit an unfinished call"), "{error}");
        assert_eq!(rows(&db).await, (0, 0));
        db.use_first_schema().await;
    }
}

#[tokio::test]
async fn the_callers_other_work_survives_a_failed_or_rolled_back_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    insert(&mut tx, "before").await.unwrap();
    pay_then(&mut tx, "failed", "SELECT 1 / 0").await.unwrap_err();
    let mut savepoint = tx.begin().await.unwrap();
    cancel(&mut savepoint, "cancelled").await;
    savepoint.rollback().await.unwrap();
    pay_then(&mut tx, "after", "SET CONSTRAINTS ALL IMMEDIATE").await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(db.server.psql("SELECT order_id FROM payments ORDER BY id").unwrap(), "before\nafter");
    assert_eq!(rows(&db).await, (2, 1));
}

#[tokio::test]
async fn a_body_that_ends_the_transaction_leaves_no_record() {
    let Some(db) = Db::start(&[]).await else { return };
    for sql in ["ROLLBACK", "ROLLBACK AND CHAIN", "ROLLBACK TO earlier", "RELEASE earlier", "COMMIT"] {
        let mut tx = db.pool.begin().await.unwrap();
        tx.execute("SAVEPOINT earlier").await.unwrap();
        pay_then(&mut tx, "order", sql).await.expect_err(sql);
        let _ = tx.commit().await;
        assert_eq!(rows(&db).await, (0, 0), "{sql}");
    }
}

#[tokio::test]
async fn a_savepoint_left_open_by_the_body_cannot_split_the_call() {
    let Some(db) = Db::start(&[]).await else { return };
    let mut tx = db.pool.begin().await.unwrap();
    tx.execute("SAVEPOINT step").await.unwrap();
    pay_then(&mut tx, "order", "SAVEPOINT step").await.unwrap();
    tx.execute("ROLLBACK TO step").await.unwrap();
    tx.commit().await.unwrap();
    assert_eq!(rows(&db).await, (0, 0));
}

#[tokio::test]
async fn nested_calls_are_atomic_at_each_level() {
    let Some(db) = Db::start(&[]).await else { return };
    for (cancels, expected) in [(true, (0, 0)), (false, (2, 2))] {
        let mut tx = db.pool.begin().await.unwrap();
        let body = async |tx: &mut PgConnection, _| -> Result<(), BoxError> {
            insert(tx, "outer").await?;
            capture(tx, "inner", 1).await?;
            if cancels {
                cancel(tx, "cancelled").await;
            } else {
                pay_then(tx, "failed", "SELECT 1 / 0").await.unwrap_err();
            }
            Ok(())
        };
        assert_eq!(call("outer").run_in(&mut *tx, body).await.is_err(), cancels);
        tx.commit().await.unwrap();
        assert_eq!(rows(&db).await, expected);
    }
}

#[tokio::test]
async fn a_failed_call_keeps_the_record_of_an_earlier_attempt() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = engine(&db.pool);
    let declined = || Err::<(), BoxError>("declined".into());
    engine.operation("orders.ship").key("order").run(async |_| declined()).await.unwrap_err();
    let mut tx = db.pool.begin().await.unwrap();
    call("order").run_in(&mut tx, async |_, _| declined()).await.unwrap_err();
    tx.commit().await.unwrap();
    assert_eq!(rows(&db).await, (0, 1));
    let mut tx = db.pool.begin().await.unwrap();
    assert_eq!(ship_in(&engine, &mut tx, "order").await.unwrap().attempt(), 2);
}

#[tokio::test]
async fn engine_wide_defaults_do_not_reject_a_transaction() {
    let Some(db) = Db::start(&[]).await else { return };
    let policy = idem::Policy::new()
        .max_attempts(5.try_into().unwrap())
        .on_conflict(idem::OnConflict::Wait(Duration::from_hours(1)))
        .on_crash(idem::OnCrash::Recover);
    let engine = Engine::builder(idem::MemoryStore::new()).policy(policy).build().unwrap();
    let mut first = db.pool.begin().await.unwrap();
    let mut second = db.pool.begin().await.unwrap();
    ship_in(&engine, &mut first, "order").await.unwrap();
    assert_eq!(ship_in(&engine, &mut second, "order").await.unwrap_err().kind(), ErrorKind::InFlight);
}
