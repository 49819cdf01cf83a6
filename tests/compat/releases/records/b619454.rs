//! The records of b619454, which added the mark of a failed provider key, and a counter with the number 0.

use compat::provider_keys::marks;
use idem::SqliteStore;

use super::provider_keys::{MARKS, assert_results, holds_the_current_number, numbers};
use super::*;

/// Also checks that the current code writes these records as the release does, which must be able to read them.
async fn check_marks(server: &impl Server, engine: &Engine, file: &str) {
    let released = read(file);
    for fixture in &released {
        assert_results(file, fixture, MARKS, &marks::probe(server, engine, &fixture.records).await);
    }
    let written = marks::write(server, engine).await;
    let [released, written] =
        [&released, &written].map(|fixtures| fixtures.iter().flat_map(|it| numbers(&it.records)).collect::<Vec<_>>());
    assert_eq!(written, released);
    assert!(released.iter().any(|(key, _)| key.contains("::failed:")));
    assert!(released.iter().any(|(key, number)| holds_the_current_number(key) && *number == 0));
}

#[tokio::test]
async fn marks_and_counters_of_b619454_select_the_same_keys_on_redis() {
    let redis = RedisServer::start().expect("redis-server");
    for store in stores(&redis) {
        check_marks(&redis, &engine(store, None), "b619454/marks").await;
    }
}

#[tokio::test]
async fn marks_and_counters_of_b619454_select_the_same_keys_on_postgres() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    let pool = sqlx::PgPool::connect(&server.url()).await.expect("a connection");
    sqlx::raw_sql(idem::postgres::SCHEMA).execute(&pool).await.expect("a valid schema");
    check_marks(&pool, &engine(PostgresStore::new(&pool), None), "b619454/postgres-marks").await;
}

#[tokio::test]
async fn marks_and_counters_of_b619454_select_the_same_keys_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("idem.db");
    let engine = engine(SqliteStore::open(&path).unwrap(), None);
    check_marks(&rusqlite::Connection::open(&path).unwrap(), &engine, "b619454/sqlite-marks").await;
}
