//! Sources and publishers that replace their connection.

use std::time::Duration;

use futures_util::future::BoxFuture;
use idem_queue::{History, Message, Publisher, RedisStreams, RedisStreamsPublisher, Source, json};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisResult};
use test_support::{Proxy, RedisServer};
use tokio::time::{pause, resume, sleep};

use super::{Streams, next};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{ms, until};

pub(crate) fn connector(url: &str) -> impl Fn() -> BoxFuture<'static, RedisResult<MultiplexedConnection>> + use<> {
    let client = Client::open(url).unwrap();
    move || {
        let client = client.clone();
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        Box::pin(async move { client.get_multiplexed_async_connection_with_config(&config).await })
    }
}

async fn open(url: &str) -> impl Source + use<> {
    RedisStreams::connect(connector(url), "q", "g").await.unwrap().visibility_timeout(ms(3000))
}

/// Checks that messages flow before and after `fault`, which may use the publisher.
async fn outlast(url: &str, fault: impl AsyncFnOnce(&RedisStreamsPublisher<MultiplexedConnection>)) {
    let ledger = Ledger::new();
    let messages = numbers(4);
    let publisher = RedisStreamsPublisher::connect(connector(url)).await.unwrap();
    let publish = async |batch: &[Message]| until(async || publisher.publish("q", batch).await.is_ok()).await;
    let scenario = async {
        publish(&messages[..2]).await;
        ledger.handled(2).await;
        fault(&publisher).await;
        assert!(!publisher.is_closed());
        publish(&messages[2..]).await;
        ledger.handled(4).await;
    };
    Box::pin(consumer(open(url).await).run(json(|n| ledger.book(n)), scenario)).await.unwrap();
}

#[tokio::test]
async fn a_long_outage_that_loses_the_group_is_outlasted() {
    let server = RedisServer::start().unwrap();
    outlast(&server.url(), async |publisher| {
        server.kill().unwrap();
        publisher.publish("q", &numbers(2)).await.unwrap_err();
        pause();
        sleep(ms(120_000)).await;
        resume();
        server.restart().unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_demoted_or_silent_primary_is_replaced() {
    for is_silent in [false, true] {
        let old = RedisServer::start().unwrap();
        let new = RedisServer::start().unwrap();
        let proxy = Proxy::start(old.port()).unwrap();
        outlast(&proxy.url(), async |_| {
            if is_silent {
                old.freeze().unwrap();
            } else {
                old.accepts(&["REPLICAOF", "127.0.0.1", &new.port().to_string()]).unwrap();
                until(async || proxy.connections().accepted > 5).await;
            }
            proxy.retarget(new.port());
        })
        .await;
    }
}

#[tokio::test]
async fn a_consumer_starts_and_stops_while_redis_is_down() {
    let server = RedisServer::start().unwrap();
    server.kill().unwrap();
    let ledger = Ledger::new();
    consumer(open(&server.url()).await).run(json(|n| ledger.book(n)), sleep(ms(50))).await.unwrap();
    let source = open(&server.url()).await;
    server.restart().unwrap();
    server.accepts(&["XADD", "q", "*", "payload", "1"]).unwrap();
    assert_eq!(next(&source).await.message.payload, "1");
}

#[tokio::test]
async fn settlements_during_an_outage_are_sent_afterwards() {
    let broker = Streams::start().await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    broker.publish(&numbers(2)).await;
    let source = open(&proxy.url()).await;
    let acked = next(&source).await;
    let mut retried = next(&source).await;
    proxy.refuse(true);
    proxy.cut();
    source.ack(&acked).await.unwrap();
    assert!(source.receive(1).await.unwrap().is_empty());
    retried.history = History::parse("2:3:4").unwrap();
    source.retry(&retried, ms(0)).await.unwrap();
    drop((acked, retried));
    proxy.refuse(false);
    assert_eq!(Some(next(&source).await.history), History::parse("2:3:4"));
    assert_eq!(broker.owners().await.len(), 1);
}

#[tokio::test]
async fn a_delivery_that_redis_forgot_is_not_reported_as_the_first() {
    forget_a_delivery(ms(0)).await;
}

#[tokio::test]
async fn a_source_notices_a_restart_that_happened_while_it_sent_nothing() {
    forget_a_delivery(ms(1500)).await;
}

async fn forget_a_delivery(quiet: Duration) {
    let broker = Streams::start().await;
    broker.query::<()>("XADD q 1-0 payload 0").await;
    let source = open(&broker.server.url()).await;
    next(&source).await;
    // Redis restarts from a snapshot that was taken before the delivery.
    for line in ["XACK q g 1-0", "XGROUP SETID q g 0", "CLIENT KILL TYPE normal"] {
        broker.query::<()>(line).await;
    }
    sleep(quiet).await;
    let again = next(&source).await;
    // Nothing tells it from the rest of the backlog, which must not be taken for redeliveries.
    assert!(!again.is_first && !again.may_be_redelivery);
    broker.publish(&numbers(1)).await;
    assert!(next(&source).await.is_first);
}

#[tokio::test]
async fn configuration_errors_are_not_retried() {
    let broker = Streams::start().await;
    broker.query::<()>("SET q text").await;
    broker.query::<()>("ACL SETUSER limited on >secret ~other +@all").await;
    for (user, expected) in [("", "wrongtype"), ("limited:secret@", "permission"), ("limited:secret2@", "wrongpass")] {
        let url = broker.server.url().replace("//", &format!("//{user}"));
        let start = async {
            let source = RedisStreams::connect(connector(&url), "q", "g").await?;
            consumer(source).run(|_: Message| async { Ok(()) }, sleep(ms(60_000))).await
        };
        let error = Box::pin(start).await.unwrap_err().to_string().to_lowercase();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn requests_start_small_after_a_failure() {
    let server = RedisServer::start().unwrap();
    let proxy = Proxy::start(server.port()).unwrap();
    let source = open(&proxy.url()).await;
    proxy.cut();
    RedisStreamsPublisher::connect(connector(&server.url())).await.unwrap().publish("q", &numbers(6)).await.unwrap();
    let mut batches = Vec::new();
    until(async || {
        batches.extend(Some(source.receive(16).await.unwrap()).filter(|batch| !batch.is_empty()));
        batches.iter().flatten().count() == 6
    })
    .await;
    assert_eq!(batches.iter().map(Vec::len).collect::<Vec<_>>(), [1, 2, 3]);
}
