//! The Redis Streams adapter on a real server.

#[cfg(unix)]
mod clones;
mod closed;
mod connected;
mod connector;
mod deliveries;
mod foreign;
mod groups;
pub(crate) mod outages;
mod stale;

use idem_queue::{
    History, Message, Publisher, QueueError, RedisStreams, RedisStreamsPublisher, Redrive, RedriveReport, Source, json,
};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, FromRedisValue, Value};
use test_support::RedisServer;
use tokio::time::{Instant, sleep};

use crate::suite::{Broker, Ledger, consumer, next, numbers, peek, shared_tests};
use crate::{ms, until};

pub(crate) struct Streams {
    pub(crate) server: RedisServer,
    pub(crate) connection: MultiplexedConnection,
}

pub(crate) async fn connect(url: &str) -> MultiplexedConnection {
    let config = AsyncConnectionConfig::new().set_response_timeout(None).set_connection_timeout(None);
    Client::open(url).unwrap().get_multiplexed_async_connection_with_config(&config).await.unwrap()
}

impl Streams {
    pub(crate) async fn query<T: FromRedisValue>(&self, line: &str) -> T {
        redis::Cmd::new()
            .arg(line.split(' ').collect::<Vec<_>>())
            .query_async(&mut self.connection.clone())
            .await
            .unwrap()
    }

    async fn open(&self, stream: &str, visibility: u64) -> RedisStreams<MultiplexedConnection> {
        RedisStreams::new(self.connection.clone(), stream, "g").await.unwrap().visibility_timeout(ms(visibility))
    }

    async fn owners(&self) -> Vec<String> {
        let pending: Vec<(String, String, u64, u64)> = self.query("XPENDING q g - + 1000").await;
        pending.into_iter().map(|entry| entry.1).collect()
    }
}

impl Broker for Streams {
    const SLOW_MILLIS: u64 = 5000;

    async fn start() -> Self {
        let server = RedisServer::start().unwrap();
        Self { connection: connect(&server.url()).await, server }
    }

    async fn source(&self) -> impl Source {
        self.open("q", 3000).await
    }

    async fn dead_letter_source(&self) -> impl Source {
        self.open("q:g:dead", 3000).await
    }

    async fn publish(&self, messages: &[Message]) {
        RedisStreamsPublisher::new(self.connection.clone()).publish("q", messages).await.unwrap();
    }

    async fn reject_dead_letters(&self, reject: bool) {
        self.query::<()>(if reject { "SET q:g:dead wrong-type" } else { "DEL q:g:dead" }).await;
    }

    async fn redrive_with(&self, redrive: Redrive) -> RedriveReport {
        self.open("q", 3000).await.redrive_with(redrive).await.unwrap()
    }

    async fn backlog(&self) -> usize {
        // Under this name, the entries that it reads are taken over after the visibility timeout.
        self.query::<()>("XREADGROUP GROUP g idem-0 STREAMS q >").await;
        // A leaked history counts too.
        let fields: Vec<String> = self.query("HKEYS q:g:retries").await;
        self.owners().await.len().max(fields.iter().filter(|field| *field != "newest").count())
    }
}

shared_tests!(Streams);

#[tokio::test]
async fn a_retry_keeps_its_history_and_a_delay_beyond_the_visibility_timeout() {
    let broker = Streams::start().await;
    broker.publish(&numbers(1)).await;
    let mut first = broker.open("q", 100).await;
    let mut delivery = next(&first).await;
    let started = Instant::now();
    delivery.history = History::parse("2:3:4").unwrap();
    first.retry(&delivery, ms(800)).await.unwrap();
    first.close().await.unwrap();
    assert_eq!(next(&broker.open("q", 100).await).await.history, delivery.history);
    assert!(started.elapsed() >= ms(790));
}

#[tokio::test]
async fn a_stalled_consumer_neither_receives_its_entry_twice_nor_takes_it_back() {
    let broker = Streams::start().await;
    broker.publish(&numbers(1)).await;
    let stalled = broker.open("q", 100).await;
    let stale = next(&stalled).await;
    sleep(ms(200)).await;
    assert!(stalled.receive(1).await.unwrap().is_empty());
    next(&broker.open("q", 100).await).await;
    let owners = broker.owners().await;
    stalled.extend(&stale).await.unwrap();
    stalled.retry(&stale, ms(0)).await.unwrap();
    assert_eq!(broker.owners().await, owners);
}

#[tokio::test]
async fn trimmed_entries_and_departed_consumers_are_cleaned_up() {
    let broker = Streams::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(1)).await;
    let crashed = broker.open("q", 100).await;
    crashed.retry(&next(&crashed).await, ms(200)).await.unwrap();
    broker.query::<()>("XTRIM q MAXLEN 0").await;
    sleep(ms(200)).await;
    let cleaned = until(async || broker.owners().await.is_empty());
    consumer(broker.open("q", 100).await).run(json(|n| ledger.book(n)), cleaned).await.unwrap();
    assert_eq!(broker.query::<Vec<Value>>("XINFO CONSUMERS q g").await, []);
    ledger.assert_booked_once(0, &broker).await;
}

#[tokio::test]
async fn entries_of_other_producers_are_read_over_resp3() {
    let broker = Streams::start().await;
    broker.query::<()>("XADD q * order 7").await;
    let ours = numbers(1).remove(0).with_header("payload", "a header");
    broker.publish(std::slice::from_ref(&ours)).await;
    let connection = connect(&format!("{}?protocol=resp3", broker.server.url())).await;
    let messages = peek(RedisStreams::new(connection, "q", "g").await.unwrap(), 2).await;
    assert_eq!(messages, [Message::new("").with_header("order", "7"), ours]);
}

#[tokio::test]
async fn request_timeouts_lose_no_entry() {
    let broker = Streams::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(10)).await;
    let mut connection = broker.connection.clone();
    connection.set_response_timeout(ms(200));
    let source = RedisStreams::new(connection, "q", "g").await.unwrap().visibility_timeout(ms(300));
    assert!(source.receive(1).await.unwrap().is_empty(), "the next request is a read");
    broker.query::<()>("CLIENT PAUSE 700").await;
    consumer(source).run(json(|n| ledger.book(n)), ledger.handled(10)).await.unwrap();
    ledger.assert_booked_once(10, &broker).await;
}

#[tokio::test]
async fn a_deleted_stream_or_a_bad_setting_is_an_error() {
    let broker = Streams::start().await;
    let ledger = Ledger::new();
    let run = |source| consumer(source).run(json(|n| ledger.book(n)), sleep(ms(60_000)));
    assert!(matches!(run(broker.open("q", 0).await).await, Err(QueueError::Config(_))));
    let source = broker.open("q", 100).await;
    broker.query::<()>("DEL q").await;
    assert!(run(source).await.unwrap_err().to_string().contains("NOGROUP"));
    broker.query::<()>("SET q text").await;
    assert!(RedisStreams::new(broker.connection, "q", "g").await.unwrap_err().to_string().contains("WRONGTYPE"));
}

#[tokio::test]
async fn a_consumer_starts_and_retries_while_redis_is_out_of_memory() {
    let broker = Streams::start().await;
    let ledger = Ledger::new();
    broker.publish(&numbers(10)).await;
    broker.open("q", 3000).await;
    broker.query::<()>("CONFIG SET maxmemory 1").await;
    let source = broker.open("q", 3000).await;
    source.retry(&next(&source).await, ms(0)).await.unwrap();
    consumer(source).run(json(|n| ledger.book(n)), ledger.handled(10)).await.unwrap();
    ledger.assert_booked_once(10, &broker).await;
}
