//! Crash counts, standard properties and oversized headers.

use idem_queue::{Message, Publisher, RabbitMq, Reason, Source};
use lapin::BasicProperties;
use lapin::options::BasicGetOptions;
use lapin::types::FieldTable;

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, numbers, peek};
use crate::{ms, until};

#[tokio::test]
async fn quorum_and_classic_queues_count_crashes_but_not_shutdowns() {
    let broker = Rabbit::start().await;
    let open = async || started(RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap()).await;
    for is_classic in [false, true] {
        if is_classic {
            broker.delete("").await;
            broker.declare_classic("", FieldTable::default()).await;
        }
        broker.publish(&numbers(1)).await;
        for crashes in 0..3 {
            let delivery = next(&open().await).await;
            assert_eq!((delivery.crashes, delivery.is_first), (crashes, crashes == 0));
        }
        until(async || broker.ready("").await == 1).await;
        let mut idle = open().await;
        until(async || broker.ready("").await == 0).await;
        idle.close().await.unwrap();
        let mut source = open().await;
        let delivery = next(&source).await;
        // A shutdown does not store the count of a quorum queue, which may include the views of an operator.
        assert_eq!(delivery.crashes, if is_classic { 3 } else { 1 });
        source.retry(&delivery, ms(100)).await.unwrap();
        let delivery = next(&source).await;
        assert_eq!((delivery.crashes, delivery.is_first), (0, false));
        source.ack(&delivery).await.unwrap();
        source.close().await.unwrap();
    }
}

#[tokio::test]
async fn a_shutdown_while_a_retry_waits_is_not_a_crash() {
    let broker = Rabbit::start().await;
    let mut source = RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap();
    // With a prefetch count of one, no retry waits in the process.
    source.start(1).await.unwrap();
    broker.publish(&numbers(1)).await;
    source.retry(&next(&source).await, ms(3000)).await.unwrap();
    // The source's own subscription to the delay queue holds the retry.
    until(async || broker.ready(".retry.4000").await == 0).await;
    source.close().await.unwrap();
    assert_eq!(next(&started(broker.open("").await).await).await.crashes, 0);
}

#[tokio::test]
async fn standard_properties_are_set_and_read_as_headers() {
    let broker = Rabbit::start().await;
    let mut message = Message::new("1");
    let names = "content-type content-encoding priority correlation-id reply-to timestamp type app-id";
    for (value, name) in names.split(' ').enumerate() {
        message = message.with_header(format!("idem-amqp-{name}"), value.to_string());
    }
    let sent = message.clone().with_header("idem-amqp-expiration", "600000").with_header("idem-amqp-user-id", "guest");
    broker.publish(&[sent.clone(), sent]).await;
    let channel = broker.connection.create_channel().await.unwrap();
    let raw = channel.basic_get(broker.queue.clone().into(), BasicGetOptions { no_ack: true }).await.unwrap().unwrap();
    let expected = BasicProperties::default()
        .with_content_type("0".into())
        .with_content_encoding("1".into())
        .with_priority(2)
        .with_correlation_id("3".into())
        .with_reply_to("4".into())
        .with_timestamp(5)
        .with_type("6".into())
        .with_app_id("7".into())
        .with_expiration("600000".into())
        .with_user_id("guest".into())
        .with_delivery_mode(2)
        .with_headers(FieldTable::default());
    assert_eq!(raw.delivery.properties.with_headers(FieldTable::default()), expected);

    let received = peek(broker.source().await, 1).await.remove(0);
    for (name, value) in message.with_header("idem-expiration", "600000").with_header("idem-user-id", "guest").headers {
        assert_eq!(received.header(&name), Some(&value[..]), "{name}");
    }
    let publisher = broker.publisher().await;
    for name in ["idem-amqp-priority", "idem-amqp-unknown"] {
        publisher.publish(&broker.queue, &[Message::new("1").with_header(name, "256")]).await.unwrap_err();
    }
}

#[tokio::test]
async fn a_message_that_fills_a_frame_is_retried_and_dead_lettered_with_its_origin() {
    let broker = Rabbit::start().await;
    let large = vec![b'x'; broker.connection.configuration().frame_max() as usize - 200];
    broker.publish(&[Message::new("1").with_header("large", large).with_header("small", "kept")]).await;
    let source = started(broker.open("").await).await;
    let mut delivery = next(&source).await;
    delivery.crashes = 1;
    source.retry(&delivery, ms(1)).await.unwrap();
    source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap();
    let dead = peek(broker.dead_letter_source().await, 1).await.remove(0);
    for (name, value) in [
        ("small", "kept"),
        ("idem-dead-omitted-headers", "1"),
        ("idem-dead-group", &broker.queue),
        ("idem-dead-origin", &broker.queue),
    ] {
        assert_eq!(dead.header(name), Some(value.as_bytes()), "{name}");
    }
}

#[cfg(feature = "outbox")]
#[tokio::test]
async fn the_relay_publishes_the_rows_around_an_oversized_header() {
    use idem_queue::outbox::{Relay, SCHEMA, enqueue};

    let broker = Rabbit::start().await;
    let postgres = test_support::Postgres::start(&[]).unwrap();
    let pool = sqlx::PgPool::connect(&postgres.url()).await.unwrap();
    sqlx::raw_sql(SCHEMA).execute(&pool).await.unwrap();
    let mut tx = pool.begin().await.unwrap();
    for (message, size) in numbers(3).into_iter().zip([1, 180_000, 1]) {
        let message = message.with_header("large", vec![b'x'; size]).with_header("idem-amqp-type", "order");
        enqueue(&mut tx, &broker.queue, &message).await.unwrap();
    }
    tx.commit().await.unwrap();
    let relay =
        Relay::new(pool.clone(), idem_queue::RabbitMqPublisher::connect(dial(&SERVER.url()), "").await.unwrap());
    let observer = Rabbit::connect(&SERVER.url(), &broker.queue).await;
    relay.run(until(async || observer.ready("").await == 2)).await.unwrap();

    let left: Vec<String> = sqlx::query_scalar("SELECT message_id FROM idem_outbox").fetch_all(&pool).await.unwrap();
    assert_eq!(left, ["id-1"]);
    let channel = broker.connection.create_channel().await.unwrap();
    let raw = channel.basic_get(broker.queue.clone().into(), BasicGetOptions::default()).await.unwrap().unwrap();
    assert_eq!(raw.properties.kind(), &Some("order".into()));
}
