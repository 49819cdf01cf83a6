//! Connections that are closed while no request is using them.

use futures_util::future::try_join_all;
use idem_queue::{Message, Publisher, RedisStreams, RedisStreamsPublisher, Source, redis_connector};
use redis::Client;
use test_support::{Direction, Proxy, RedisServer};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::Streams;
use super::outages::connector;
use crate::suite::{Broker, consumer, next, numbers};
use crate::{ms, until};

#[tokio::test]
async fn a_connection_that_drops_during_a_shutdown_loses_no_ack() {
    let broker = Streams::start().await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    broker.publish(&numbers(1)).await;
    let source = RedisStreams::connect(connector(&proxy.url()), "q", "g").await.unwrap();
    let has_started = Notify::new();
    let handler = |_: Message| async {
        has_started.notify_one();
        // The consumer's last `receive` ends meanwhile.
        sleep(ms(500)).await;
        proxy.cut();
        Ok(())
    };
    consumer(source).run(handler, has_started.notified()).await.unwrap();
    assert_eq!(broker.backlog().await, 0);
}

#[tokio::test]
async fn closing_sends_its_settlements_once_a_short_outage_has_ended() {
    let broker = Streams::start().await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    broker.publish(&numbers(1)).await;
    let mut source = RedisStreams::connect(connector(&proxy.url()), "q", "g").await.unwrap();
    source.ack(&next(&source).await).await.unwrap();
    proxy.refuse(true);
    proxy.cut();
    let outage = async {
        // This outlasts a request's wait for a connection.
        sleep(ms(1500)).await;
        proxy.refuse(false);
    };
    tokio::join!(source.close(), outage).0.unwrap();
    assert_eq!(broker.backlog().await, 0);
}

#[tokio::test]
async fn a_connection_that_redis_closed_after_a_stalled_handshake_fails_no_publish() {
    let server = RedisServer::builder().option("timeout", "1").start().unwrap();
    let has_closed_the_others =
        async || server.command(&["CLIENT", "LIST"]).unwrap().text().unwrap().lines().count() == 1;
    let plain = RedisStreamsPublisher::connect(connector(&server.url())).await.unwrap();
    let hedged = RedisStreamsPublisher::connect(redis_connector(Client::open(server.url()).unwrap())).await.unwrap();
    for (publisher, stream) in [(plain, "plain"), (hedged, "hedged")] {
        until(has_closed_the_others).await;
        // The next publish notices that its connection is closed, and starts to replace it.
        sleep(ms(1100)).await;
        server.freeze().unwrap();
        timeout(ms(500), publisher.publish(stream, &numbers(1))).await.unwrap_err();
        server.thaw().unwrap();
        until(has_closed_the_others).await;

        try_join_all(numbers(3).chunks(1).map(|message| publisher.publish(stream, message))).await.unwrap();
        assert_eq!(server.command(&["XLEN", stream]).unwrap().int(), Some(3));
    }
}

#[tokio::test]
async fn a_handshake_that_outlasts_every_caller_still_yields_its_connection() {
    let broker = Streams::start().await;
    let proxy = Proxy::start(broker.server.port()).unwrap();
    let publisher = RedisStreamsPublisher::connect(connector(&proxy.url())).await.unwrap();
    proxy.cut();
    sleep(ms(1100)).await;
    proxy.delay(Direction::ToClient, ms(400));
    until(async || {
        let _ = timeout(ms(100), publisher.publish("q", &numbers(1))).await;
        broker.query::<u32>("XLEN q").await > 0
    })
    .await;
}
