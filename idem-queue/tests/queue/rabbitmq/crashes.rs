//! Which redeliveries count as crashes, and against which messages. Dropping a consumer stands in for a crash.

use std::cell::Cell;
use std::future::pending;

use idem_queue::{Message, RabbitMq, Source, json};
use lapin::options::{BasicGetOptions, BasicRejectOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use test_support::Proxy;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::members::{Classic, Quorum};
use super::{Rabbit, SERVER, dial, next, started};
use crate::suite::{Broker, Ledger, consumer, numbers};
use crate::{AppError, ms, until};

fn with_crashes(message: Message, crashes: u32) -> Message {
    message.with_header("idem-history", format!("0:0:0:{crashes}:"))
}

async fn connect(broker: &Rabbit) -> RabbitMq {
    RabbitMq::connect(dial(&SERVER.url()), &broker.queue).await.unwrap()
}

/// Receives the messages and requeues them, as "Get messages" in the management UI does.
async fn view_five_times(broker: &Rabbit, count: usize) {
    let channel = broker.connection.create_channel().await.unwrap();
    for _ in 0..5 {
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
async fn exits(broker: &Rabbit, open: impl AsyncFn(u32) -> RabbitMq) -> u32 {
    for exits in 0..10 {
        let crash = &Notify::new();
        let fatal = |_: Message| async {
            crash.notify_one();
            pending::<Result<(), AppError>>().await
        };
        let consuming = consumer(open(exits).await).run(fatal, until(async || broker.ready(".dead").await > 0));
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
    view_five_times(&broker, 10).await;
    assert_eq!(outcomes(&broker, 10).await, (10, 0));
}

#[tokio::test]
async fn a_shutdown_does_not_store_the_views_of_a_prefetched_message_as_crashes() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(1)).await;
    view_five_times(&broker, 1).await;
    let mut idle = started(connect(&broker).await).await;
    until(async || broker.ready("").await == 0).await;
    idle.close().await.unwrap();
    assert_eq!(outcomes(&broker, 1).await, (1, 0));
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
    assert_eq!(exits(&broker, async |_| connect(&broker).await).await, 5);
}

#[tokio::test]
async fn a_fatal_message_that_is_too_large_to_copy_is_stopped_by_the_brokers_count() {
    let broker = Quorum::start().await.0;
    let large = vec![b'x'; broker.connection.configuration().frame_max() as usize - 1000];
    broker.publish(&[Message::new("0").with_header("large", large)]).await;
    assert_eq!(exits(&broker, async |_| connect(&broker).await).await, 5);
}

/// A source from `new` counts as every source of 0.1.8 does on a quorum queue.
#[tokio::test]
async fn a_fatal_message_is_stopped_beside_a_source_that_trusts_the_brokers_count() {
    let broker = Quorum::start().await.0;
    broker.publish(&numbers(1)).await;
    let alternate = async |exits: u32| if exits % 2 == 1 { connect(&broker).await } else { broker.open("").await };
    let exits = exits(&broker, alternate).await;
    assert!((5..10).contains(&exits), "{exits}");
}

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
    the_messages_behind_a_suspect_gain_no_crash(&Quorum::start().await.0, 2).await;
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
async fn only_a_source_from_connect_that_prefetches_unsubscribes_for_a_suspect() {
    // A quorum queue keeps counting a cancelled subscriber until its messages are settled.
    let broker = Classic::start().await.0;
    assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 4).await, 0);
    assert_eq!(subscribers_during_a_suspect(&broker, connect(&broker).await, 1).await, 1);
    assert_eq!(subscribers_during_a_suspect(&broker, broker.open("").await, 4).await, 1);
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
async fn a_user_who_may_not_declare_queues_can_pause() {
    SERVER.control(&["add_user", "worker", "secret"]).unwrap();
    SERVER.control(&["set_permissions", "worker", "^$", ".*", ".*"]).unwrap();
    let broker = Classic::start().await.0;
    let source = RabbitMq::connect(dial(&SERVER.url().replace("//", "//worker:secret@")), &broker.queue).await;
    assert_eq!(subscribers_during_a_suspect(&broker, source.unwrap(), 4).await, 0);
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
