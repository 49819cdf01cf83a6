//! Messages that other clients can publish, but lapin cannot.

use idem_queue::{History, Message, Publisher, RabbitMq, RabbitMqPublisher, Reason, Redrive, Source, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers, peek};
use crate::{ms, until};

impl Rabbit {
    /// Publishes `count` messages with this correlation ID.
    pub(crate) async fn publish_with_correlation_id(&self, id: &[u8], count: usize) {
        self.publish_with(id, count, |id| Message::new("0").with_header("idem-amqp-correlation-id", id)).await;
    }

    /// Publishes `count` messages with a placeholder, which is replaced with `id` in transit.
    pub(crate) async fn publish_with(&self, id: &[u8], count: usize, message: impl Fn(String) -> Message) {
        let placeholder = "@".repeat(id.len());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("amqp://{}/%2f", listener.local_addr().unwrap());
        let publishing = async {
            let publisher = RabbitMqPublisher::connect(dial(&url), "").await.unwrap();
            for _ in 0..count {
                publisher.publish(&self.queue, &[message(placeholder.clone())]).await.unwrap();
            }
        };
        tokio::select! {
            () = publishing => {}
            () = forward_replacing(listener, placeholder.as_bytes(), id) => panic!("the connection has closed"),
        }
    }
}

async fn forward_replacing(listener: TcpListener, old: &[u8], new: &[u8]) {
    let (mut from_client, mut to_client) = listener.accept().await.unwrap().0.into_split();
    let (mut from_server, mut to_server) = TcpStream::connect(("127.0.0.1", SERVER.port())).await.unwrap().into_split();
    tokio::spawn(async move { copy(&mut from_server, &mut to_client).await });
    let mut chunk = Vec::with_capacity(1 << 16);
    while from_client.read_buf(&mut chunk).await.unwrap() > 0 {
        if let Some(start) = chunk.windows(old.len()).position(|window| window == old) {
            chunk[start..][..old.len()].copy_from_slice(new);
        }
        to_server.write_all(&chunk).await.unwrap();
        chunk.clear();
    }
}

#[tokio::test]
async fn a_quorum_queue_dead_letters_a_message_that_closes_every_connection() {
    let broker = Rabbit::start().await;
    let ledger = Ledger::new();
    broker.publish_with_correlation_id(b"order-\xff", 1).await;
    let done = async {
        until(async || broker.ready(".dead").await == 1).await;
        broker.publish(&numbers(3)).await;
        ledger.handled(3).await;
    };
    let source = RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap();
    consumer(source).run(json(|n| ledger.book(n)), done).await.unwrap();
    ledger.assert_booked_once(3, &broker).await;
}

const WITH_NUL: &[u8] = b"order-7\0";

#[tokio::test]
async fn a_property_with_a_nul_survives_a_retry_a_dead_letter_and_a_redrive() {
    let broker = Rabbit::start().await;
    let mut source = started(broker.open("").await).await;
    let names = ["content-type", "content-encoding", "correlation-id", "reply-to", "type", "app-id"];
    for name in names.map(|name| format!("idem-amqp-{name}")) {
        broker.publish_with(WITH_NUL, 1, |value| Message::new("0").with_header(&name, value)).await;
        let mut first = next(&source).await;
        first.history = History::parse("1:1:1").unwrap();
        source.retry(&first, ms(1)).await.unwrap();
        let retried = next(&source).await;
        source.dead_letter(&retried, &Reason::unparsable("")).await.unwrap();
        source.ack(&retried).await.unwrap();
        until(async || broker.redrive(1).await == 1).await;
        let redriven = next(&source).await;
        source.ack(&redriven).await.unwrap();
        for delivery in [first, retried, redriven] {
            assert_eq!(delivery.message.header(&name), Some(WITH_NUL), "{name}");
        }
    }
    source.close().await.unwrap();
}

#[tokio::test]
async fn a_message_id_with_a_nul_survives_a_retry_a_dead_letter_and_a_redrive() {
    let broker = Rabbit::start().await;
    let source = started(broker.open("").await).await;
    broker.publish_with(WITH_NUL, 1, |id| Message::new("0").with_id(id)).await;
    let mut first = next(&source).await;
    first.history = History::parse("1:1:1").unwrap();
    source.retry(&first, ms(1)).await.unwrap();
    let retried = next(&source).await;
    assert!(retried.message.header("x-first-death-queue").is_some(), "the retry did not go through a delay queue");
    assert_eq!(retried.message.id.as_deref().map(str::as_bytes), Some(WITH_NUL));
    source.dead_letter(&retried, &Reason::unparsable("")).await.unwrap();
    until(async || broker.redrive(1).await == 1).await;
    assert_eq!(next(&source).await.message.id, first.message.id);
}

#[tokio::test]
async fn a_dead_letter_that_still_has_a_nul_in_a_property_is_redriven() {
    let broker = Rabbit::start().await;
    Rabbit::connect(&SERVER.url(), &format!("{}.dead", broker.queue))
        .await
        .publish_with_correlation_id(WITH_NUL, 2)
        .await;
    assert_eq!(broker.redrive(1).await, 1);
    assert_eq!(broker.redrive_with(Redrive::new()).await.total_selected(), 0);
    for source in [broker.open("").await, broker.open(".dead").await] {
        assert_eq!(peek(source, 1).await[0].header("idem-amqp-correlation-id"), Some(WITH_NUL));
    }
}
