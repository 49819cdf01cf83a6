//! A worker that consumes payments from a Redis stream and books each one in a Postgres transaction.

use std::env;
use std::time::Duration;

use idem::queue::{Consumer, RedisStreams, json};
use idem::{Engine, Outcome, idempotent};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, AsyncTypedCommands, Client, RedisResult};
use sqlx::{PgConnection, PgPool};
use tokio::io::AsyncReadExt;

use crate::charge::{Order, Receipt};
use crate::error::Error;
use crate::wire::{Answer, Report, send_report};
use crate::worker::{self, success_response};

/// The environment variable that holds the Postgres URL.
pub(crate) const URL_VARIABLE: &str = "DATABASE_URL";
pub(crate) const STREAM: &str = "payments";
pub(crate) const GROUP: &str = "bookings";
// The report's counters are in Redis so that they survive a killed worker.
pub(crate) const DELIVERIES: &str = "deliveries";
pub(crate) const SUPPRESSED: &str = "suppressed";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Book without idem, for comparison
    #[arg(long)]
    bare: bool,
}

#[derive(Debug, thiserror::Error)]
enum BookError {
    #[error(transparent)]
    Sql(#[from] sqlx::Error),
    #[error(transparent)]
    Redis(#[from] redis::RedisError),
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

/// The booking and its receipt are committed together, or neither is.
#[idempotent(name = "payments.book", key = order.id, tx = tx)]
async fn book(tx: &mut PgConnection, order: &Order) -> Result<Outcome<Receipt>, BookError> {
    Ok(insert(tx, order).await?.into())
}

async fn insert(tx: &mut PgConnection, order: &Order) -> Result<Receipt, sqlx::Error> {
    let cents = i64::try_from(order.amount_cents).unwrap_or(i64::MAX);
    let insert = sqlx::query("INSERT INTO bookings (order_id, cents) VALUES ($1, $2)");
    insert.bind(&order.id).bind(cents).execute(tx).await?;
    Ok(Receipt { order: order.id.clone(), amount_cents: order.amount_cents, charged_by: std::process::id() })
}

/// Consumes until standard input is closed.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(args: &Args) -> Result<(), Error> {
    idem::install(Engine::in_memory()).map_err(Error::setup)?;
    let pool = PgPool::connect(&env::var(URL_VARIABLE).map_err(Error::setup)?).await?;
    let redis = connect(&env::var(worker::URL_VARIABLE).map_err(Error::setup)?).await?;
    let source = RedisStreams::new(redis.clone(), STREAM, GROUP).await?.visibility_timeout(Duration::from_secs(1));
    send_report(&Report::Ready);
    let handler = json(|order| handle(&pool, redis.clone(), order, args.bare));
    Consumer::new(source).concurrency(2).run(handler, tokio::io::stdin().read_u8()).await?;
    send_report(&Report::Metrics(String::new()));
    Ok(())
}

async fn handle(pool: &PgPool, mut redis: MultiplexedConnection, order: Order, is_bare: bool) -> Result<(), BookError> {
    redis.incr(DELIVERIES, 1).await?;
    let mut tx = pool.begin().await?;
    let receipt = if is_bare { insert(&mut tx, &order).await?.into() } else { book(&mut tx, &order).await? };
    tx.commit().await?;
    if matches!(success_response(receipt), Answer::Replayed { .. }) {
        redis.incr(SUPPRESSED, 1).await?;
    }
    Ok(())
}

/// Connects with timeouts that tolerate a busy machine.
pub(crate) async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    let limit = Some(Duration::from_secs(30));
    let config = AsyncConnectionConfig::new().set_connection_timeout(limit).set_response_timeout(limit);
    Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await
}
