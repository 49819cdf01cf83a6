//! Queues that have lost their bindings, and exchanges that must route a retry.

use idem_queue::{History, Publisher, QueueError, RabbitMq, RabbitMqPublisher, Source};
use lapin::options::{BasicGetOptions, BasicRejectOptions, QueueBindOptions};
use lapin::types::{AMQPValue, FieldTable};
use test_support::Proxy;

use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, numbers};
use crate::{ms, until};

impl Rabbit {
    async fn bind(&self, suffix: &str, routing_key: &str) {
        let channel = self.connection.create_channel().await.unwrap();
        let queue = format!("{}{suffix}", self.queue).into();
        let options = QueueBindOptions::default();
        let binding =
            channel.queue_bind(queue, "amq.direct".into(), routing_key.into(), options, FieldTable::default());
        binding.await.unwrap();
    }

    /// Starts as a program does that binds its queue after `connect`, and checks that messages arrive.
    async fn assert_recovers(&self) {
        let source = started(self.open("").await).await;
        self.bind("", &self.queue).await;
        let publisher = RabbitMqPublisher::connect(dial(&SERVER.url()), "amq.direct").await.unwrap();
        publisher.publish(&self.queue, &numbers(1)).await.unwrap();
        source.ack(&next(&source).await).await.unwrap();
    }

    #[track_caller]
    fn assert_says(&self, error: &QueueError, text: &str) {
        let error = error.to_string();
        assert!(error.contains(text) && error.contains(&self.queue), "{error}");
    }
}

/// Deletes queues under a running source, and returns the error that ends it.
async fn failure_after_deleting(broker: &Rabbit, suffixes: [&str; 2], is_connected: bool) -> QueueError {
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    let source = started(RabbitMq::connect(dial(&url), &broker.queue).await.unwrap()).await;
    broker.publish(&numbers(1)).await;
    next(&source).await;
    if !is_connected {
        proxy.refuse(true);
        proxy.cut();
    }
    for suffix in suffixes {
        broker.delete(suffix).await;
    }
    proxy.refuse(false);
    let mut failure = None;
    until(async || {
        failure = source.receive(1).await.err();
        failure.is_some()
    })
    .await;
    failure.unwrap()
}

#[tokio::test]
async fn the_first_start_after_the_queue_was_deleted_declares_it_and_fails() {
    let broker = Rabbit::start().await;
    broker.delete("").await;
    let error = RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap_err();
    broker.assert_says(&error, "bind it");
    assert_eq!(broker.ready("").await, 0);
    broker.assert_recovers().await;
}

#[tokio::test]
async fn the_next_start_recovers_after_the_broker_has_come_back_empty() {
    for declares_its_own_queue in [true, false] {
        let broker = Rabbit::start().await;
        broker.assert_says(&failure_after_deleting(&broker, ["", ".dead"], false).await, "bind it");
        if declares_its_own_queue {
            // This would fail if the source had declared a quorum queue.
            broker.declare_classic("", FieldTable::default()).await;
        }
        broker.assert_recovers().await;
    }
}

#[tokio::test]
async fn a_running_source_leaves_a_deleted_queue_to_its_owner() {
    let broker = Rabbit::start().await;
    for (suffixes, is_connected) in [([".dead", ""], true), ([".retry.250", ""], false)] {
        broker.assert_says(&failure_after_deleting(&broker, suffixes, is_connected).await, "was deleted");
        // This would fail if the source had declared a quorum queue.
        broker.declare_classic("", FieldTable::default()).await;
    }
}

#[tokio::test]
async fn a_user_who_cannot_declare_a_deleted_queue_is_told_so() {
    SERVER.control(&["add_user", "unprivileged", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "unprivileged", "^$", ".*", ".*"]).unwrap();
    let broker = Rabbit::start().await;
    broker.delete("").await;
    let url = SERVER.url().replace("//", "//unprivileged:secret@");
    broker.assert_says(&RabbitMq::connect(dial(&url), &broker.queue).await.unwrap_err(), "ACCESS");
}

#[tokio::test]
async fn the_documented_policy_routes_a_retry_that_exceeds_the_delivery_limit() {
    let broker = Rabbit::connect(&SERVER.url(), "payments").await;
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments.insert("x-dead-letter-exchange".into(), AMQPValue::LongString("amq.direct".into()));
    broker.declare_classic("", arguments).await;
    broker.declare_classic(".failed", FieldTable::default()).await;
    broker.bind("", "payment.created").await;
    broker.bind(".failed", "failed").await;
    let command =
        include_str!("../../../src/rabbitmq.rs").lines().find_map(|line| line.strip_prefix("/// rabbitmqctl "));
    SERVER.control(&command.unwrap().split(' ').map(|word| word.trim_matches('\'')).collect::<Vec<_>>()).unwrap();

    let publisher = RabbitMqPublisher::connect(dial(&SERVER.url()), "amq.direct").await.unwrap();
    publisher.publish("payment.created", &numbers(1)).await.unwrap();
    let mut source = started(broker.open("").await).await;
    let mut delivery = next(&source).await;
    delivery.history = History::parse("1:1:1").unwrap();
    source.retry(&delivery, ms(1)).await.unwrap();
    source.close().await.unwrap();

    let channel = broker.connection.create_channel().await.unwrap();
    until(async || {
        if let Some(retry) = channel.basic_get("payments".into(), BasicGetOptions::default()).await.unwrap() {
            assert_eq!(retry.routing_key.as_str(), "payments");
            retry.reject(BasicRejectOptions { requeue: true }).await.unwrap();
        }
        broker.ready(".failed").await == 1
    })
    .await;
}
