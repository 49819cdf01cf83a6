//! `PostgresStore` on a real server.

mod crowded;

use std::collections::HashSet;

use idem_core::preflight::Fault;
use idem_core::preflight::Grade::{Loses, Survives, Unknown};
use idem_core::protocol::List;
use idem_core::{Engine, Error, ErrorKind, Store, conformance};
use idem_postgres::{PostgresStore, SCHEMA};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Executor, PgPool};
use test_support::Postgres;

async fn start() -> Option<(Postgres, PgPool, PostgresStore)> {
    let server = Postgres::start_or_skip(&[])?;
    let pool = PgPool::connect(&server.url()).await.expect("a connection");
    // As in a service that runs it at every start.
    for _ in 0..2 {
        sqlx::raw_sql(SCHEMA).execute(&pool).await.expect("valid SQL");
    }
    let store = PostgresStore::new(&pool);
    Some((server, pool, store))
}

#[tokio::test]
async fn the_store_passes_the_conformance_suite() {
    let Some((_server, _, store)) = start().await else { return };
    conformance::all(&store).await;
}

#[tokio::test]
async fn batches_pass_the_conformance_suite() {
    let Some((server, _, _)) = start().await else { return };
    let store = crowded::Crowded::new(&server.url());
    conformance::all(&store).await;
    assert!(store.batches().await > 100);
}

#[tokio::test]
async fn an_unreadable_record_fails_with_corrupt() {
    let Some((_server, pool, store)) = start().await else { return };
    let engine = Engine::new(store);
    let call = async || engine.operation("n").key("k").fingerprint(&()).run(async |_| Ok::<_, Error>(())).await;
    call().await.unwrap();
    sqlx::query("UPDATE idem_records SET record = 'x'").execute(&pool).await.unwrap();
    assert_eq!(call().await.unwrap_err().kind(), ErrorKind::Corrupt);
}

#[tokio::test]
async fn a_long_listing_is_paginated() {
    let Some((_server, pool, store)) = start().await else { return };
    let insert =
        "INSERT INTO idem_records SELECT 'n::' || g, 'x', now() + interval '1 day' FROM generate_series(1, 20000) g";
    sqlx::query(insert).execute(&pool).await.unwrap();
    let mut found = HashSet::new();
    let mut pages = 0;
    let mut list = List::first(Some("n".into()));
    loop {
        let page = store.list(&list).await.unwrap();
        pages += 1;
        found.extend(page.found.into_iter().map(|record| record.identity));
        list.from = page.next;
        if list.from.is_none() {
            break;
        }
    }
    assert_eq!(found.len(), 20_000);
    assert!(pages > 1, "{pages}");
}

/// The warnings are logged once per process, so no other test in this binary may trigger them.
#[tokio::test]
async fn schema_1_and_an_in_memory_engine_work_with_one_warning_each() {
    let Some(server) = Postgres::start_or_skip(&[]) else { return };
    server.psql(include_str!("../../../tests/compat/fixtures/70c77ef/schema.sql")).unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish());
    let pool = PgPool::connect(&server.url()).await.unwrap();
    conformance::all(&PostgresStore::new(&pool)).await;
    let mut tx = pool.begin().await.unwrap();
    for key in ["first", "second"] {
        Engine::in_memory().operation("n").key(key).run_in(&mut tx, async |_, _| Ok::<_, Error>(())).await.unwrap();
    }
    let log = std::fs::read_to_string(log.path()).unwrap();
    for warning in ["schema is outdated", "the engine is in memory"] {
        assert_eq!(log.matches(warning).count(), 1, "{log}");
    }
}

#[tokio::test]
async fn a_role_that_may_not_execute_idem_swap_works_with_one_warning_that_names_the_grant() {
    let Some((server, admin, _)) = start().await else { return };
    let grants = "CREATE ROLE app LOGIN;
        GRANT SELECT, INSERT, UPDATE, DELETE ON idem_records TO app;
        REVOKE EXECUTE ON ROUTINE idem_swap FROM PUBLIC";
    admin.execute(grants).await.unwrap();
    let log = tempfile::NamedTempFile::new().unwrap();
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish());
    let options: PgConnectOptions = server.url().parse().unwrap();
    let pool = PgPool::connect_lazy_with(options.username("app"));

    // Each store discovers the missing grant by itself. The second one replays the result of the first.
    for result in [1, 2] {
        let engine = Engine::new(PostgresStore::new(&pool));
        engine.ready().await.unwrap();
        let call = engine.operation("n").key("k").fingerprint(&()).run(async |_| Ok::<u8, Error>(result));
        assert_eq!(call.await.unwrap(), 1);
    }
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(log.matches("GRANT EXECUTE ON ROUTINE idem_swap").count(), 1, "{log}");
    assert!(!log.contains("outdated"), "{log}");
}

#[tokio::test]
async fn preflight_grades_settings_and_unlogged_tables() {
    let safe = ["fsync=on", "synchronous_standby_names=standby"];
    for (settings, expected) in
        [(&safe[..], [Survives, Survives, Survives, Unknown]), (&["fsync=off"], [Survives, Survives, Loses, Unknown])]
    {
        let Some(server) = Postgres::start_or_skip(settings) else { return };
        let options: PgConnectOptions = server.url().parse().unwrap();
        // The standby does not exist, so the test's own commits must not wait for it.
        let admin = PgPool::connect_lazy_with(options.clone().options([("synchronous_commit", "local")]));
        let engine = Engine::new(PostgresStore::new(&PgPool::connect_lazy_with(options)));
        let grades = async || {
            let preflight = engine.preflight().await.unwrap();
            Fault::ALL.iter().map(|&fault| preflight.grade(fault)).collect::<Vec<_>>()
        };
        engine.preflight().await.expect_err("the schema is missing");
        admin.execute(SCHEMA).await.unwrap();
        assert_eq!(grades().await, expected);
        admin.execute("ALTER TABLE idem_records SET UNLOGGED").await.unwrap();
        assert_eq!(grades().await, [Survives, Loses, Loses, Loses]);
    }
}
