//! The procedure that deletes expired records. `background` tests the store's own sweeps, and `command` the manual's.

pub(crate) mod background;
mod command;

use sqlx::{Executor, PgConnection};
use tokio::time::timeout;

use crate::schema::PARTITION;
use crate::support::{Db, LIMIT, capture, engine, eventually};

#[tokio::test]
async fn the_sweep_keeps_the_live_rows_of_a_partitioned_table() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run(PARTITION).await;
    db.run("CALL idem_sweep()").await;
    let rows = db.server.psql("SELECT expires_at > now(), count(*) FROM idem_records GROUP BY 1").unwrap();
    assert_eq!(rows, "t|15000");
}

#[tokio::test]
async fn the_sweep_does_not_rescan_a_table_without_statistics() {
    let Some(db) = Db::start(&["autovacuum=off"]).await else { return };
    db.run("INSERT INTO idem_records SELECT n, '', now() - n * interval '1 s' FROM generate_series(1, 40000) n").await;
    // A session reports its statistics when it ends, at the latest.
    db.server.psql("CALL idem_sweep()").unwrap();
    let reads = "SELECT idx_tup_read FROM pg_stat_user_indexes WHERE indexrelname = 'idem_records_expiry'";
    eventually("the reads are reported", async || db.number(reads).await >= 40_000).await;
    let reads = db.number(reads).await;
    assert!(reads < 50_000, "{reads}");
}

#[tokio::test]
async fn the_sweep_ends_while_records_keep_expiring() {
    let Some(db) = Db::start(&[]).await else { return };
    // Each deletion makes another record expire, up to a hundred times.
    db.run(
        "CREATE FUNCTION refill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
             INSERT INTO idem_records SELECT OLD.identity::int + 1, '', clock_timestamp() WHERE OLD.identity <> '100';
             RETURN NULL;
         END $$;
         CREATE TRIGGER refill AFTER DELETE ON idem_records FOR EACH ROW EXECUTE FUNCTION refill();
         INSERT INTO idem_records VALUES ('1', '', now())",
    )
    .await;
    db.run("CALL idem_sweep()").await;
    assert_eq!(db.server.psql("SELECT identity FROM idem_records").unwrap(), "2");
}

#[tokio::test]
async fn a_claim_does_not_wait_for_a_sweep_batch() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("INSERT INTO idem_records VALUES ('orders.ship::order', '', now())").await;
    let mut sweep = db.pool.begin().await.unwrap();
    let mut tx = db.pool.begin().await.unwrap();
    sweep.execute("DELETE FROM idem_records").await.unwrap();
    let body = async |_: &mut PgConnection, _| Ok::<_, crate::support::BoxError>(sweep.commit().await?);
    let call = engine(&db.pool).operation("orders.ship").key("order").run_in(&mut *tx, body);
    timeout(LIMIT, call).await.expect("the body starts while the batch is open").unwrap();
}

/// The sweep locks a whole batch before it deletes the first row, and it may be cancelled.
#[tokio::test]
async fn a_call_replaces_an_expired_row_that_the_sweep_has_locked() {
    let Some(db) = Db::start(&[]).await else { return };
    db.pay("order").await;
    for ending in ["DELETE FROM idem_records; COMMIT", "ROLLBACK"] {
        db.run("UPDATE idem_records SET expires_at = now() - interval '1 hour'").await;
        let mut sweep = db.pool.acquire().await.unwrap();
        sweep.execute("BEGIN; SELECT FROM idem_records FOR UPDATE").await.unwrap();
        let mut tx = db.pool.begin().await.unwrap();
        let call = async { assert!(!capture(&mut tx, "order", 1).await.unwrap().is_replayed()) };
        tokio::join!(call, async {
            let waits = async || db.number("SELECT count(*) FROM pg_locks WHERE NOT granted").await > 0;
            eventually("the call waits for the batch", waits).await;
            sweep.execute(ending).await.unwrap();
        });
        tx.commit().await.unwrap();
        assert!(db.pay("order").await.is_replayed());
    }
    assert_eq!(db.count("*").await, 3);
}
