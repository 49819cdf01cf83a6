//! lapin's automatic recovery, a broker that does not reply, and URLs that can never work.

use std::time::Duration;

use idem_queue::{Publisher, QueueError, RabbitMq, RabbitMqPublisher, Redrive, json};
use lapin::{Connection, ConnectionProperties};
use test_support::{Direction, Proxy};
use tokio::time::{pause, resume, timeout};

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::until;

const HOUR: Duration = Duration::from_hours(1);

fn url(proxy: &Proxy) -> String {
    format!("amqp://127.0.0.1:{}/%2f", proxy.port())
}

async fn recovering(url: String) -> lapin::Result<Connection> {
    Connection::connect(&url, ConnectionProperties::default().enable_auto_recover()).await
}

/// Books 50 messages, and resets the connection just before the tenth ack.
///
/// On a single-threaded runtime, lapin writes that ack before it notices the reset.
async fn consume_across_a_reset(source: RabbitMq, proxy: &Proxy) -> Result<(), QueueError> {
    let ledger = &Ledger::new();
    let handler = json(|n| async move {
        let booked = ledger.book(n).await;
        if ledger.calls.get() == 10 {
            proxy.cut();
        }
        booked
    });
    consumer(source).run(handler, ledger.handled(50)).await
}

#[tokio::test]
async fn connect_replaces_a_recovering_connection_that_was_reset_during_an_ack() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    broker.publish(&numbers(50)).await;
    let url = url(&proxy);
    let source = RabbitMq::connect(move || recovering(url.clone()), &broker.queue).await.unwrap();
    consume_across_a_reset(source, &proxy).await.unwrap();
}

#[tokio::test]
async fn a_replaced_connection_is_closed_when_it_recovers() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    // Only the first two connections pass through the proxy.
    let mut urls = [url(&proxy), url(&proxy)].into_iter();
    let next_url = std::sync::Mutex::new(move || urls.next().unwrap_or_else(|| SERVER.url()));
    let source = RabbitMq::connect(move || recovering(next_url.lock().unwrap()()), &broker.queue).await;
    let source = started(source.unwrap()).await;
    broker.publish(&numbers(1)).await;
    let lost = next(&source).await;
    proxy.refuse(true);
    proxy.cut();
    let delivery = next(&source).await;
    assert_eq!(delivery.message.id, lost.message.id);
    drop(source);

    let accepted = proxy.connections().accepted;
    proxy.refuse(false);
    until(async || proxy.connections().accepted >= accepted + 2 && proxy.connections().open == 0).await;
}

#[tokio::test]
async fn requests_fail_if_the_broker_never_replies() {
    let broker = Rabbit::start().await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let silent = Rabbit::connect(&url(&proxy), &broker.queue).await;
    let source = silent.existing().await;
    let publisher = RabbitMqPublisher::connect(dial(&url(&proxy)), "").await.unwrap();
    let messages = numbers(1);
    publisher.publish(&broker.queue, &messages).await.unwrap();
    proxy.black_hole(Direction::ToClient, true);
    pause();
    let requests = async {
        [
            RabbitMq::existing(silent.connection.clone(), &broker.queue).await.map(drop),
            source.count_dead_letters().await.map(drop),
            source.redrive_with(Redrive::new()).await.map(drop),
            publisher.publish(&broker.queue, &messages).await,
        ]
    };
    for result in timeout(HOUR, Box::pin(requests)).await.unwrap() {
        let error = result.unwrap_err();
        assert!(error.to_string().contains("did not reply"), "{error}");
    }
    resume();
    let accepted = proxy.connections().accepted;
    proxy.black_hole(Direction::ToClient, false);
    publisher.publish(&broker.queue, &messages).await.unwrap();
    assert!(proxy.connections().accepted > accepted, "the silent connection is replaced");
}

#[tokio::test(start_paused = true)]
async fn an_invalid_url_fails_without_a_retry() {
    // These fail in the parser, so nothing is dialed.
    for (url, cause) in [
        ("ampq://user:secret@127.0.0.1:1", "amqp://"),
        ("user:secret@127.0.0.1:1", "amqp://"),
        ("127.0.0.1", "amqp://"),
        ("amqp://user:secret@127.0.0.1:99999", "port"),
        ("amqp://user:secret/@127.0.0.1:1", "port"),
        ("amqp://user:secret@[::1:1", "host"),
        ("amqp://user:secret%ff@127.0.0.1:1", "percent"),
        ("amqp://user:secret@127.0.0.1:1/#secret", "percent"),
        ("amqp://user:secret@127.0.0.1:1?heartbeat=1s", "number"),
        ("amqp://user:secret@127.0.0.1:1?auth_mechanism=secret", "auth_mechanism"),
    ] {
        let connect = move || Connection::connect(url, ConnectionProperties::default());
        let both = async {
            [RabbitMq::connect(connect, "q").await.err(), RabbitMqPublisher::connect(connect, "").await.err()]
        };
        for error in timeout(HOUR, Box::pin(both)).await.expect(url) {
            let text = format!("{error:?}");
            assert!(matches!(error, Some(QueueError::Config(_))) && text.contains(cause), "{url}: {text}");
            assert!(!text.contains("secret") && !text.contains("127"), "{text}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_lookup_is_retried() {
    // hickory-dns and the URL parser both report `ErrorKind::Other`.
    let connect = || async { Err(lapin::Error::from(std::io::Error::other("no records found"))) };
    timeout(HOUR, RabbitMqPublisher::connect(connect, "")).await.expect_err("it is still retrying");
}
