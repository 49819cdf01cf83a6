//! Which redeliveries count as crashes. Dropping a consumer stands in for a crash.

use std::future::pending;

use idem_queue::{History, Message, RabbitMq, Source, json};
use lapin::options::{BasicGetOptions, BasicRejectOptions};
use lapin::types::AMQPValue;
use tokio::sync::Notify;

use super::members::{Classic, Quorum};
use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{AppError, until};

pub(super) fn with_crashes(message: Message, crashes: u32) -> Message {
    message.with_header("idem-history", format!("0:0:0:{crashes}:"))
}

pub(super) async fn connect(broker: &Rabbit) -> RabbitMq {
    RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap()
}

/// Receives the messages and requeues them, as "Get messages" in the management UI does.
async fn view(broker: &Rabbit, count: usize, times: usize) {
    let channel = broker.connection.create_channel().await.unwrap();
    for _ in 0..times {
        let mut viewed = Vec::new();
        until(async || {
            viewed.extend(channel.basic_get(broker.queue.clone().into(), BasicGetOptions::default()).await.unwrap());
            viewed.len() == count
        })
        .await;
        for message in viewed {
            message.reject(BasicRejectOptions { requeue: true }).await.unwrap();
        }
    }
    until(async || broker.ready("").await == count).await;
}

/// Consumes `count` harmless messages, and returns how many ran and how many were dead-lettered.
async fn outcomes(broker: &Rabbit, count: usize) -> (usize, usize) {
    let ledger = Ledger::new();
    let counts = async || (ledger.calls.get() as usize, broker.ready(".dead").await);
    let settled = until(async || {
        let (ran, dead) = counts().await;
        ran + dead >= count
    });
    consumer(connect(broker).await).run(json(|n| ledger.book(n)), settled).await.unwrap();
    counts().await
}

/// Returns how many consumers a fatal message ends before it is dead-lettered, up to ten.
async fn exits(broker: &Rabbit) -> u32 {
    for exits in 0..10 {
        let crash = &Notify::new();
        let fatal = |_: Message| async {
            crash.notify_one();
            pending::<Result<(), AppError>>().await
        };
        let consuming = consumer(connect(broker).await).run(fatal, until(async || broker.ready(".dead").await > 0));
        tokio::select! {
            () = crash.notified() => {}
            result = consuming => return result.map(|()| exits).unwrap(),
        }
    }
    10
}

#[tokio::test]
async fn messages_that_an_operator_has_viewed_still_run() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(10)).await;
    view(&broker, 10, 5).await;
    assert_eq!(outcomes(&broker, 10).await, (10, 0));
}

#[tokio::test]
async fn a_shutdown_does_not_store_the_views_of_a_prefetched_message_as_crashes() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(1)).await;
    view(&broker, 1, 5).await;
    let mut idle = started(connect(&broker).await).await;
    until(async || broker.ready("").await == 0).await;
    idle.close().await.unwrap();
    assert_eq!(outcomes(&broker, 1).await, (1, 0));
}

#[tokio::test]
async fn a_requeued_neighbor_that_is_then_viewed_still_runs() {
    let broker = Quorum::start().await.0;
    broker.publish(&[with_crashes(Message::new("0"), 2)]).await;
    view(&broker, 1, 3).await;
    assert_eq!(outcomes(&broker, 1).await, (1, 0));
}

#[tokio::test]
async fn a_message_that_is_viewed_before_and_after_its_copy_still_runs() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(1)).await;
    view(&broker, 1, 5).await;
    let mut source = started(connect(&broker).await).await;
    let mut copy = next(&source).await;
    assert!(copy.message.header("x-delivery-count").is_none(), "it is a copy");
    copy.history = History::parse(&format!("0:0:0:{}:", copy.crashes)).unwrap();
    source.hand_back(&copy).await.unwrap();
    source.close().await.unwrap();
    view(&broker, 1, 4).await;
    assert_eq!(outcomes(&broker, 1).await, (1, 0));
}

#[tokio::test]
async fn a_fatal_message_ends_eight_consumers_of_a_quorum_queue() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(1)).await;
    assert_eq!(exits(&broker).await, 8);
}

#[tokio::test]
async fn the_owners_delivery_limit_stops_a_fatal_message() {
    let broker = Quorum::start().await.0;
    broker.declare_quorum_with("x-delivery-limit", AMQPValue::LongInt(2)).await;
    broker.publish(&numbers(1)).await;
    assert_eq!(exits(&broker).await, 3);
}

#[tokio::test]
async fn an_old_delivery_count_does_not_condemn_a_harmless_message() {
    let broker = Classic::start().await.0;
    broker.publish(&[Message::new("0").with_header("x-delivery-count", "20")]).await;
    next(&started(connect(&broker).await).await).await;
    assert_eq!(outcomes(&broker, 1).await, (1, 0));
}

#[tokio::test]
async fn an_old_delivery_count_does_not_hide_a_fatal_message() {
    let broker = Classic::start().await.0;
    broker.publish(&[Message::new("0").with_header("x-delivery-count", "1")]).await;
    assert_eq!(exits(&broker).await, 5);
}

#[tokio::test]
async fn a_fatal_message_that_is_too_large_to_copy_is_stopped_by_the_brokers_count() {
    let broker = Quorum::start().await.0;
    let large = vec![b'x'; broker.connection.configuration().frame_max() as usize - 1000];
    broker.publish(&[Message::new("0").with_header("large", large)]).await;
    assert_eq!(exits(&broker).await, 5);
}
