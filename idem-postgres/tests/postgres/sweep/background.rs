//! The store deletes expired rows while calls arrive.

use std::time::Duration;

use idem::store::conformance::Intent;
use tokio::time::sleep;

use crate::standby::{WAITING, require_standby};
use crate::support::{Db, engine, eventually, pool, ship, ship_in};

const EXPIRED: &str = "SELECT count(*) FROM idem_records WHERE identity LIKE 'old:%'";
/// Longer than the pause after a sweep, and long enough for one that should not start to appear in the log.
const QUIET: Duration = Duration::from_millis(500);

/// Counts the sweeps in a server's log.
pub(crate) fn sweeps(log: &str) -> usize {
    log.matches("LIMIT 1000 FOR UPDATE").count()
}

/// Starts a server with `rows` records that expired just over an hour ago.
async fn start(rows: u32) -> Option<Db> {
    let db = Db::start(&["log_statement=all", "default_transaction_isolation=serializable"]).await?;
    let rows = format!("SELECT 'old:' || n, '', now() - interval '61 min' FROM generate_series(1, {rows}) n");
    db.run(&format!("INSERT INTO idem_records {rows}")).await;
    Some(db)
}

async fn until_left(db: &Db, rows: i64) {
    eventually("a batch has been deleted", async || db.number(EXPIRED).await <= rows).await;
    sleep(QUIET).await;
    assert_eq!(db.number(EXPIRED).await, rows);
}

async fn skip_ahead(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

#[tokio::test]
async fn only_calls_prompt_a_sweep_and_it_deletes_one_batch() {
    let Some(db) = start(2500).await else { return };
    db.run("INSERT INTO idem_records VALUES ('recent', '', now() - interval '50 min')").await;
    let sweeps = || sweeps(&db.server.log().unwrap());
    let engine = engine(&db.pool);
    engine.ready().await.unwrap();
    engine.preflight().await.unwrap();
    let identity = Intent::new().identity;
    engine.inspect(&identity).await.unwrap();
    engine.amend(&identity, idem::admin::Expected::Absent).retention(QUIET).completed(&1).await.unwrap();
    sleep(QUIET).await;
    assert_eq!(sweeps(), 0);

    ship(&engine, "order").await.unwrap();
    until_left(&db, 1500).await;

    // This ends the pause after the first sweep, even on a slow machine.
    skip_ahead(Duration::from_secs(10)).await;
    for _ in 0..99 {
        ship(&engine, "order").await.unwrap();
    }
    assert_eq!(sweeps(), 1);
    ship(&engine, "order").await.unwrap();
    until_left(&db, 500).await;

    skip_ahead(Duration::from_secs(90)).await;
    sleep(QUIET).await;
    assert_eq!(sweeps(), 2, "an idle engine sends nothing");
    assert!(ship(&engine, "order").await.unwrap().is_replayed());
    until_left(&db, 0).await;
    assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 3);
}

#[tokio::test]
async fn a_call_with_tx_prompts_a_sweep_that_waits_for_no_transaction_and_no_standby() {
    let Some(db) = start(10).await else { return };
    require_standby(&db, "away").await;
    let is_required = async || db.server.psql("SHOW synchronous_standby_names").unwrap() == "away";
    eventually("the setting has taken effect", is_required).await;
    let mut tx = db.pool.begin().await.unwrap();
    sqlx::raw_sql("SELECT FROM idem_records WHERE identity = 'old:1' FOR UPDATE").execute(&mut *tx).await.unwrap();
    ship_in(&engine(&db.pool), &mut tx, "order").await.unwrap();
    until_left(&db, 1).await;
    assert_eq!(db.number(WAITING).await, 0);
    tx.rollback().await.unwrap();
    assert_eq!(db.number(EXPIRED).await, 1);
}

#[tokio::test]
async fn a_sweep_that_fails_harms_no_call_and_is_not_repeated_soon() {
    let Some(db) = start(10).await else { return };
    db.run("CREATE ROLE app LOGIN").await;
    let engine = engine(&pool(&db.server.url().replace("postgres@", "app@")));
    let mut tx = db.pool.begin().await.unwrap();
    let failures = || db.server.log().unwrap().matches("permission denied for table idem_records").count();
    ship_in(&engine, &mut tx, "first").await.unwrap();
    eventually("the sweep has failed", async || failures() > 0).await;
    sleep(QUIET).await;
    for order in 0..150 {
        ship_in(&engine, &mut tx, &order.to_string()).await.unwrap();
    }
    assert_eq!(failures(), 1);

    db.run("GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO app").await;
    skip_ahead(Duration::from_mins(1)).await;
    ship_in(&engine, &mut tx, "last").await.unwrap();
    until_left(&db, 0).await;
}

#[tokio::test]
async fn a_call_with_tx_on_a_pool_prompts_a_sweep() {
    let Some(db) = start(10).await else { return };
    let call = engine(&db.pool).operation("orders.ship").key("order");
    call.run_on(&db.pool, async |_, _| Ok::<_, idem::Error>(())).await.unwrap();
    until_left(&db, 0).await;
}

#[tokio::test]
async fn a_shutdown_waits_for_the_stores_sweep() {
    let Some(db) = start(10).await else { return };
    db.run(
        "CREATE FUNCTION pause() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.05); RETURN OLD; END';
        CREATE TRIGGER pause BEFORE DELETE ON idem_records FOR EACH ROW EXECUTE FUNCTION pause()",
    )
    .await;
    let engine = engine(&db.pool);
    ship(&engine, "order").await.unwrap();
    assert_eq!(engine.shutdown(Duration::from_mins(1)).await, 0);
    assert_eq!(db.number(EXPIRED).await, 0);
}
