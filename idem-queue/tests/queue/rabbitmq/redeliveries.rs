//! Which deliveries keep their place in the queue, instead of being replaced with a copy.

use idem_queue::{Delivery, Message, RabbitMq, Source};
use lapin::types::AMQPValue;
use test_support::Proxy;

use super::crashes::connect;
use super::members::{Classic, Quorum};
use super::{Rabbit, SERVER, dial, next, started};
use crate::log::Log;
use crate::suite::{Broker, numbers};

/// A copy has passed through a delay queue, and has lost its own expiration.
fn is_copy<R>(delivery: &Delivery<R>) -> bool {
    delivery.message.header("x-first-death-queue").is_some()
}

#[tokio::test]
async fn a_single_active_consumer_keeps_the_order_after_a_lost_connection() {
    let broker = Quorum::start().await.0;
    broker.declare_quorum_with("x-single-active-consumer", AMQPValue::Boolean(true)).await;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    let mut source = RabbitMq::connect(dial(&url), &broker.queue).await.unwrap();
    source.start(1).await.unwrap();
    broker.publish(&numbers(4)).await;
    next(&source).await;
    proxy.cut();

    let mut order = Vec::new();
    for _ in 0..4 {
        let delivery = next(&source).await;
        source.ack(&delivery).await.unwrap();
        order.push(delivery.message.payload);
    }
    assert_eq!(order, ["0", "1", "2", "3"]);
}

/// Copies would lose the expiration, stall a large prefetch window, and wait for room in a full queue.
#[tokio::test]
async fn a_quorum_queues_message_is_not_copied_before_its_fifth_redelivery() {
    let broker = Quorum::start().await.0;
    broker.publish(&[Message::new("0").with_header("idem-amqp-expiration", "600000")]).await;
    let mut seen = Vec::new();
    for _ in 0..6 {
        let delivery = next(&started(connect(&broker).await).await).await;
        seen.push((delivery.crashes, is_copy(&delivery)));
    }
    assert_eq!(seen, [(0, false), (1, false), (2, false), (3, false), (3, false), (3, true)]);
}

#[tokio::test]
async fn the_refusal_that_reveals_a_queues_type_is_explained_once() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(2)).await;
    let crashing = started(connect(&broker).await).await;
    next(&crashing).await;
    next(&crashing).await;
    drop(crashing);

    let log = Log::capture();
    let successor = started(connect(&broker).await).await;
    assert_eq!([next(&successor).await.crashes, next(&successor).await.crashes], [1, 1]);
    let text = log.text();
    let explanations: Vec<_> = text.lines().filter(|line| line.contains("refusal is expected")).collect();
    let quoted = "PRECONDITION_FAILED - invalid arg 'x-stream-offset'";
    assert!(matches!(explanations[..], [line] if line.contains(quoted)), "{text}");
    assert!(include_str!("../../../src/rabbitmq.rs").contains(quoted));
}

async fn a_first_delivery_with_an_old_count_is_not_copied(broker: &Rabbit) {
    broker.publish(&[Message::new("0").with_header("x-delivery-count", "7")]).await;
    let delivery = next(&started(connect(broker).await).await).await;
    assert_eq!((delivery.crashes, is_copy(&delivery)), (0, false));
}

#[tokio::test]
async fn an_old_count_costs_no_copy_on_a_quorum_queue() {
    a_first_delivery_with_an_old_count_is_not_copied(&Quorum::start().await.0).await;
}

#[tokio::test]
async fn an_old_count_costs_no_copy_on_a_classic_queue() {
    a_first_delivery_with_an_old_count_is_not_copied(&Classic::start().await.0).await;
}
