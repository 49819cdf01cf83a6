//! When a source cancels its subscription for a suspect, and what that must not cost.

use std::cell::Cell;
use std::future::pending;

use futures_util::StreamExt;
use idem_queue::{RabbitMq, Source, json};
use lapin::options::{BasicConsumeOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use test_support::Proxy;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::crashes::{connect, with_crashes};
use super::members::{Classic, Quorum};
use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{ms, until};

/// Crashes while the fourth of four suspects runs, or the first if it makes the consumer hand the others back.
async fn the_messages_behind_a_suspect_gain_no_crash(broker: &Rabbit, crashes: u32) {
    let fatal = if crashes == 2 { 3 } else { 0 };
    let counts = [crashes, crashes, crashes, crashes, 4, 4, 4];
    let messages = numbers(7).into_iter().zip(counts).map(|(message, crashes)| with_crashes(message, crashes));
    broker.publish(&messages.collect::<Vec<_>>()).await;
    let crash = &Notify::new();
    let handler = json(|n: u32| async move {
        if n == fatal {
            // This gives the broker time to fill the prefetch buffer.
            sleep(ms(500)).await;
            crash.notify_one();
            pending::<()>().await;
        }
        Ok(())
    });
    tokio::select! {
        () = crash.notified() => {}
        result = consumer(connect(broker).await).run(handler, pending::<()>()) => panic!("{result:?}"),
    }
    let source = started(connect(broker).await).await;
    let mut gained = Vec::new();
    while gained.len() < 3 {
        let delivery = next(&source).await;
        if delivery.message.id.unwrap().as_str() >= "id-4" {
            gained.push(delivery.crashes);
        }
    }
    assert_eq!(gained, [0; 3]);
}

#[tokio::test]
async fn handing_neighbors_back_prefetches_nothing() {
    the_messages_behind_a_suspect_gain_no_crash(&Classic::start().await.0, 3).await;
}

#[tokio::test]
async fn acknowledging_harmless_suspects_prefetches_nothing() {
    the_messages_behind_a_suspect_gain_no_crash(&Classic::start().await.0, 2).await;
}

/// Runs a harmless suspect and the nine messages behind it, and returns the number of subscribers while it ran.
async fn subscribers_during_a_suspect(broker: &Rabbit, source: RabbitMq, concurrency: u16) -> u32 {
    let mut messages = numbers(10);
    messages[0] = with_crashes(messages[0].clone(), 2);
    broker.publish(&messages).await;
    let ledger = &Ledger::new();
    let seen = &Cell::new(None);
    let handler = json(|n| async move {
        if n == 0 {
            seen.set(Some(broker.subscribers().await));
        }
        ledger.book(n).await
    });
    consumer(source).concurrency(concurrency).run(handler, ledger.handled(10)).await.unwrap();
    assert_eq!(ledger.calls.get(), 10, "nothing is redelivered");
    seen.get().unwrap()
}

#[tokio::test]
async fn only_a_source_that_prefetches_unsubscribes_for_a_suspect() {
    // A quorum queue keeps counting a cancelled subscriber until its messages are settled.
    let broker = Classic::start().await.0;
    assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 4).await, 0);
    assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 1).await, 1);
}

#[tokio::test]
async fn a_suspect_does_not_delete_an_auto_delete_queue() {
    let broker = Quorum::start().await.0;
    let channel = broker.connection.create_channel().await.unwrap();
    for durable in [true, false] {
        broker.delete("").await;
        let options = QueueDeclareOptions { durable, auto_delete: true, ..QueueDeclareOptions::default() };
        channel.queue_declare(broker.queue.clone().into(), options, FieldTable::default()).await.unwrap();
        assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 4).await, 1);
    }
}

#[tokio::test]
async fn a_suspect_does_not_let_a_queue_expire() {
    let broker = Quorum::start().await.0;
    broker.delete("").await;
    let mut arguments = FieldTable::default();
    arguments.insert("x-expires".into(), AMQPValue::LongInt(600_000));
    arguments.insert("x-max-length".into(), AMQPValue::LongInt(1_000));
    let channel = broker.connection.create_channel().await.unwrap();
    channel.queue_declare(broker.queue.clone().into(), QueueDeclareOptions::durable(), arguments).await.unwrap();
    assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 4).await, 1);
}

#[tokio::test]
async fn a_user_who_may_not_declare_queues_stays_subscribed_to_any_classic_queue() {
    SERVER.control(&["add_user", "worker", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "worker", "^$", ".*", ".*"]).unwrap();
    let broker = Classic::start().await.0;
    let url = SERVER.url().replace("//", "//worker:secret@");
    let channel = broker.connection.create_channel().await.unwrap();
    for auto_delete in [true, false] {
        broker.delete("").await;
        let options = QueueDeclareOptions { auto_delete, ..QueueDeclareOptions::durable() };
        channel.queue_declare(broker.queue.clone().into(), options, FieldTable::default()).await.unwrap();
        let source = RabbitMq::connect(dial(&url), &broker.queue).await.unwrap();
        assert_eq!(subscribers_during_a_suspect(&broker, source, 4).await, 1);
    }
}

#[tokio::test]
async fn a_paused_source_returns_what_it_has_prefetched_and_outlasts_a_lost_connection() {
    let broker = Classic::start().await.0;
    let proxy = Proxy::start(SERVER.port()).unwrap();
    let url = format!("amqp://127.0.0.1:{}/%2f", proxy.port());
    let mut source = started(RabbitMq::connect(dial(&url), &broker.queue).await.unwrap()).await;
    broker.publish(&numbers(3)).await;
    next(&source).await;
    until(async || broker.ready("").await == 0).await;
    assert_eq!([source.pause().await.unwrap().len(), source.pause().await.unwrap().len()], [2, 0]);

    proxy.cut();
    assert_eq!(next(&source).await.crashes, 1);
    source.pause().await.unwrap();
    source.close().await.unwrap();
}

#[tokio::test]
async fn the_single_active_consumer_of_a_quorum_queue_keeps_its_turn() {
    let broker = Quorum::start().await.0;
    broker.declare_quorum_with("x-single-active-consumer", AMQPValue::Boolean(true)).await;
    let active = started(connect(&broker).await).await;
    broker.publish(&numbers(1)).await;
    let _suspect = next(&active).await;
    let channel = broker.connection.create_channel().await.unwrap();
    let options = BasicConsumeOptions::default();
    let standby = channel.basic_consume(broker.queue.clone().into(), "".into(), options, FieldTable::default());
    let mut standby = standby.await.unwrap();

    active.pause().await.unwrap();
    broker.publish(&numbers(1)).await;
    tokio::select! {
        _ = next(&active) => {}
        _ = standby.next() => panic!("the next consumer has taken over"),
    }
}

/// Fills the prefetch window of `busy`, pauses and resumes it, and expects another source to receive the next message.
async fn a_pause_leaves_new_messages_to_others(broker: &Rabbit, mut busy: RabbitMq) {
    busy.start(2).await.unwrap();
    broker.publish(&numbers(3)).await;
    let _running = [next(&busy).await, next(&busy).await];
    assert!(busy.pause().await.unwrap().is_empty());
    assert!(busy.receive(1).await.unwrap().is_empty());
    let idle = started(connect(broker).await).await;
    tokio::select! {
        _ = next(&idle) => {}
        _ = next(&busy) => panic!("the busy source has prefetched another message"),
    }
}

#[tokio::test]
async fn a_suspect_does_not_widen_the_prefetch_window_of_a_quorum_queue() {
    let broker = Quorum::start().await.0;
    a_pause_leaves_new_messages_to_others(&broker, connect(&broker).await).await;
}

#[tokio::test]
async fn a_source_can_stay_subscribed_to_a_classic_queue() {
    let broker = Classic::start().await.0;
    let source = connect(&broker).await.stay_subscribed_for_suspects(true);
    a_pause_leaves_new_messages_to_others(&broker, source).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_pause_outlasts_an_expires_policy() {
    let broker = Classic::start().await.0;
    let source = started(connect(&broker).await).await;
    broker.publish(&numbers(30)).await;
    let _suspect = next(&source).await;
    SERVER.control(&["set_policy", "expiry", &format!("^{}$", broker.queue), r#"{"expires": 10000}"#]).unwrap();

    source.pause().await.unwrap();
    assert_eq!(broker.subscribers().await, 0);
    let waiting = broker.ready("").await;
    sleep(ms(15_000)).await;
    assert_eq!(broker.ready("").await, waiting);
    assert!(waiting >= 14, "{waiting}");
}
