//! The optional upgrade from schema 2.

use futures_util::future::join_all;
use idem::postgres::SCHEMA;
use tokio::time::timeout;

use crate::support::{Db, LIMIT, SECOND_SCHEMA, capture, engine, ship};

const ROUTINES: &str = "idem_claim, idem_swap, idem_sweep, idem_advance";

async fn use_second_schema(db: &Db) {
    db.run(&format!("DROP ROUTINE {ROUTINES}; {SECOND_SCHEMA}")).await;
}

/// Returns the definitions of idem's routines, and their grants.
fn routines(db: &Db) -> String {
    db.server
        .psql("SELECT pg_get_functiondef(oid), proacl FROM pg_proc WHERE proname ~ '^idem_' ORDER BY 1")
        .expect("valid SQL")
}

#[tokio::test]
async fn concurrent_upgrades_keep_results_and_grants_and_are_not_undone_by_the_previous_release() {
    let Some(db) = Db::start(&[]).await else { return };
    let revoke = format!("REVOKE EXECUTE ON ROUTINE {ROUTINES} FROM PUBLIC");
    db.run(&revoke).await;
    let current = routines(&db);
    use_second_schema(&db).await;
    db.run(&revoke).await;
    let engine = engine(&db.pool);
    ship(&engine, "order").await.unwrap();
    let mut open = db.pool.begin().await.unwrap();
    capture(&mut open, "order", 1).await.unwrap();

    timeout(LIMIT, join_all((0..6).map(|_| db.run(SCHEMA)))).await.expect("it takes no table lock");
    open.commit().await.unwrap();
    db.run(SECOND_SCHEMA).await;
    assert_eq!(routines(&db), current);
    assert!(db.pay("order").await.is_replayed() && ship(&engine, "order").await.unwrap().is_replayed());
}

#[tokio::test]
async fn an_upgrade_that_is_refused_changes_nothing_and_succeeds() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE ROLE app").await;
    for (setup, session) in [
        ("SELECT", "SET LOCAL ROLE app"),
        ("GRANT CREATE ON SCHEMA public TO app; ALTER ROUTINE idem_claim OWNER TO app", "SET LOCAL ROLE app"),
        ("SELECT", "SET TRANSACTION READ ONLY"),
        ("ALTER ROUTINE idem_swap SECURITY DEFINER", "SELECT"),
        ("ALTER ROUTINE idem_claim SET search_path = public", "SELECT"),
        ("ALTER ROUTINE idem_swap SET synchronous_commit = remote_apply", "SELECT"),
        ("ALTER ROUTINE idem_swap SET lock_timeout = '2s'", "SELECT"),
    ] {
        use_second_schema(&db).await;
        db.run(setup).await;
        let before = routines(&db);
        db.run(&format!("BEGIN; {session}; {SCHEMA} COMMIT")).await;
        assert_eq!(routines(&db), before, "{setup}; {session}");
    }
}

#[tokio::test]
async fn a_missing_routine_that_cannot_be_installed_is_an_error() {
    let Some(db) = Db::start(&[]).await else { return };
    use_second_schema(&db).await;
    db.run("CREATE ROLE app; DROP ROUTINE idem_sweep").await;
    let error = sqlx::raw_sql(sqlx::AssertSqlSafe(format!("SET LOCAL ROLE app; {SCHEMA}")))
        .execute(&db.pool)
        .await
        .unwrap_err();
    assert_eq!(error.as_database_error().unwrap().code().unwrap(), "42501");
}

#[tokio::test]
async fn a_dropped_table_is_created_although_the_upgrade_is_refused() {
    let Some(db) = Db::start(&[]).await else { return };
    use_second_schema(&db).await;
    db.run("CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app; DROP TABLE idem_records").await;
    db.run(&format!("BEGIN; SET LOCAL ROLE app; {SCHEMA} COMMIT")).await;
    assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 0);
}
