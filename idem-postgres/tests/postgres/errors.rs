//! Errors that say what is wrong, and readiness checks.

use idem::postgres::{PostgresError, SCHEMA};
use idem::{Engine, Error, ErrorKind, OnOutage, Policy};
use sqlx::Executor;
use test_support::Proxy;

use crate::support::{Db, engine, eventually, pool, ship, ship_in, url};

#[track_caller]
fn assert_config(error: &Error, advice: &str) {
    assert_eq!((error.kind(), error.retry_after()), (ErrorKind::Config, None), "{error:?}");
    assert!(error.to_string().contains(advice), "{error}");
}

async fn lenient_call(pool: &sqlx::PgPool) -> Error {
    let call = engine(pool).operation("n").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key("k");
    call.run(async |_| Ok::<_, Error>(())).await.expect_err("the body must not run")
}

async fn assert_denied(pool: &sqlx::PgPool, advice: &str) {
    let error = lenient_call(pool).await;
    assert!(error.is_retryable() && !format!("{error:?}").contains("secret"), "{error:?}");
    assert!(PostgresError::find(&error).is_some_and(|cause| cause.to_string().contains(advice)), "{error:?}");
}

#[tokio::test]
async fn a_missing_schema_is_a_configuration_error() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("DROP SCHEMA public CASCADE; CREATE SCHEMA public").await;
    let engine = engine(&db.pool);
    assert_config(&ship(&engine, "order").await.unwrap_err(), "schema.sql");
    assert_config(&ship_in(&engine, &mut db.pool.begin().await.unwrap(), "order").await.unwrap_err(), "schema.sql");
    let lenient = engine.operation("n").policy(Policy::new().on_outage(OnOutage::RunUnprotected)).key("k");
    assert_config(&lenient.run(async |_| Ok::<_, Error>(())).await.unwrap_err(), "schema.sql");
    db.run(SCHEMA).await;
    ship(&engine, "order").await.unwrap();
}

#[tokio::test]
async fn a_refusal_takes_no_round_trips_for_a_transaction() {
    let Some(db) = Db::start(&["log_statement=all"]).await else { return };
    db.run("CREATE ROLE app LOGIN").await;
    let without_grant = pool(&db.server.url().replace("postgres@", "app@"));
    let before = db.server.log().unwrap().len();
    ship(&engine(&without_grant), "order").await.unwrap_err();
    db.run("DROP SCHEMA public CASCADE").await;
    ship(&engine(&db.pool), "order").await.unwrap_err();
    let log = &db.server.log().unwrap()[before..];
    assert_eq!(log.matches("ERROR:  permission denied").count(), 1, "{log}");
    assert!(log.contains("\"idem_records\" does not exist"), "{log}");
    assert!(!log.contains("statement: BEGIN") && !log.contains("statement: ROLLBACK"), "{log}");
}

#[tokio::test]
async fn the_first_request_on_schema_1_survives_a_serialization_failure() {
    let Some(db) = Db::start(&["default_transaction_isolation=serializable"]).await else { return };
    db.use_first_schema().await;
    ship(&engine(&db.pool), "order").await.unwrap();
    db.run("CREATE TABLE saved AS TABLE idem_records; DELETE FROM idem_records").await;
    let mut rival = db.pool.begin().await.unwrap();
    rival.execute("INSERT INTO idem_records TABLE saved").await.unwrap();
    let commit = async {
        let waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted";
        eventually("the claim waits for its rival", async || db.number(waiting).await > 0).await;
        rival.commit().await.unwrap();
    };
    let engine = engine(&db.pool);
    let (shipped, ()) = tokio::join!(ship(&engine, "order"), commit);
    assert!(shipped.unwrap().is_replayed());
}

#[tokio::test]
async fn a_key_outside_the_database_encoding_is_not_retryable() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE DATABASE postgres_latin ENCODING LATIN1 TEMPLATE template0").await;
    let pool = pool(&format!("{}_latin", db.server.url()));
    pool.execute(SCHEMA).await.unwrap();
    let engine = engine(&pool);
    let mut tx = pool.begin().await.unwrap();
    ship(&engine, "é").await.unwrap();
    assert!(ship_in(&engine, &mut tx, "é").await.unwrap().is_replayed());
    assert_config(&ship(&engine, "€").await.unwrap_err(), "UTF8");
    assert_config(&ship_in(&engine, &mut tx, "€").await.unwrap_err(), "UTF8");
}

#[tokio::test]
async fn the_server_decides_whether_a_transaction_is_open() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::in_memory();
    let mut connection = db.pool.acquire().await.unwrap();
    connection.execute("BEGIN").await.unwrap();
    ship_in(&engine, &mut connection, "first").await.unwrap();
    connection.execute("COMMIT").await.unwrap();

    let mut tx = db.pool.begin().await.unwrap();
    tx.execute("COMMIT").await.unwrap();
    assert_config(&ship_in(&engine, &mut tx, "second").await.unwrap_err(), "begin()");
    assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 1);
}

#[tokio::test]
async fn ready_checks_the_server_the_schema_and_the_grants() {
    let Some(db) = Db::start(&[]).await else { return };
    engine(&db.pool).ready().await.unwrap();
    assert_eq!(db.number("SELECT count(*) FROM idem_records").await, 0);
    db.run("CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE ON idem_records TO app").await;
    let down = Proxy::start(db.server.port()).unwrap();
    down.refuse(true);
    let server = db.server.url();
    for (url, expected) in [
        (url(down.port()), "cannot connect"),
        (format!("{server}?options[search_path]=other"), "schema.sql"),
        (format!("{server}?options[default_transaction_read_only]=on"), "read-only"),
        (server.replace("postgres@", "app@"), "grant"),
    ] {
        let error = engine(&pool(&url)).ready().await.expect_err(expected);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn ready_names_a_server_that_does_not_reply() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let error = engine(&pool(&url(address.port()))).ready().await.unwrap_err();
    let message = format!("{error:?}");
    assert!(message.contains(&address.to_string()) && message.contains("firewall"), "{message}");
}

#[tokio::test]
async fn a_serialization_failure_exposes_its_sqlstate_but_no_key() {
    let Some(db) = Db::start(&["default_transaction_isolation=serializable"]).await else { return };
    let engine = engine(&db.pool);
    let mut tx = db.pool.begin().await.unwrap();
    tx.execute("SELECT FROM payments").await.unwrap();
    ship(&engine, "secret").await.unwrap();
    let error = ship_in(&engine, &mut tx, "secret").await.unwrap_err();
    assert_eq!(PostgresError::find(&error).unwrap().sqlstate(), Some("40001"));
    assert!(error.is_retryable() && !format!("{error:?}").contains("secret"));
}

#[tokio::test]
async fn an_engine_without_a_store_rejects_a_function_without_tx() {
    let Some(db) = Db::start(&[]).await else { return };
    let engine = Engine::transactions_only().policy(Policy::new().on_outage(OnOutage::RunUnprotected)).build().unwrap();
    ship_in(&engine, &mut db.pool.begin().await.unwrap(), "order").await.unwrap();
    assert_config(&ship(&engine, "order").await.unwrap_err(), "tx = tx");
}

#[tokio::test]
async fn a_rejected_login_or_a_missing_grant_is_not_an_outage() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE ROLE app LOGIN PASSWORD 'right'; CREATE ROLE guest LOGIN; CREATE ROLE retired").await;
    db.run("REVOKE CONNECT ON DATABASE template1 FROM PUBLIC").await;
    let rules = "host all app 127.0.0.1/32 password\nhost all all 127.0.0.1/32 trust\n";
    std::fs::write(db.server.psql("SHOW hba_file").unwrap(), rules).unwrap();
    db.run("SELECT pg_reload_conf()").await;
    let login = |user, database| pool(&format!("postgres://{user}@127.0.0.1:{}/{database}", db.server.port()));
    eventually("a password is required", async || login("app:secret", "postgres").acquire().await.is_err()).await;
    for (user, database, advice) in [
        ("app:secret", "postgres", "password"),
        ("app", "postgres", "password"),
        ("retired", "postgres", "role"),
        ("guest", "missing", "database name"),
        ("guest", "template1", "CONNECT"),
    ] {
        assert_denied(&login(user, database), advice).await;
    }
    assert_config(&lenient_call(&login("guest", "postgres")).await, "grant");
}

#[tokio::test]
async fn a_login_that_pgbouncer_rejects_is_not_an_outage() {
    let Some(db) = Db::start(&[]).await else { return };
    let Some(bouncer) = test_support::postgres::PgBouncer::start_or_skip(&db.server) else { return };
    let options: sqlx::postgres::PgConnectOptions = url(bouncer.port()).parse().unwrap();
    assert_denied(&sqlx::PgPool::connect_lazy_with(options.database("missing")), "pgbouncer").await;
}

/// Neither shows how durable the actual table is.
#[tokio::test]
async fn preflight_does_not_grade_a_standby_or_a_view() {
    let Some(db) = Db::start(&[]).await else { return };
    engine(&db.pool).preflight().await.unwrap();
    let replica = db.server.replica().unwrap();
    engine(&pool(&replica.url())).preflight().await.expect_err("a standby");
    db.run("ALTER TABLE idem_records RENAME TO hidden; CREATE VIEW idem_records AS TABLE hidden").await;
    engine(&db.pool).preflight().await.expect_err("a view");
}

#[tokio::test]
async fn a_refused_connection_names_postgres_and_the_address() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    let port = server.port();
    drop(server);
    let engine = engine(&pool(&format!("postgres://app:hunter2@127.0.0.1:{port}/shop")));
    let failed = engine.operation("pay").key("k").run(async |_| Ok::<_, Error>(())).await.unwrap_err();
    assert!(failed.to_string().ends_with(&format!("(Postgres at 127.0.0.1:{port})")), "{failed}");
    let error = engine.ready().await.unwrap_err();
    // This is how `main` prints it.
    let printed = format!("{:?}", Box::<dyn std::error::Error>::from(error));
    assert!(printed.starts_with(&format!("cannot connect to Postgres at 127.0.0.1:{port}: ")), "{printed}");
    assert!(printed.contains("refused") && !printed.contains("hunter2") && !printed.contains("app"), "{printed}");
}

#[tokio::test]
async fn an_error_names_the_hostaddr_that_overrides_the_host() {
    let port = test_support::free_port().unwrap();
    let engine = engine(&pool(&format!("postgres://app@localhost:{port}/shop?hostaddr=127.0.0.1")));
    let error = engine.ready().await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot connect to Postgres at 127.0.0.1:{port}: ")), "{error}");
}

#[tokio::test]
async fn a_deferred_constraint_counts_like_an_error_of_the_body() {
    let Some(db) = Db::start(&[]).await else { return };
    db.run("CREATE TABLE seats (number int UNIQUE INITIALLY DEFERRED)").await;
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let call = Engine::in_memory().operation("seats.book").key("1");
    let booking = call.run_on(&db.pool, async |tx, _| {
        sqlx::query("INSERT INTO seats VALUES (1), (1)").execute(tx).await.unwrap();
        Ok::<_, Error>(())
    });
    assert_eq!(booking.await.unwrap_err().kind(), ErrorKind::Constraint);
    let text = recorder.handle().render();
    assert!(text.contains(r#"idem_calls_total{operation="seats.book",outcome="failed"} 1"#), "{text}");
}
