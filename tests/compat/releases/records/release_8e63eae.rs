//! The records of 8e63eae.

use compat::{event_streams, sqlite};
use idem::SqliteStore;
use rusqlite::Connection;

use super::*;

#[tokio::test]
async fn the_sqlite_file_of_8e63eae_keeps_its_meaning() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("idem.db");
    std::fs::write(&path, include_bytes!("../../fixtures/8e63eae/idem.db")).unwrap();
    let Fixture { records, expected, .. } = read("8e63eae/sqlite-file").remove(0);
    let file = Connection::open(&path).unwrap();
    sqlite::restart_ttls(&file, &records);

    let engine = engine(SqliteStore::open_existing(&path).unwrap(), None);
    assert_eq!(sqlite::call_all(&engine).await, expected);
    check_states(&file, &engine, read("8e63eae/sqlite-states")).await;
    assert_eq!(file.query_row("PRAGMA user_version", [], |row| row.get(0)), Ok(1), "8e63eae can still open it");
}

#[tokio::test]
async fn records_of_8e63eae_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_states(&redis, &engine, read("8e63eae/states")).await;
        check_states(&redis, &engine, read("8e63eae/amended")).await;
        check_tombstones(&redis, &engine, "8e63eae/tombstones").await;
        check_calls(&redis, "8e63eae/keys", async || with_engine(engine.clone(), keys::call_all()).await).await;
        check_calls(&redis, "8e63eae/lists", async || with_engine(engine.clone(), lists::call_all()).await).await;
        check_calls(&redis, "8e63eae/compressed", async || compressed::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/discarded", async || discarded::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/detached", async || with_engine(engine.clone(), detached::call_all()).await).await;
    }
}

#[tokio::test]
async fn http_records_of_8e63eae_replay() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, Some(compat::names::renames()))) {
        check_calls(&redis, "8e63eae/http", async || http::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/layers", async || layers::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/options", async || options::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/webhooks", async || webhooks::call_all(&engine).await).await;
        check_calls(&redis, "8e63eae/actix", async || actix::call_all(&engine).await).await;
    }
}

#[tokio::test]
async fn event_streams_of_8e63eae_replay() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_calls(&redis, "8e63eae/event-streams", async || event_streams::call_all(&engine).await).await;
    }
}

#[tokio::test]
async fn payments_of_8e63eae_keep_their_meaning_and_their_keys() {
    assert_eq!(downstream::derive_all().await, include_str!("../../fixtures/8e63eae/downstream.txt"));
    let redis = RedisServer::start().expect("redis-server");
    for index in 0..2 {
        let store = || stores(&redis).into_iter().nth(index).expect("a store");
        check_payments(&redis, store, "8e63eae/payments").await;
        check_provider_keys(&redis, &engine(store(), None), "8e63eae/provider-keys").await;
        check_findings(&redis, &engine(store(), None), "8e63eae/findings").await;
    }
}

#[test]
fn records_of_8e63eae_are_still_written_with_the_same_bytes() {
    let files = ["states", "amended", "discarded", "compressed", "http", "layers", "options", "webhooks", "actix"];
    let files =
        files.into_iter().chain(["detached", "payments", "provider-keys", "findings", "tombstones", "event-streams"]);
    for row in files.flat_map(|file| read(&format!("8e63eae/{file}"))).flat_map(|fixture| fixture.records) {
        assert_eq!(Record::from_bytes(&row.bytes().into()).expect(&row.value).to_bytes(), row.bytes());
    }
}

/// The first round runs the current code on schema 3, as 8e63eae installs it.
#[tokio::test]
async fn postgres_rows_of_8e63eae_keep_their_meaning_before_and_after_the_schema_upgrade() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    for (schema, is_upgrade) in
        [(include_str!("../../fixtures/8e63eae/schema.sql"), false), (idem::postgres::SCHEMA, true)]
    {
        let pool = sqlx::PgPool::connect(&server.url()).await.expect("a connection");
        sqlx::raw_sql(schema).execute(&pool).await.expect("a valid schema");
        let engine = engine(PostgresStore::new(&pool), None);
        let calls = async || postgres::call_all(&engine, &pool, &server.url()).await;
        if is_upgrade {
            assert_eq!(calls().await, read("8e63eae/postgres-tx")[0].expected, "rows survive the upgrade");
        }
        check_states(&pool, &engine, read("8e63eae/postgres-states")).await;
        check_states(&pool, &engine, read("8e63eae/postgres-amended")).await;
        check_payments(&pool, || PostgresStore::new(&pool), "8e63eae/postgres-payments").await;
        check_provider_keys(&pool, &engine, "8e63eae/postgres-provider-keys").await;
        check_findings(&pool, &engine, "8e63eae/postgres-findings").await;
        check_tombstones(&pool, &engine, "8e63eae/postgres-tombstones").await;
        check_calls(&pool, "8e63eae/postgres-discarded", async || discarded::call_all(&engine).await).await;
        check_calls(&pool, "8e63eae/postgres-tx", calls).await;
    }
}

/// A service may run its release's script at every start, so both scripts run during a deploy and its rollback.
#[test]
fn the_script_of_8e63eae_leaves_the_current_routines_in_place() {
    const ROUTINES: &str = "SELECT pg_get_functiondef(oid) FROM pg_proc WHERE proname LIKE 'idem%' ORDER BY proname";
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    let install = |schema| {
        server.psql(schema).expect("a valid schema");
        server.psql(ROUTINES).expect("SELECT")
    };
    let released = include_str!("../../fixtures/8e63eae/schema.sql");
    assert!(install(released).contains("'idem schema 3'"));
    let current = install(idem::postgres::SCHEMA);
    assert_eq!(install(released), current);
}
