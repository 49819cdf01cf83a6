//! The records of be8586a.

use super::*;

#[tokio::test]
async fn findings_of_be8586a_keep_an_unanswered_provider_key() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_findings(&redis, &engine, "be8586a/findings").await;
    }
}

#[tokio::test]
async fn records_of_be8586a_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_states(&redis, &engine, read("be8586a/states")).await;
        check_calls(&redis, "be8586a/keys", async || with_engine(engine.clone(), keys::call_all()).await).await;
        check_calls(&redis, "be8586a/lists", async || with_engine(engine.clone(), lists::call_all()).await).await;
        check_calls(&redis, "be8586a/compressed", async || compressed::call_all(&engine).await).await;
        let calls = async || with_engine(engine.clone(), detached::call_all()).await;
        check_calls(&redis, "be8586a/detached", calls).await;
    }
}

#[tokio::test]
async fn amended_and_discarded_records_of_be8586a_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_states(&redis, &engine, read("be8586a/amended")).await;
        check_calls(&redis, "be8586a/discarded", async || discarded::call_all(&engine).await).await;
    }
}

#[tokio::test]
async fn http_records_of_be8586a_replay() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, Some(compat::names::renames()))) {
        check_calls(&redis, "be8586a/http", async || http::call_all(&engine).await).await;
        check_calls(&redis, "be8586a/layers", async || layers::call_all(&engine).await).await;
        check_calls(&redis, "be8586a/options", async || options::call_all(&engine).await).await;
    }
}

#[tokio::test]
async fn webhook_and_actix_records_of_be8586a_replay() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, Some(compat::names::renames()))) {
        check_calls(&redis, "be8586a/webhooks", async || webhooks::call_all(&engine).await).await;
        check_calls(&redis, "be8586a/actix", async || actix::call_all(&engine).await).await;
    }
}

#[test]
fn records_of_be8586a_are_still_written_with_the_same_bytes() {
    let files = ["states", "amended", "discarded", "compressed", "http", "layers", "options", "webhooks", "actix"];
    let files = files.into_iter().chain(["detached", "payments", "provider-keys", "findings", "tombstones"]);
    for row in files.flat_map(|file| read(&format!("be8586a/{file}"))).flat_map(|fixture| fixture.records) {
        assert_eq!(Record::from_bytes(&row.bytes().into()).expect(&row.value).to_bytes(), row.bytes());
    }
}

#[tokio::test]
async fn postgres_rows_of_be8586a_keep_their_meaning_before_and_after_the_schema_upgrade() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    for (schema, is_upgrade) in
        [(include_str!("../../fixtures/be8586a/schema.sql"), false), (idem::postgres::SCHEMA, true)]
    {
        let pool = sqlx::PgPool::connect(&server.url()).await.expect("a connection");
        sqlx::raw_sql(schema).execute(&pool).await.expect("a valid schema");
        let engine = engine(PostgresStore::new(&pool), None);
        let calls = async || postgres::call_all(&engine, &pool, &server.url()).await;
        if is_upgrade {
            assert_eq!(calls().await, read("be8586a/postgres-tx")[0].expected, "rows survive the upgrade");
        }
        check_states(&pool, &engine, read("be8586a/postgres-states")).await;
        check_states(&pool, &engine, read("be8586a/postgres-amended")).await;
        check_payments(&pool, || PostgresStore::new(&pool), "be8586a/postgres-payments").await;
        check_provider_keys(&pool, &engine, "be8586a/postgres-provider-keys").await;
        check_findings(&pool, &engine, "be8586a/postgres-findings").await;
        check_tombstones(&pool, &engine, "be8586a/postgres-tombstones").await;
        check_calls(&pool, "be8586a/postgres-discarded", async || discarded::call_all(&engine).await).await;
        check_calls(&pool, "be8586a/postgres-tx", calls).await;
    }
}

#[tokio::test]
async fn payments_of_be8586a_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for index in 0..2 {
        check_payments(&redis, || stores(&redis).into_iter().nth(index).expect("a store"), "be8586a/payments").await;
    }
}

#[tokio::test]
async fn downstream_keys_of_be8586a_are_still_derived() {
    assert_eq!(downstream::derive_all().await, include_str!("../../fixtures/be8586a/downstream.txt"));
}

#[tokio::test]
async fn provider_keys_of_be8586a_continue_from_their_counters() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_provider_keys(&redis, &engine, "be8586a/provider-keys").await;
    }
}

#[tokio::test]
async fn tombstones_of_be8586a_keep_their_meaning() {
    let redis = RedisServer::start().expect("redis-server");
    for engine in stores(&redis).map(|store| engine(store, None)) {
        check_tombstones(&redis, &engine, "be8586a/tombstones").await;
    }
}
