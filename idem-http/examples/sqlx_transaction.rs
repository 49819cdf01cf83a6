//! axum-sqlx-tx inside the idempotency layer, so that a response is stored only after its transaction has committed.
//!
//! ```text
//! DATABASE_URL=postgres://localhost/shop cargo run -p idem-http --example sqlx_transaction
//! curl -i 127.0.0.1:8080/orders -H 'idempotency-key: order-1' -d book
//! ```
//!
//! The commit and the stored response are still two writes, so a crash between them lets a retry run again. To rule
//! that out, call a function whose `tx` is the pool.

use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use idem::Engine;
use idem::http::IdempotencyLayer;
use idem::postgres::{PostgresStore, SCHEMA};
use sqlx::PgPool;
use tower_http::timeout::TimeoutLayer;

pub(crate) type Tx = axum_sqlx_tx::Tx<sqlx::Postgres>;

pub(crate) const TABLES: &str = "CREATE TABLE IF NOT EXISTS orders (id bigserial PRIMARY KEY, item text NOT NULL)";

pub(crate) async fn create_order(mut tx: Tx, item: String) -> Result<(StatusCode, String), StatusCode> {
    let insert = sqlx::query_scalar("INSERT INTO orders (item) VALUES ($1) RETURNING id").bind(item);
    let id: i64 = insert.fetch_one(&mut tx).await.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR)?;
    Ok((StatusCode::CREATED, id.to_string()))
}

pub(crate) fn idempotency(engine: &Engine) -> IdempotencyLayer {
    // A real service returns the authenticated account.
    IdempotencyLayer::new(engine, |_| Some("acme")).name("orders.create").required()
}

pub(crate) fn app(engine: &Engine, pool: PgPool) -> Router {
    let (state, transaction) = Tx::setup(pool);
    let timeout = |limit| TimeoutLayer::with_status_code(StatusCode::GATEWAY_TIMEOUT, limit);
    // In a `Router`, the layer that is added last is the outermost.
    Router::new()
        .route("/orders", post(create_order))
        .layer(timeout(Duration::from_secs(10))) // ends a hung handler, but never interrupts a commit
        .layer(transaction)
        .layer(idempotency(engine))
        .layer(timeout(Duration::from_secs(15))) // ends a stalled upload
        .with_state(state)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(std::io::stderr).init();
    let pool = PgPool::connect(&std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL")?).await?;
    sqlx::raw_sql(SCHEMA).execute(&pool).await?;
    sqlx::raw_sql(TABLES).execute(&pool).await?;
    let engine = Engine::new(PostgresStore::new(&pool));
    engine.ready().await?;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
    axum::serve(listener, app(&engine, pool)).with_graceful_shutdown(idem::shutdown_signal()?).await?;
    engine.shutdown(Duration::from_secs(20)).await;
    Ok(())
}
