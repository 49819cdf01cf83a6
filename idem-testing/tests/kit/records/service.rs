//! A service with a layer, nested calls and `tx`, and the test that the manual shows.

use std::fs;
use std::sync::LazyLock;

use axum::{Router, body::Body, routing::post};
use http::{Request, StatusCode, Uri};
use idem::http::IdempotencyLayer;
use idem::testing::{Failure, check_records, check_records_adding};
use idem::{Engine, EngineBuilder, Error, Fallback, MemoryStore, idempotent};
use serde::{Deserialize, Serialize};
use sqlx::{Executor as _, PgPool};
use test_support::Postgres;
use tower::ServiceExt as _;

use super::{ADDED, Repository};
use crate::bank::assert_fails;

/// A file that the first release of its format has written. Never change it.
const VERSION_1: &str = include_str!("version-1.jsonl");

#[derive(Debug, Serialize, Deserialize)]
struct Receipt {
    id: String,
    cents: u64,
}

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
enum PayError {
    #[error("declined")]
    Declined,
    #[error(transparent)]
    #[serde(skip)]
    Idem(#[from] Error),
}

struct Payments;

impl Payments {
    #[idempotent(name = "payments.charge", key = order, skip(card), at_most_once, keep = |_| true)]
    async fn charge(&self, order: &str, card: &str, cents: u64) -> Result<Receipt, PayError> {
        if card == "visa" { Ok(Receipt { id: "ch_1".into(), cents }) } else { Err(PayError::Declined) }
    }
}

#[idempotent(name = "ledger.credit", key = order, tx = db)]
async fn credit(db: &PgPool, order: &str) -> anyhow::Result<u64> {
    Ok(db.execute("SELECT").await?.rows_affected())
}

async fn credit_without_tx(engine: &Engine) {
    engine.operation("ledger.credit").key("order-1").run(async |_| Ok::<_, Error>(1)).await.unwrap();
}

#[idempotent(name = "orders.place", key = order, skip(db))]
async fn place(db: &PgPool, order: &str) -> anyhow::Result<()> {
    Payments.charge(order, "visa", 4200).await?;
    credit(db, order).await.map(drop)
}

async fn database(server: &Postgres) -> PgPool {
    server.psql(idem::postgres::SCHEMA).unwrap();
    PgPool::connect(&server.url()).await.unwrap()
}

async fn empty(db: &PgPool) {
    db.execute("TRUNCATE idem_records").await.unwrap();
}

async fn send(router: Router, key: Option<&str>, body: &'static str) -> StatusCode {
    let request = key.into_iter().fold(Request::post("/orders"), |request, key| request.header("idempotency-key", key));
    router.oneshot(request.body(Body::from(body)).unwrap()).await.unwrap().status()
}

const KEY: Option<&str> = Some("6f1d0c52-9b3e-4a77-8c21-d5e4f0a9b813");

#[tokio::test]
async fn the_first_version_of_the_file_is_read_and_written() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    let db = database(&server).await;
    let scenario = async |engine: &Engine| {
        empty(&db).await;
        let db = db.clone();
        let route = post(async move || place(&db, "order-1").await.unwrap());
        let layer = IdempotencyLayer::new(engine, |_| Some("acme")).name("api");
        assert_eq!(send(Router::new().route("/orders", route).layer(layer), KEY, "{}").await, StatusCode::OK);
        Payments.charge("order-2", "expired", 100).await.unwrap_err();
    };
    let repository = Repository::new();
    assert_fails(repository.check(true, scenario).await, ADDED);
    assert_eq!(repository.text(), VERSION_1);
    fs::write(&repository.path, VERSION_1).unwrap();
    repository.check(false, scenario).await.unwrap();
}

#[tokio::test]
async fn gaining_or_losing_tx_fails_unless_before_tx_covers_it() {
    let Some(server) = Postgres::start_or_skip(&["fsync=off"]) else { return };
    let db = database(&server).await;
    let with_tx = async |repository: &Repository, may_add, fallback: Option<Fallback>| {
        empty(&db).await;
        let configure = |builder| fallback.into_iter().fold(builder, EngineBuilder::fallback);
        check_records_adding(may_add, &repository.path, configure, async |_| drop(credit(&db, "order-1").await)).await
    };
    let moved = || Fallback::new().store(MemoryStore::new());
    let before_tx = || Some(Fallback::new().operation("ledger.credit").before_tx());

    let repository = Repository::new();
    assert_fails(repository.check(true, credit_without_tx).await, ADDED);
    for may_add in [true, false] {
        assert_fails(with_tx(&repository, may_add, None).await, r#"operation("ledger.credit").before_tx()"#);
    }
    assert_fails(with_tx(&repository, true, Some(moved())).await, "has gained `tx`");
    assert_fails(
        with_tx(&repository, true, Some(Fallback::new().operation("other").before_tx())).await,
        "has gained `tx`",
    );
    assert_fails(with_tx(&repository, true, before_tx()).await, ADDED);
    with_tx(&repository, false, before_tx()).await.unwrap();
    with_tx(&repository, false, Some(moved().before_tx())).await.unwrap();
    for may_add in [true, false] {
        assert_fails(repository.check(may_add, credit_without_tx).await, "has lost `tx`");
    }

    let not_emptied = repository.check(true, async |_| drop(credit(&db, "order-1").await)).await;
    assert_fails(not_emptied, "`ledger.credit` has found a record from an earlier run");
}

#[tokio::test(start_paused = true)]
async fn changes_to_a_layer_and_its_requests_fail() {
    let repository = Repository::new();
    let check = async |may_add, name: &'static str, tenant: &'static str, key, body| {
        let scenario = async |engine: &Engine| {
            let layer = IdempotencyLayer::new(engine, move |_| Some(tenant)).name(name);
            send(Router::new().route("/orders", post(async || "done")).layer(layer), key, body).await;
        };
        repository.check(may_add, scenario).await
    };
    assert_fails(check(true, "api", "acme", KEY, "{}").await, ADDED);
    check(false, "api", "acme", KEY, "{}").await.unwrap();
    assert_fails(check(true, "orders", "acme", KEY, "{}").await, r#"renamed("api", "orders")"#);
    assert_fails(check(true, "api", "eu/acme", KEY, "{}").await, "the scope has changed");
    assert_fails(check(true, "api", "acme", KEY, "[]").await, "`Mismatch` (422)");
    for key in [None, Some("")] {
        assert_fails(check(true, "api", "acme", key, "{}").await, "`api` was called without a valid key");
    }
}

#[tokio::test(start_paused = true)]
async fn a_former_fingerprint_that_the_layer_accepts_passes() {
    static FULL_URI: LazyLock<Uri> = LazyLock::new(|| Uri::from_static("/v1/orders"));
    let repository = Repository::new();
    let check = async |may_add, has_route| {
        let scenario = async |engine: &Engine| {
            let layer = IdempotencyLayer::shared(engine).name("api");
            let layer = if has_route { layer.route(|_| Some(&*FULL_URI)) } else { layer };
            send(Router::new().route("/orders", post(async || "done")).layer(layer), KEY, "{}").await;
        };
        repository.check(may_add, scenario).await
    };
    assert_fails(check(true, false).await, ADDED);
    assert_fails(check(true, true).await, ADDED);
    check(false, true).await.unwrap();
    assert_fails(check(false, false).await, "`Mismatch`");
}

#[idempotent(name = "invoices.create", key = order)]
async fn create_invoice(order: &str, cents: u64) -> Result<u64, Error> {
    Ok(17)
}

#[tokio::test]
async fn retries_survive_a_deploy() -> Result<(), Failure> {
    let scenario = async |_engine: &Engine| {
        create_invoice("order-1", 4200).await.unwrap();
    };
    check_records("tests/records.jsonl", |builder| builder, scenario).await
}

#[test]
fn the_manual_quotes_its_test() {
    let page = include_str!("../../../../docs/testing.md");
    let listing = page.split("```").find(|block| block.contains("fn retries_survive_a_deploy")).unwrap();
    assert!(include_str!("service.rs").contains(&listing[listing.find("#[tokio::test]").unwrap()..]), "{listing}");
}
