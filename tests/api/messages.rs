//! Errors and warnings name the fix.
#![cfg(feature = "macros")]

use std::time::Duration;

use futures_util::future::join_all;
use idem::{Codec, Engine, Error, MemoryStore, idempotent, with_engine};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::log::Log;

#[idempotent(key = id)]
async fn r#match(id: u8) -> Result<u8, Error> {
    Ok(id)
}

#[tokio::test]
async fn without_an_engine_the_error_names_the_macro_for_tests() {
    assert!(Engine::try_current().is_none());
    assert!(r#match(1).await.unwrap_err().to_string().contains("`idem::test_engine!()`"));
}

#[tokio::test]
async fn a_mismatch_after_a_failure_mentions_reject() {
    let engine = Engine::in_memory();
    let pay = async |card: &str| -> anyhow::Result<()> {
        engine.operation("pay").key("a").fingerprint(card).run(async |_| anyhow::bail!("declined")).await
    };
    pay("expired").await.unwrap_err();
    assert!(pay("visa").await.unwrap_err().to_string().contains("`reject`"));
}

#[tokio::test]
async fn an_undecodable_result_names_the_missing_field_but_no_value() {
    #[derive(Serialize, Deserialize)]
    struct Old {
        id: String,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct New {
        id: String,
        currency: String,
    }

    for codec in [
        Codec::Json,
        #[cfg(feature = "messagepack")]
        Codec::MessagePack,
    ] {
        let engine = Engine::builder(MemoryStore::new()).codec(codec).build().unwrap();
        let call = || engine.operation("pay").key("a");
        call().run(async |_| Ok::<_, Error>(Old { id: "missing field `secret`".into() })).await.unwrap();
        let error = call().run(async |_| -> Result<New, Error> { panic!("the body ran") }).await.unwrap_err();
        assert!(error.to_string().contains("; it lacks the field `currency`; "), "{error}");
        assert!(error.to_string().ends_with("use `#[serde(default)]` only for a new field"), "{error}");
        assert!(!format!("{error:?}").contains("secret"));
    }
}

#[tokio::test]
async fn the_advice_for_a_renamed_field_keeps_the_results_of_every_build() {
    #[derive(Debug, Serialize, Deserialize)]
    struct Old {
        cents: u32,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Renamed {
        amount: u32,
    }
    #[derive(Debug, Serialize, Deserialize)]
    struct Advised {
        #[serde(rename = "cents", alias = "amount")]
        amount: u32,
    }

    async fn pay<T: idem::call::Keepable>(engine: &Engine, order: &str, result: T) -> Result<T, Error> {
        engine.operation("pay").key(order).run(async |_| Ok(result)).await
    }

    let engine = Engine::in_memory();
    pay(&engine, "old", Old { cents: 4200 }).await.unwrap();
    pay(&engine, "renamed", Renamed { amount: 4200 }).await.unwrap();
    let error = pay(&engine, "old", Renamed { amount: 0 }).await.unwrap_err().to_string();
    assert!(error.contains(r#"was renamed, add `#[serde(rename = "OLD_NAME", alias = "amount")]`"#), "{error}");

    pay(&engine, "advised", Advised { amount: 4200 }).await.unwrap();
    for order in ["old", "renamed", "advised"] {
        assert_eq!(pay(&engine, order, Advised { amount: 0 }).await.unwrap().amount, 4200, "{order}");
    }
    assert_eq!(pay(&engine, "advised", Old { cents: 0 }).await.unwrap().cents, 4200);
}

#[tokio::test(start_paused = true)]
async fn dropped_bodies_are_reported_once_a_minute() {
    const SECOND: Duration = Duration::from_secs(1);
    let (log, _logging) = Log::start();
    let engine = Engine::in_memory();
    let warnings = || log.text().lines().filter(|line| line.contains("WARN") && line.contains("`detach`")).count();
    let call = |item: u8| {
        engine.operation("batch").key(&item).run(async |_| {
            sleep(2 * SECOND).await;
            Ok::<_, Error>(())
        })
    };
    call(0).await.unwrap();
    drop(call(1));
    assert_eq!(warnings(), 0);
    for (items, expected) in [(10..30, 1), (30..50, 2)] {
        timeout(SECOND, join_all(items.map(call))).await.unwrap_err();
        assert_eq!(warnings(), expected, "{}", log.text());
        sleep(60 * SECOND).await;
    }
}

#[cfg(feature = "axum")]
#[tokio::test(start_paused = true)]
async fn a_handler_that_hangs_after_its_client_left_is_reported() {
    use tower::ServiceExt as _;

    let (log, _logging) = Log::start();
    let warnings = || log.text().matches("after its client left").count();
    let handler = async |seconds: String| sleep(Duration::from_secs(seconds.parse().unwrap())).await;
    let layer = idem::http::IdempotencyLayer::shared(&Engine::in_memory()).name("api");
    let app = axum::Router::new().route("/", axum::routing::post(handler).route_layer(layer));
    for (seconds, expected) in [(100, 0), (3600, 1)] {
        for key in 0..4 {
            let request = axum::http::Request::post("/").header("idempotency-key", format!("{seconds}-{key:016}"));
            let sending = app.clone().oneshot(request.body(seconds.to_string()).unwrap());
            timeout(Duration::from_secs(1), sending).await.unwrap_err();
        }
        sleep(Duration::from_secs(130)).await;
        assert_eq!(warnings(), expected);
    }
}

#[tokio::test]
async fn a_nested_function_without_a_name_is_reported_once_and_keeps_its_records() {
    #[idempotent(key = id)]
    async fn send(id: u8) -> Result<u8, Error> {
        Ok(id)
    }

    let (log, _logging) = Log::start();
    let engine = Engine::in_memory();
    for _ in 0..2 {
        with_engine(engine.clone(), async { (r#match(1).await.unwrap(), send(1).await.unwrap()) }).await;
    }
    let log = log.text();
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("set `name`")).collect();
    assert!(matches!(warnings[..], [only] if only.contains("api::messages::send")), "{log}");
    assert_eq!(engine.operation("api::messages::send").key(&1).forget().await, Ok(true));
}

#[idempotent(name = "unread", key = order, engine = engine, skip(engine), detach)]
async fn fails_if_odd(engine: Engine, order: u8) -> Result<(), Option<Error>> {
    sleep(Duration::from_secs(2)).await;
    if order % 2 == 1 { Err(None) } else { Ok(()) }
}

#[tokio::test(start_paused = true)]
async fn detached_calls_that_fail_without_a_caller_are_reported_once_a_minute() {
    let (log, _logging) = Log::start();
    let engine = Engine::in_memory();
    let warnings = || log.text().matches("failed after its caller had left").count();
    fails_if_odd(engine.clone(), 1).await.unwrap_err();
    for (orders, expected) in [([2, 4], 0), ([3, 5], 1), ([7, 9], 2)] {
        let calls = join_all(orders.map(|order| fails_if_odd(engine.clone(), order)));
        timeout(Duration::from_secs(1), calls).await.unwrap_err();
        sleep(Duration::from_mins(1)).await;
        assert_eq!(warnings(), expected, "{}", log.text());
    }
}

#[cfg(feature = "axum")]
#[tokio::test(start_paused = true)]
async fn requests_that_fail_without_a_client_are_reported_once_a_minute() {
    use axum::http::StatusCode;
    use tower::ServiceExt as _;

    let (log, _logging) = Log::start();
    let warnings = || log.text().matches("failed after its client had left").count();
    let handler = async |status: String| {
        sleep(Duration::from_secs(2)).await;
        status.parse::<StatusCode>().unwrap()
    };
    let layer = idem::http::IdempotencyLayer::shared(&Engine::in_memory()).name("api");
    let app = axum::Router::new().route("/", axum::routing::post(handler).route_layer(layer));
    for (status, expected) in [(200, 0), (500, 1), (503, 2)] {
        for key in 0..4 {
            let request = axum::http::Request::post("/").header("idempotency-key", format!("{status}-{key:016}"));
            let sending = app.clone().oneshot(request.body(status.to_string()).unwrap());
            timeout(Duration::from_secs(1), sending).await.unwrap_err();
        }
        sleep(Duration::from_mins(1)).await;
        assert_eq!(warnings(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_that_a_shutdown_refuses_are_reported_once_a_minute() {
    let (log, _logging) = Log::start();
    let engine = Engine::in_memory();
    let warnings = || log.text().lines().filter(|line| line.contains("WARN") && line.contains("shut down")).count();
    engine.shutdown(Duration::ZERO).await;
    for expected in [1, 2] {
        for key in 0..10 {
            engine.operation("late").key(&key).run(async |_| Ok::<_, Error>(())).await.unwrap_err();
        }
        assert_eq!(warnings(), expected);
        sleep(Duration::from_mins(1)).await;
    }
}

/// Makes two calls that fail with `Config`, and returns the one warning that they log.
#[cfg(any(feature = "postgres", all(feature = "sqlite-bundled", unix)))]
async fn config_warning(engine: &Engine, operation: &'static str) -> String {
    let (log, _logging) = Log::start();
    for _ in 0..2 {
        let result = engine.operation(operation).key("secret").run(async |_| Ok::<_, Error>(())).await;
        assert_eq!(result.expect_err("the setup is wrong").kind(), idem::ErrorKind::Config);
    }
    let text = log.text();
    let warnings: Vec<_> = text.lines().filter(|line| line.contains("WARN")).collect();
    assert!(warnings.len() == 1 && !text.contains("secret"), "{text}");
    warnings[0].to_owned()
}

#[tokio::test(start_paused = true)]
async fn an_invalid_policy_logs_its_cause_once_a_minute_for_each_operation() {
    let engine = Engine::in_memory();
    let (log, _logging) = Log::start();
    let warnings = || log.text().lines().filter(|line| line.contains("WARN") && line.contains("lease")).count();
    for (pause, operation, expected) in [(0, "pay", 1), (59, "pay", 1), (0, "ship", 2), (2, "pay", 3)] {
        sleep(Duration::from_secs(pause)).await;
        let call = engine.operation(operation).policy(idem::Policy::new().lease(Duration::ZERO)).key("a");
        call.run(async |_| Ok::<_, Error>(())).await.unwrap_err();
        assert_eq!(warnings(), expected, "{}", log.text());
    }
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_missing_schema_or_grant_on_postgres_logs_its_remedy() {
    let Some(server) = test_support::Postgres::start_or_skip(&[]) else { return };
    server.psql(&format!("CREATE SCHEMA shop; SET search_path = shop; {}", idem::postgres::SCHEMA)).unwrap();
    server.psql("CREATE ROLE app LOGIN; ALTER ROLE app SET search_path = shop").unwrap();
    let pool = sqlx::PgPool::connect_lazy(&server.url().replace("postgres@", "app@")).unwrap();
    let store = idem::postgres::PostgresStore::new(&pool);
    let engine = Engine::builder(store).store_timeout(Duration::from_mins(1)).build().unwrap();

    // Postgres skips a schema that the role may not use, so the table seems to be missing.
    let warning = config_warning(&engine, "pay").await;
    assert_eq!(warning.matches("first check the search_path and the role's USAGE").count(), 1, "{warning}");

    server.psql("GRANT USAGE ON SCHEMA shop TO app").unwrap();
    let warning = config_warning(&engine, "ship").await;
    assert!(warning.contains("grant SELECT, INSERT, UPDATE and DELETE on idem_records"), "{warning}");

    server.psql("GRANT SELECT, INSERT, UPDATE, DELETE ON shop.idem_records TO app").unwrap();
    engine.operation("pay").key("a").run(async |_| Ok::<_, Error>(())).await.unwrap();
}

#[cfg(all(feature = "sqlite-bundled", unix))]
#[tokio::test]
async fn a_deleted_sqlite_file_logs_its_remedy() {
    let dir = tempfile::TempDir::new().unwrap();
    let path = dir.path().join("idem.db");
    let store = idem::SqliteStore::open(&path).unwrap();
    let engine = Engine::builder(store).store_timeout(Duration::from_mins(1)).build().unwrap();
    std::fs::remove_file(&path).unwrap();
    let warning = config_warning(&engine, "pay").await;
    assert!(warning.contains("deleted or replaced"), "{warning}");
}

#[tokio::test]
async fn an_invalid_scope_is_not_reported_as_an_invalid_key() {
    let engine = Engine::in_memory();
    for (scope, message) in [(Some(" "), "pay: the scope is blank"), (None, "pay: the scope is missing")] {
        let call = || engine.operation("pay").scope(&scope).key("order-1");
        let errors = [call().run(async |_| Ok::<(), Error>(())).await.unwrap_err(), call().forget().await.unwrap_err()];
        for error in errors {
            assert_eq!(error.kind(), idem::ErrorKind::InvalidKey);
            assert_eq!(format!("{:#}", anyhow::Error::from(error)), message);
        }
    }
}
