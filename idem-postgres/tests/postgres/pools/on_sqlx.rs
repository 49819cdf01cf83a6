//! Runs the suite on a pool of sqlx, and tests its savepoints.

#[path = "suite/mod.rs"]
mod suite;

use std::time::Duration;

use sqlx::postgres::{PgAdvisoryLock, PgPoolOptions};
use sqlx::{Connection as _, Executor, PgConnection as Connection, PgPool as Pool};
use suite::{BoxError, Shop, call, eventually, note, pay};

/// A first call takes `BEGIN`, the claim, the guard, the result and `COMMIT`, and a replay takes the first two. A task
/// then sends the driver's `COMMIT`, and the ping with which the pool takes a connection back.
const ROUND_TRIPS: (u64, u64) = (7, 4);

/// The pool does not test idle connections, because it would close one whose test is cancelled.
fn connect(url: &str, size: u32, timeout: Duration) -> Pool {
    let options = PgPoolOptions::new().max_connections(size).acquire_timeout(timeout).test_before_acquire(false);
    options.connect_lazy(url).expect("a valid URL")
}

fn is_idle(pool: &Pool) -> bool {
    pool.num_idle() == pool.size() as usize
}

async fn run(db: &mut Connection, sql: &'static str) -> Result<(), BoxError> {
    db.execute(sql).await?;
    Ok(())
}

async fn insert(db: &mut Connection, order: &str) -> Result<(), BoxError> {
    sqlx::query("INSERT INTO payments VALUES ($1)").bind(order).execute(db).await?;
    Ok(())
}

async fn run_outside(pool: &Pool, sql: &'static str) -> Result<(), BoxError> {
    pool.execute(sql).await?;
    Ok(())
}

/// Books a payment in a savepoint, after it has rolled back another one.
async fn insert_in_savepoints(db: &mut Connection, order: &str) -> Result<(), BoxError> {
    let mut discarded = db.begin().await?;
    insert(&mut discarded, order).await?;
    discarded.rollback().await?;
    let mut kept = db.begin().await?;
    insert(&mut kept, order).await?;
    Ok(kept.commit().await?)
}

#[tokio::test]
async fn a_begin_in_the_body_is_a_savepoint_wherever_the_call_is_cancelled() {
    let Some(shop) = Shop::start(&[]) else { return };
    shop.cancel_everywhere(shop.server.port(), insert_in_savepoints).await;
}

#[tokio::test]
async fn the_services_own_transactions_work_after_any_call() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    let mut notes = 0;
    for (order, leaks, fails) in
        [("a", false, false), ("a", false, false), ("b", false, true), ("c", true, false), ("d", true, true)]
    {
        let body = async |db: &mut Connection, _| {
            if leaks {
                std::mem::forget(db.begin().await?);
            }
            insert(db, order).await?;
            if fails { Err(BoxError::from("declined")) } else { Ok(()) }
        };
        assert_eq!(call(order).run_on(&pool, body).await.is_err(), fails, "{order}");

        note(&pool).await.unwrap();
        let mut tx = pool.begin().await.unwrap();
        run(&mut tx, "INSERT INTO notes DEFAULT VALUES").await.unwrap();
        tx.commit().await.unwrap();
        notes += 2;
        assert_eq!(shop.number("SELECT count(*) FROM notes"), notes, "{order}");
    }
    assert_eq!(shop.stored(), (2, 2));
    assert!(!pay(&pool, "d").await.unwrap().is_replayed());
}

#[tokio::test]
async fn a_body_whose_statement_fails_does_not_leave_its_advisory_lock_in_the_pool() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    for is_ignored in [false, true] {
        let locking = call("order").run_on(&pool, async |db, _| {
            let lock = PgAdvisoryLock::new("stock");
            let mut guard = lock.acquire(db).await?;
            let result = run(guard.as_mut(), "SELECT 1 / 0").await;
            if is_ignored { Ok(()) } else { result }
        });
        locking.await.unwrap_err();
        let locks = "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'";
        eventually("the lock is released", || shop.number(locks) == 0).await;
    }
    assert!(!pay(&pool, "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn the_pools_next_user_gets_its_own_reply_after_a_cancelled_copy() {
    let Some(shop) = Shop::start(&[]) else { return };
    let pool = shop.pool(1);
    let slow =
        "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.3); RETURN NEW; END';
        CREATE TRIGGER slow BEFORE INSERT ON payments FOR EACH ROW EXECUTE FUNCTION slow()";
    pool.execute(slow).await.unwrap();
    let copying = call("order").run_on(&pool, async |db, _| {
        let mut copy = db.copy_in_raw("COPY payments FROM STDIN").await?;
        copy.send(&b"order\n"[..]).await?;
        tokio::time::timeout(Duration::from_millis(20), copy.finish()).await??;
        Ok::<_, BoxError>(())
    });
    copying.await.unwrap_err();
    assert!(pool.execute("SELECT 1 / 0").await.is_err());
    assert_eq!(shop.stored(), (0, 0));
}

#[tokio::test]
async fn undo_call_prevents_the_commit_although_an_abandoned_statement_has_failed() {
    let Some(shop) = Shop::start(&[]) else { return };
    let mut tx = shop.pool(1).begin().await.unwrap();
    insert(&mut tx, "order").await.unwrap();
    let mut savepoint = tx.begin().await.unwrap();
    let fails = run(&mut savepoint, "SELECT 1 / (count(*) - 1) FROM pg_sleep(0.3)");
    drop(tokio::time::timeout(Duration::from_millis(20), fails).await);
    drop(savepoint);
    idem::store::Transaction::undo_call(&mut tx, 0).await.unwrap();
    tx.commit().await.unwrap_err();
    assert_eq!(shop.stored(), (0, 0));
}
