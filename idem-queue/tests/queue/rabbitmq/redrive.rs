//! The selective redrive: delivery limits, order, and the letters that the broker or an earlier release wrote.

use std::time::{Duration, UNIX_EPOCH};

use idem_queue::{Message, Publisher, RabbitMqPublisher, Reason, Redrive, Source};
use lapin::BasicProperties;
use lapin::options::{BasicGetOptions, BasicNackOptions, BasicPublishOptions, QueueBindOptions};
use lapin::types::{AMQPValue, FieldTable};
use tokio::time::timeout;

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, numbers};
use crate::{ms, until};

fn text(value: &str) -> AMQPValue {
    AMQPValue::LongString(value.into())
}

fn table<const N: usize>(fields: [(&str, AMQPValue); N]) -> FieldTable {
    let mut table = FieldTable::default();
    for (name, value) in fields {
        table.insert(name.into(), value);
    }
    table
}

impl Rabbit {
    /// Replaces the dead-letter queue with a user's own, and fills it with letters of unknown age.
    async fn fill_dead_queue(&self, arguments: FieldTable, count: u32) {
        self.delete(".dead").await;
        self.declare_classic(".dead", arguments).await;
        let letters: Vec<Message> =
            numbers(count).into_iter().map(|message| message.with_header("idem-dead-reason", "mismatch")).collect();
        self.publisher().await.publish(&format!("{}.dead", self.queue), &letters).await.unwrap();
    }

    async fn take_dead_letters(&self) -> Vec<u32> {
        let channel = self.connection.create_channel().await.unwrap();
        let mut taken = Vec::new();
        let take = || channel.basic_get(format!("{}.dead", self.queue).into(), BasicGetOptions { no_ack: true });
        while let Some(letter) = take().await.unwrap() {
            taken.push(str::from_utf8(&letter.data).unwrap().parse().unwrap());
        }
        taken
    }
}

#[tokio::test]
async fn skipped_letters_keep_their_order_and_outlast_the_default_delivery_limit() {
    let broker = Rabbit::start().await;
    let preview = Redrive::new().reasons(["mismatch"]).newer_than(Duration::MAX).dry_run(true);
    for (kind, runs) in [("quorum", 25), ("classic", 2)] {
        broker.fill_dead_queue(table([("x-queue-type", text(kind))]), 10).await;
        for run in 0..runs {
            let limit = if run % 4 == 0 { 10 } else { 3 };
            assert_eq!(broker.redrive_with(preview.clone().limit(limit)).await.total_selected(), limit);
        }
        assert_eq!(broker.redrive_with(Redrive::new()).await.skipped["mismatch"], 10);
        assert_eq!(broker.take_dead_letters().await, (0..10).collect::<Vec<_>>(), "{kind}");
    }
}

#[tokio::test]
async fn dry_runs_lose_nothing_from_a_full_queue() {
    let broker = Rabbit::start().await;
    let full = [
        ("x-queue-type", text("quorum")),
        ("x-max-length", AMQPValue::LongInt(9)),
        ("x-overflow", text("reject-publish")),
    ];
    // A quorum queue accepts one message beyond its limit.
    broker.fill_dead_queue(table(full), 10).await;
    let source = broker.open("").await;
    for _ in 0..25 {
        assert_eq!(source.redrive_with(Redrive::new().dry_run(true)).await.unwrap().skipped["mismatch"], 10);
    }
    let mut letters = broker.take_dead_letters().await;
    letters.sort_unstable();
    assert_eq!(letters, (0..10).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_message_beyond_the_delivery_limit_is_redriven_as_crashed_with_a_new_count() {
    let broker = Rabbit::start().await;
    broker.publish(&numbers(1)).await;
    let mut source = broker.open("").await;
    // With a prefetch count of one, the retry passes through a delay queue, which adds to `x-death`.
    source.start(1).await.unwrap();
    source.retry(&next(&source).await, ms(500)).await.unwrap();
    source.close().await.unwrap();
    let channel = broker.connection.create_channel().await.unwrap();
    until(async || {
        if let Some(got) = channel.basic_get(broker.queue.clone().into(), BasicGetOptions::default()).await.unwrap() {
            got.nack(BasicNackOptions { multiple: false, requeue: true }).await.unwrap();
        }
        broker.ready(".dead").await == 1
    })
    .await;

    for is_dry_run in [true, true, false] {
        let report = broker.redrive_with(Redrive::new().dry_run(is_dry_run)).await;
        assert_eq!(Vec::from_iter(report.selected), [("crashed", 1)]);
    }
    let delivery = next(&started(broker.open("").await).await).await;
    assert_eq!((delivery.crashes, delivery.history.to_string()), (0, idem_queue::History::default().to_string()));
    assert!(!delivery.is_first);
}

#[tokio::test]
async fn a_death_in_a_delay_queue_bounds_the_age_but_is_not_a_crash() {
    let broker = Rabbit::start().await;
    let death = |age: u64| {
        let entry = table([
            ("queue", text(&format!("{}.retry.250", broker.queue))),
            ("reason", text("delivery_limit")),
            ("time", AMQPValue::Timestamp(UNIX_EPOCH.elapsed().unwrap().as_secs() - age)),
        ]);
        ("x-death", AMQPValue::FieldArray(vec![AMQPValue::FieldTable(entry)].into()))
    };
    let reason = |code| ("idem-dead-reason", text(code));
    let channel = broker.connection.create_channel().await.unwrap();
    for headers in [
        table([death(60)]),
        table([death(60), reason("permanent")]),
        table([death(86_400), reason("max_failures")]),
        table([reason("unparsable")]),
    ] {
        let dead = format!("{}.dead", broker.queue);
        let properties = BasicProperties::default().with_headers(headers);
        channel.basic_publish("".into(), dead.into(), BasicPublishOptions::default(), b"1", properties).await.unwrap();
    }
    until(async || broker.ready(".dead").await == 4).await;
    let report = broker.redrive_with(Redrive::new()).await;
    assert_eq!(
        [report.selected, report.skipped, report.too_old].map(Vec::from_iter),
        [vec![("permanent", 1)], vec![("other", 1)], vec![("max_failures", 1), ("unparsable", 1)]]
    );
    assert_eq!(broker.redrive(usize::MAX).await, 3, "the dead letters that stayed can still be selected");
}

#[tokio::test]
async fn interrupted_dry_runs_duplicate_nothing() {
    let broker = Rabbit::start().await;
    broker.fill_dead_queue(table([("x-queue-type", text("quorum"))]), 500).await;
    let source = broker.open("").await;
    for millis in 50..70 {
        _ = timeout(ms(millis), source.redrive_with(Redrive::new().dry_run(true))).await;
    }
    // Runs can overlap while they settle their last letters, so only a count that has stopped changing is final.
    let mut letters: Vec<u32> = Vec::new();
    until(async || {
        let taken = broker.take_dead_letters().await;
        letters.extend(&taken);
        taken.is_empty() && letters.len() >= 500
    })
    .await;
    letters.sort_unstable();
    assert_eq!(letters, (0..500).collect::<Vec<_>>());
}

#[tokio::test]
async fn an_unknown_age_stays_unknown() {
    let broker = Rabbit::start().await;
    broker.fill_dead_queue(FieldTable::default(), 1).await;
    assert_eq!(broker.redrive(1).await, 1);
    let source = started(broker.open("").await).await;
    source.dead_letter(&next(&source).await, &Reason::unparsable("")).await.unwrap();
    assert_eq!(broker.redrive_with(Redrive::new()).await.too_old, [("unparsable", 1)].into());
}

#[tokio::test]
async fn a_length_limited_queue_drops_redriven_messages_unless_it_rejects_publishes() {
    let broker = Rabbit::start().await;
    let redrive = Redrive::new().reasons(["mismatch"]).newer_than(Duration::MAX);
    for (overflow, is_reported, remaining) in [("drop-head", false, 0), ("reject-publish", true, 3)] {
        broker.delete("").await;
        let limited = table([("x-max-length", AMQPValue::LongInt(2)), ("x-overflow", text(overflow))]);
        broker.declare_classic("", limited).await;
        broker.fill_dead_queue(FieldTable::default(), 5).await;
        let result = broker.open("").await.redrive_with(redrive.clone()).await;
        assert_eq!(result.is_err(), is_reported, "{overflow}");
        until(async || broker.ready("").await == 2 && broker.ready(".dead").await == remaining).await;
    }
}

#[tokio::test]
async fn a_message_that_the_broker_dead_lettered_keeps_its_routing_key() {
    const KEY: &str = "order.expired";
    let broker = Rabbit::start().await;
    let channel = broker.connection.create_channel().await.unwrap();
    let queue = broker.queue.clone().into();
    channel.queue_bind(queue, "amq.direct".into(), KEY.into(), QueueBindOptions::default(), table([])).await.unwrap();
    let expiring = Message::new("1").with_header("idem-amqp-expiration", "1");
    let publisher = RabbitMqPublisher::connect(dial(&SERVER.url()), "amq.direct").await.unwrap();
    publisher.publish(KEY, &[expiring.clone(), expiring]).await.unwrap();
    until(async || broker.ready(".dead").await == 2).await;

    assert_eq!(broker.redrive(1).await, 1);
    // This replaces the other letter with a copy.
    broker.redrive_with(Redrive::new().dry_run(true)).await;
    assert_eq!(broker.redrive(1).await, 1);
    let source = started(broker.open("").await).await;
    for _ in 0..2 {
        assert_eq!(next(&source).await.message.header("idem-routing-key"), Some(KEY.as_bytes()));
    }
}
