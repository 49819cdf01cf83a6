//! The outbox on a real Postgres, relayed to Redis Streams.

mod migrations;
mod order;
mod pool;
mod refusals;
mod rows;
mod schema;
mod shutdown;
mod snapshots;

use std::cell::Cell;
use std::future::pending;

use idem::Engine;
use idem_queue::outbox::{Relay, SCHEMA, enqueue};
use idem_queue::{Message, Publisher, QueueError, RedisStreamsPublisher};
use sqlx::{AssertSqlSafe, PgPool};
use test_support::Postgres;

use crate::redis_streams::{Streams, connect};
use crate::suite::{Broker, consumer, numbers, peek};
use crate::until;
use crate::worker::Worker;

struct Outbox {
    pool: PgPool,
    postgres: Postgres,
    broker: Streams,
}

impl Outbox {
    async fn start() -> Option<Self> {
        let postgres = Postgres::start_or_skip(&[])?;
        let pool = PgPool::connect(&postgres.url()).await.unwrap();
        sqlx::raw_sql(AssertSqlSafe(SCHEMA.repeat(2))).execute(&pool).await.unwrap();
        Some(Self { pool, postgres, broker: Streams::start().await })
    }

    async fn commit(&self, messages: &[Message]) {
        let mut tx = self.pool.begin().await.unwrap();
        for message in messages {
            enqueue(&mut tx, "q", message).await.unwrap();
        }
        tx.commit().await.unwrap();
    }

    async fn rows(&self) -> i64 {
        self.number("SELECT count(*) FROM idem_outbox").await
    }

    async fn number(&self, query: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(query)).fetch_one(&self.pool).await.unwrap()
    }

    async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Relays to `publish` until at most `left` rows remain.
    async fn relay_to(&self, left: i64, publish: impl Fn(&[Message]) -> bool + Send + Sync) {
        let relay = Relay::new(self.pool.clone(), Scripted(publish));
        relay.run(until(async || self.rows().await <= left)).await.unwrap();
    }

    fn relay(&self) -> Relay<impl Publisher + use<>> {
        Relay::new(self.pool.clone(), RedisStreamsPublisher::new(self.broker.connection.clone()))
    }

    async fn drain(&self) {
        self.relay().run(until(async || self.rows().await == 0)).await.unwrap();
    }
}

/// Confirms a batch if the function returns `true`.
struct Scripted<F>(F);

impl<F: Fn(&[Message]) -> bool + Send + Sync> Publisher for Scripted<F> {
    async fn publish(&self, _: &str, messages: &[Message]) -> Result<(), QueueError> {
        tokio::task::yield_now().await;
        if self.0(messages) { Ok(()) } else { Err(QueueError::client("rejected")) }
    }
}

/// Publishes, but never reports it.
struct Stalling<P>(P);

impl<P: Publisher> Publisher for Stalling<P> {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        self.0.publish(destination, messages).await?;
        pending().await
    }
}

/// Fails every batch that contains a message without a payload.
struct Rejecting<P>(P);

impl<P: Publisher> Publisher for Rejecting<P> {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        if messages.iter().any(|message| message.payload.is_empty()) {
            return Err(QueueError::client("empty payload"));
        }
        self.0.publish(destination, messages).await
    }
}

#[tokio::test]
async fn a_killed_relay_loses_no_row_and_its_duplicates_are_suppressed() {
    if let Some([database, redis]) = Worker::arguments() {
        let publisher = Stalling(RedisStreamsPublisher::new(connect(&redis).await));
        return Relay::new(PgPool::connect(&database).await.unwrap(), publisher).run(pending::<()>()).await.unwrap();
    }
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&vec![Message::new("identical"); 250]).await;
    let published = async || outbox.broker.query::<u32>("XLEN q").await;
    let relay = Worker::spawn(&[&outbox.postgres.url(), &outbox.broker.server.url()]);
    until(async || published().await >= 100).await;
    drop(relay);
    outbox.drain().await;
    assert_eq!(published().await, 350);

    let engine = Engine::in_memory();
    let deliveries = Cell::new(0);
    let effects = Cell::new(0);
    let handler = |message: Message| {
        deliveries.update(|count| count + 1);
        engine.operation("ship").key_only(&message.id).run(async |_| {
            effects.update(|count| count + 1);
            Ok(())
        })
    };
    consumer(outbox.broker.source().await).run(handler, until(async || deliveries.get() >= 350)).await.unwrap();
    assert_eq!(effects.get(), 250);
}

#[tokio::test]
async fn only_committed_rows_are_published_even_if_they_commit_out_of_order() {
    let Some(outbox) = Outbox::start().await else { return };
    let messages = numbers(3);
    let mut late = outbox.pool.begin().await.unwrap();
    let mut aborted = outbox.pool.begin().await.unwrap();
    assert!(enqueue(&mut late, "", &messages[0]).await.unwrap_err().to_string().contains("1 to 255 bytes"));
    assert_eq!(enqueue(&mut late, "q", &messages[0]).await.unwrap(), "id-0");
    enqueue(&mut aborted, "q", &messages[2]).await.unwrap();
    outbox.commit(&messages[1..2]).await;
    let relay = tokio::spawn(outbox.relay().run(pending::<()>()));
    until(async || outbox.rows().await == 0).await;
    aborted.rollback().await.unwrap();
    late.commit().await.unwrap();
    assert_eq!(peek(outbox.broker.source().await, 2).await, messages[..2]);

    sqlx::raw_sql("DROP TABLE idem_outbox").execute(&outbox.pool).await.unwrap();
    assert!(relay.await.unwrap().unwrap_err().to_string().contains("idem_outbox"));
}

#[tokio::test]
async fn a_bad_row_is_kept_and_does_not_block_the_rest() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&[vec![Message::new("")], numbers(20)].concat()).await;
    let publisher = Rejecting(RedisStreamsPublisher::new(outbox.broker.connection.clone()));
    Relay::new(outbox.pool.clone(), publisher).run(until(async || outbox.rows().await == 1)).await.unwrap();
    let error: String = sqlx::query_scalar("SELECT last_error FROM idem_outbox").fetch_one(&outbox.pool).await.unwrap();
    assert!(error.contains("empty payload"));
    outbox.drain().await;
    assert_eq!(outbox.broker.query::<u32>("XLEN q").await, 21);
}

#[tokio::test]
async fn concurrent_relays_publish_rows_from_plain_sql_once_and_in_order() {
    let Some(outbox) = Outbox::start().await else { return };
    let insert =
        "INSERT INTO idem_outbox (destination, payload) SELECT 'q', n::text::bytea FROM generate_series(0, 999) n";
    sqlx::raw_sql(insert).execute(&outbox.pool).await.unwrap();
    tokio::join!(outbox.drain(), outbox.drain(), outbox.drain());
    let entries: Vec<(String, Vec<String>)> = outbox.broker.query("XRANGE q - +").await;
    assert!(entries.iter().map(|(_, fields)| fields[1].parse::<u32>().unwrap()).eq(0..1000));
}

#[tokio::test]
async fn a_backlog_of_failing_rows_does_not_starve_later_rows() {
    let Some(outbox) = Outbox::start().await else { return };
    // In a long backlog, the first rows are due again before the relay reaches the last. The trigger simulates that.
    let backlog = "
        INSERT INTO idem_outbox (destination, payload) SELECT 'broken', '' FROM generate_series(1, 150);
        CREATE FUNCTION due() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.retry_at = now(); RETURN NEW; END';
        CREATE TRIGGER due BEFORE UPDATE ON idem_outbox FOR EACH ROW EXECUTE FUNCTION due();
        INSERT INTO idem_outbox (destination, payload, failures, retry_at) VALUES ('q', 'failed once', 1, now())";
    sqlx::raw_sql(backlog).execute(&outbox.pool).await.unwrap();
    outbox.broker.query::<()>("SET broken wrong-type").await;
    outbox.commit(&numbers(1)).await;
    outbox.relay().run(until(async || outbox.broker.query::<u32>("XLEN q").await >= 2)).await.unwrap();
    assert_eq!(outbox.rows().await, 150);
}

#[tokio::test]
async fn a_relay_leaves_no_prepared_statement_behind() {
    let Some(outbox) = Outbox::start().await else { return };
    outbox.commit(&numbers(3)).await;
    let pool = sqlx::postgres::PgPoolOptions::new().max_connections(1).connect(&outbox.postgres.url()).await.unwrap();
    let relay = Relay::new(pool.clone(), Scripted(|_: &[Message]| true));
    relay.run(until(async || outbox.rows().await == 0)).await.unwrap();
    let statements = sqlx::raw_sql("SELECT name FROM pg_prepared_statements").fetch_all(&pool).await.unwrap();
    assert_eq!(statements.len(), 0);
}
