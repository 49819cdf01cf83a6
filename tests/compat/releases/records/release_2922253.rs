//! The records of 2922253.

use compat::sqlite;
use idem::SqliteStore;
use rusqlite::Connection;

use super::*;

#[tokio::test]
async fn the_sqlite_file_of_2922253_keeps_its_meaning() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("idem.db");
    std::fs::write(&path, include_bytes!("../../fixtures/2922253/idem.db")).unwrap();
    let Fixture { records, expected, .. } = read("2922253/sqlite-file").remove(0);
    let file = Connection::open(&path).unwrap();
    sqlite::restart_ttls(&file, &records);

    let engine = engine(SqliteStore::open_existing(&path).unwrap(), None);
    assert_eq!(sqlite::call_all(&engine).await, expected);
    check_states(&file, &engine, read("2922253/sqlite-states")).await;
    assert_eq!(file.query_row("PRAGMA user_version", [], |row| row.get(0)), Ok(1), "2922253 can still open it");
}

#[tokio::test]
async fn records_of_2922253_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_states(&redis, &engine, read("2922253/states")).await;
        check_states(&redis, &engine, read("2922253/amended")).await;
        check_tombstones(&redis, &engine, "2922253/tombstones").await;
        check_calls(&redis, "2922253/keys", async || with_engine(engine.clone(), keys::call_all()).await).await;
        check_calls(&redis, "2922253/lists", async || with_engine(engine.clone(), lists::call_all()).await).await;
        check_calls(&redis, "2922253/compressed", async || compressed::call_all(&engine).await).await;
        check_calls(&redis, "2922253/discarded", async || discarded::call_all(&engine).await).await;
        check_calls(&redis, "2922253/detached", async || with_engine(engine.clone(), detached::call_all()).await).await;
    }
}

#[tokio::test]
async fn http_records_of_2922253_replay() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, Some(compat::names::renames()))) {
        check_calls(&redis, "2922253/http", async || http::call_all(&engine).await).await;
        check_calls(&redis, "2922253/layers", async || layers::call_all(&engine).await).await;
        check_calls(&redis, "2922253/options", async || options::call_all(&engine).await).await;
        check_calls(&redis, "2922253/webhooks", async || webhooks::call_all(&engine).await).await;
        check_calls(&redis, "2922253/actix", async || actix::call_all(&engine).await).await;
    }
}

#[tokio::test]
async fn payments_of_2922253_keep_their_meaning_and_their_keys() {
    assert_eq!(downstream::derive_all().await, include_str!("../../fixtures/2922253/downstream.txt"));
    let redis = RedisServer::start().expect("redis-server");
    for index in 0..2 {
        let store = || stores(&redis).into_iter().nth(index).expect("a store");
        check_payments(&redis, store, "2922253/payments").await;
        check_provider_keys(&redis, &engine(store(), None), "2922253/provider-keys").await;
        check_findings(&redis, &engine(store(), None), "2922253/findings").await;
    }
}

#[test]
fn records_of_2922253_are_still_written_with_the_same_bytes() {
    let files = ["states", "amended", "discarded", "compressed", "http", "layers", "options", "webhooks", "actix"];
    let files = files.into_iter().chain(["detached", "payments", "provider-keys", "findings", "tombstones"]);
    for row in files.flat_map(|file| read(&format!("2922253/{file}"))).flat_map(|fixture| fixture.records) {
        assert_eq!(Record::from_bytes(&row.bytes().into()).expect(&row.value).to_bytes(), row.bytes());
    }
}

#[tokio::test]
async fn postgres_rows_of_2922253_keep_their_meaning_before_and_after_the_schema_upgrade() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    for (schema, is_upgrade) in
        [(include_str!("../../fixtures/2922253/schema.sql"), false), (idem::postgres::SCHEMA, true)]
    {
        let pool = sqlx::PgPool::connect(&server.url()).await.expect("a connection");
        sqlx::raw_sql(schema).execute(&pool).await.expect("a valid schema");
        let engine = engine(PostgresStore::new(&pool), None);
        let calls = async || postgres::call_all(&engine, &pool, &server.url()).await;
        if is_upgrade {
            assert_eq!(calls().await, read("2922253/postgres-tx")[0].expected, "rows survive the upgrade");
        }
        check_states(&pool, &engine, read("2922253/postgres-states")).await;
        check_states(&pool, &engine, read("2922253/postgres-amended")).await;
        check_payments(&pool, || PostgresStore::new(&pool), "2922253/postgres-payments").await;
        check_provider_keys(&pool, &engine, "2922253/postgres-provider-keys").await;
        check_findings(&pool, &engine, "2922253/postgres-findings").await;
        check_tombstones(&pool, &engine, "2922253/postgres-tombstones").await;
        check_calls(&pool, "2922253/postgres-discarded", async || discarded::call_all(&engine).await).await;
        check_calls(&pool, "2922253/postgres-tx", calls).await;
    }
}
