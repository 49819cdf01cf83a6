//! The RabbitMQ queue names and headers of each release. `idem-queue` runs these tests with its `lapin` feature.

use std::time::{Duration, UNIX_EPOCH};

use idem_queue::{Delivery, History, Message, Publisher, RabbitMq, RabbitMqPublisher, Reason, Redrive, Source};
use lapin::options::{BasicGetOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};

use crate::rabbitmq::SERVER;
use crate::suite::everything;
use crate::until;

const HISTORY: &str = "2:3:1700000000000";

fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.as_bytes().into())
}

async fn next<S: Source>(source: &S) -> Delivery<S::Receipt> {
    let mut delivery = None;
    until(async || {
        delivery = source.receive(1).await.unwrap().pop();
        delivery.is_some()
    })
    .await;
    delivery.unwrap()
}

/// Takes a message whose publish was confirmed, and returns its headers.
async fn take(channel: &Channel, queue: &str) -> FieldTable {
    let got = channel.basic_get(queue.into(), BasicGetOptions { no_ack: true }).await.unwrap().expect(queue).delivery;
    assert_eq!((got.properties.message_id(), &got.data[..]), (&Some("id".into()), &b"5"[..]));
    let headers = got.properties.headers().clone().unwrap();
    assert_eq!(headers.inner()["idem-key"], text("customer"));
    headers
}

#[tokio::test]
async fn queues_and_headers_of_3193f33_are_read_and_written() {
    let connect = || async { Connection::connect(&SERVER.url(), ConnectionProperties::default()).await };
    let connection = connect().await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    let mut source = RabbitMq::connect(connect, "released").await.unwrap();
    let message = Message::new("5").with_id("id").with_key("customer");
    let publisher = RabbitMqPublisher::connect(connect, "").await.unwrap();
    publisher.publish("released", std::slice::from_ref(&message)).await.unwrap();
    let mut headers = take(&channel, "released").await;

    let tiers = [250, 1_000, 4_000, 16_000, 64_000, 256_000, 1_024_000, 4_096_000];
    let cc = AMQPValue::FieldArray(vec![text("nowhere")].into());
    headers.insert("CC".into(), cc.clone());
    headers.insert("idem-history".into(), text(HISTORY));
    let sent = BasicProperties::default().with_headers(headers).with_message_id("id".into());
    let sent = sent.with_expiration("600000".into()).with_user_id("guest".into());
    for _ in tiers {
        let options = BasicPublishOptions::default();
        channel.basic_publish("".into(), "released".into(), options, b"5", sent.clone()).await.unwrap();
    }
    source.start(1).await.unwrap();
    for tier in tiers.into_iter().rev() {
        let delivery = next(&source).await;
        assert_eq!((&delivery.message.id, &delivery.message.key), (&message.id, &message.key));
        assert_eq!(Some(delivery.history), History::parse(HISTORY));
        source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
        source.retry(&delivery, Duration::from_millis(tier * 3 / 4)).await.unwrap();
        let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(format!("released.retry.{tier}").into(), passive, FieldTable::default()).await.unwrap();
    }

    // The source subscribes to its delay queues, and may be holding this retry.
    source.close().await.unwrap();
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::default() };
    let longest = || channel.queue_declare("released.retry.4096000".into(), passive, FieldTable::default());
    until(async || longest().await.is_ok_and(|queue| (queue.consumer_count(), queue.message_count()) == (0, 1))).await;
    let retry = take(&channel, "released.retry.4096000").await;
    let history = retry.inner()["idem-history"].as_long_string().unwrap().to_string();
    assert!(history.split(':').take(3).eq(HISTORY.split(':')), "{history}");
    let dead = take(&channel, "released.dead").await;
    assert_eq!(dead.inner()["idem-cc"], cc);
    for (name, value) in [
        ("idem-routing-key", "released"),
        ("idem-expiration", "600000"),
        ("idem-user-id", "guest"),
        ("idem-dead-reason", "unparsable"),
        ("idem-dead-error", "detail"),
        ("idem-dead-may-have-run", "false"),
    ] {
        assert_eq!(dead.inner()[name], text(value), "{name}");
    }
    assert_eq!(source.redrive_with(everything().limit(1)).await.unwrap().total_selected(), 1);
}

#[tokio::test]
async fn headers_and_properties_of_37d4830_are_read_and_written() {
    const HISTORY: &str = "2:3:1700000000000:1:permanent";
    const PROPERTIES: [(&str, &str); 8] = [
        ("idem-amqp-content-type", "text/plain"),
        ("idem-amqp-content-encoding", "identity"),
        ("idem-amqp-priority", "4"),
        ("idem-amqp-correlation-id", "correlation"),
        ("idem-amqp-reply-to", "replies"),
        ("idem-amqp-timestamp", "1700000000"),
        ("idem-amqp-type", "type"),
        ("idem-amqp-app-id", "app"),
    ];
    let connect = || async { Connection::connect(&SERVER.url(), ConnectionProperties::default()).await };
    let mut source = RabbitMq::connect(connect, "released-37d4830").await.unwrap();
    let others = [
        ("idem-amqp-expiration", "600000"),
        ("idem-amqp-user-id", "guest"),
        ("idem-history", HISTORY),
        ("idem-history-crashes", "2"),
    ];
    let message = Message::new("5").with_id("id").with_key("customer");
    let message = PROPERTIES.into_iter().chain(others).fold(message, |it, (name, value)| it.with_header(name, value));
    let publisher = RabbitMqPublisher::connect(connect, "").await.unwrap();
    publisher.publish("released-37d4830", &[message]).await.unwrap();

    source.start(1).await.unwrap();
    let delivery = next(&source).await;
    assert_eq!((delivery.crashes, delivery.history.to_string().as_str()), (2, HISTORY));
    for (name, value) in PROPERTIES {
        assert_eq!(delivery.message.header(name), Some(value.as_bytes()), "{name}");
    }
    source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    source.close().await.unwrap();

    let connection = connect().await.unwrap();
    let dead = take(&connection.create_channel().await.unwrap(), "released-37d4830.dead").await;
    // A name that the publisher did not turn into a property would still be a header.
    assert!(dead.inner().keys().all(|name| !name.as_str().starts_with("idem-amqp-")), "{dead:?}");
    for (name, value) in [
        ("idem-dead-group", "released-37d4830"),
        ("idem-dead-origin", "released-37d4830"),
        ("idem-expiration", "600000"),
        ("idem-user-id", "guest"),
    ] {
        assert_eq!(dead.inner()[name], text(value), "{name}");
    }
}

#[tokio::test]
async fn dead_letter_times_of_0060c40_are_read_and_written() {
    let now = || UNIX_EPOCH.elapsed().unwrap().as_millis();
    let connect = || async { Connection::connect(&SERVER.url(), ConnectionProperties::default()).await };
    let mut source = RabbitMq::connect(connect, "released-0060c40").await.unwrap();
    let letter = |reason| Message::new("5").with_id("id").with_key("customer").with_header("idem-dead-reason", reason);
    let aged =
        |reason, hours: u128| letter(reason).with_header("idem-dead-time", (now() - hours * 3_600_000).to_string());
    let letters = [aged("permanent", 13), letter("crashed"), aged("unparsable", 11)];
    RabbitMqPublisher::connect(connect, "").await.unwrap().publish("released-0060c40.dead", &letters).await.unwrap();

    let report = source.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!(report.selected, [("unparsable", 1)].into());
    assert_eq!(report.too_old, [("crashed", 1), ("permanent", 1)].into());

    source.start(1).await.unwrap();
    let (delivery, before) = (next(&source).await, now());
    source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    source.close().await.unwrap();

    let connection = connect().await.unwrap();
    let (channel, mut times) = (connection.create_channel().await.unwrap(), Vec::new());
    for _ in 0..3 {
        let headers = take(&channel, "released-0060c40.dead").await;
        let time = headers.inner().get("idem-dead-time").map(|time| time.as_long_string().unwrap().to_string());
        times.push(time.map(|time| time.parse::<u128>().unwrap()));
    }
    // The letters that stayed keep their order and their times.
    assert!(times[0].unwrap() <= before - 13 * 3_600_000 && times[1].is_none(), "{times:?}");
    assert!((before..=now()).contains(&times[2].unwrap()), "{times:?}");
}

#[tokio::test]
async fn first_failures_of_99ffc32_are_read_and_written() {
    let now = UNIX_EPOCH.elapsed().unwrap().as_millis();
    let hours_ago = |hours: u128| (now - hours * 3_600_000).to_string();
    let connect = || async { Connection::connect(&SERVER.url(), ConnectionProperties::default()).await };
    let mut source = RabbitMq::connect(connect, "released-99ffc32").await.unwrap();
    let letter = |reason, first_failure: String| {
        let message = Message::new("5").with_id("id").with_key("customer").with_header("idem-dead-reason", reason);
        message.with_header("idem-dead-time", hours_ago(1)).with_header("idem-first-failure", first_failure)
    };
    let letters =
        [letter("permanent", hours_ago(13)), letter("crashed", "0".to_owned()), letter("unparsable", hours_ago(11))];
    RabbitMqPublisher::connect(connect, "").await.unwrap().publish("released-99ffc32.dead", &letters).await.unwrap();

    let existing = RabbitMq::existing(connect().await.unwrap(), "released-99ffc32").await.unwrap();
    until(async || existing.count_dead_letters().await.unwrap() == 3).await;
    let report = existing.redrive_with(Redrive::new()).await.unwrap();
    assert_eq!(report.selected, [("unparsable", 1)].into());
    assert_eq!(report.too_old, [("crashed", 1), ("permanent", 1)].into());

    source.start(1).await.unwrap();
    let delivery = next(&source).await;
    assert_eq!(delivery.message.header("idem-first-failure"), None);
    source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
    source.ack(&delivery).await.unwrap();
    source.close().await.unwrap();

    let connection = connect().await.unwrap();
    let channel = connection.create_channel().await.unwrap();
    for first_failure in [hours_ago(13), "0".to_owned(), hours_ago(11)] {
        let headers = take(&channel, "released-99ffc32.dead").await;
        assert_eq!(headers.inner()["idem-first-failure"], text(&first_failure));
    }
}

#[tokio::test]
async fn properties_with_a_nul_of_17561ef_are_read_and_written() {
    const WITH_NUL: &str = "order-7\0";
    const ID: &str = "idem-amqp-message-id";
    const PROPERTIES: [&str; 6] = [
        "idem-amqp-content-type",
        "idem-amqp-content-encoding",
        "idem-amqp-correlation-id",
        "idem-amqp-reply-to",
        "idem-amqp-type",
        "idem-amqp-app-id",
    ];
    let broker = crate::rabbitmq::Rabbit::connect(&SERVER.url(), "released-17561ef").await;
    let channel = broker.connection.create_channel().await.unwrap();
    let mut source = broker.open("").await;
    source.start(1).await.unwrap();
    for name in PROPERTIES.into_iter().chain([ID]) {
        let message = |value| match name {
            ID => Message::new("5").with_id(value),
            _ => Message::new("5").with_header(name, value),
        };
        broker.publish_with(WITH_NUL.as_bytes(), 1, message).await;
        let delivery = next(&source).await;
        source.dead_letter(&delivery, &Reason::unparsable("detail")).await.unwrap();
        source.ack(&delivery).await.unwrap();
        let dead = channel.basic_get("released-17561ef.dead".into(), BasicGetOptions { no_ack: true }).await.unwrap();
        let headers = dead.unwrap().delivery.properties.headers().clone().unwrap();
        assert_eq!(headers.inner()[name], text(WITH_NUL), "{name}");
    }

    let mut headers = FieldTable::default();
    for name in PROPERTIES.into_iter().chain([ID, "idem-cluster-id"]) {
        headers.insert(name.into(), text(WITH_NUL));
    }
    let sent = BasicProperties::default().with_headers(headers);
    let options = BasicPublishOptions::default();
    channel.basic_publish("".into(), "released-17561ef".into(), options, b"5", sent).await.unwrap();
    let message = next(&source).await.message;
    assert_eq!(message.id.as_deref(), Some(WITH_NUL));
    for name in PROPERTIES.into_iter().chain(["idem-cluster-id"]) {
        assert_eq!(message.header(name), Some(WITH_NUL.as_bytes()), "{name}");
    }
}

/// The option that ce13f3a added.
const _: fn(RabbitMq, bool) -> RabbitMq = RabbitMq::unsubscribe_on_shutdown;

/// The option that 982ca0c added.
const _: fn(RabbitMq, bool) -> RabbitMq = RabbitMq::stay_subscribed_for_suspects;
