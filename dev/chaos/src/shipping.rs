//! A worker's part in the outbox setup: it enqueues orders, relays them to a stream, and ships them.

use std::future::pending;
use std::time::Duration;

use idem::idempotent;
use idem::queue::outbox::{Relay, enqueue};
use idem::queue::{Consumer, Message, QueueError, RedisStreams, RedisStreamsPublisher, Rules};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisResult};
use sqlx::postgres::PgPoolOptions;
use sqlx::{PgConnection, PgPool};
use test_support::Out;

use super::fault::OUTAGE;
use crate::error::{CallError, Error};

pub(super) const STREAM: &str = "orders";
/// An order's message key is its account, which is the call's key modulo this number.
pub(super) const ACCOUNTS: u32 = 8;
pub(super) const SCHEMA: &str = "
    CREATE TABLE orders (position bigserial, key text NOT NULL);
    CREATE TABLE shipments (key text NOT NULL)";

pub(super) async fn order(tx: &mut PgConnection, key: u32) -> Result<(), sqlx::Error> {
    // The lock makes an account's orders commit in the order of their positions.
    let account = key % ACCOUNTS;
    sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(i64::from(account)).execute(&mut *tx).await?;
    sqlx::query("INSERT INTO orders (key) VALUES ($1)").bind(key.to_string()).execute(&mut *tx).await?;
    enqueue(tx, STREAM, &Message::new(key.to_string()).with_key(account.to_string())).await.map(drop)
}

#[idempotent(name = "chaos.ship", key = id, tx = tx)]
async fn ship(tx: &mut PgConnection, id: &str, key: &str) -> Result<(), CallError> {
    sqlx::query("INSERT INTO shipments VALUES ($1)").bind(key).execute(tx).await?;
    Ok(())
}

async fn handle(pool: PgPool, message: Message) -> Result<(), CallError> {
    let mut tx = pool.begin().await?;
    ship(&mut tx, &message.id.unwrap_or_default(), &String::from_utf8_lossy(&message.payload)).await?;
    Ok(tx.commit().await?)
}

/// Starts the relay and the consumer. No fault should stop either, so the worker exits if one does.
pub(super) fn spawn(postgres: &str, redis: &str) -> Result<(), Error> {
    let pool = PgPoolOptions::new().max_connections(5).connect_lazy(postgres)?;
    let redis = redis.to_owned();
    let connect = move || {
        let url = redis.clone();
        async move { connect(&url).await }
    };
    let outbox = pool.clone();
    let publisher = RedisStreamsPublisher::connect(connect.clone());
    tokio::spawn(exit_after(async move { Relay::new(outbox, publisher.await?).run(pending::<()>()).await }));
    tokio::spawn(exit_after(async move {
        let source = RedisStreams::connect(connect, STREAM, "shipping").await?.visibility_timeout(OUTAGE / 2);
        let rules = Rules::new()
            .backoff(Duration::from_millis(100), OUTAGE)
            .transient(|error| matches!(error, CallError::Sql(_)));
        let handler = move |message: Message| handle(pool.clone(), message);
        Consumer::new(source).concurrency(4).rules(rules).run(handler, pending::<()>()).await
    }));
    Ok(())
}

async fn exit_after(task: impl Future<Output = Result<(), QueueError>>) {
    let result = task.await;
    Out::Stderr.line(format_args!("a relay or consumer stopped: {result:?}"));
    std::process::exit(2);
}

/// Connects with timeouts that tolerate a busy machine.
async fn connect(url: &str) -> RedisResult<MultiplexedConnection> {
    let limit = Some(Duration::from_secs(30));
    let config = AsyncConnectionConfig::new().set_connection_timeout(limit).set_response_timeout(limit);
    Client::open(url)?.get_multiplexed_async_connection_with_config(&config).await
}
