//! What a source does with its subscription and its messages during a shutdown.

use idem_queue::{History, RabbitMq, Source};
use lapin::options::QueueDeclareOptions;
use lapin::types::{AMQPValue, FieldTable};

use super::{Rabbit, SERVER, next};
use crate::suite::{Broker, numbers};
use crate::{ms, until};

async fn open(broker: &Rabbit, unsubscribes: bool, concurrency: u16) -> RabbitMq {
    let mut source = broker.open("").await.unsubscribe_on_shutdown(unsubscribes);
    source.start(concurrency).await.unwrap();
    source
}

#[tokio::test]
async fn a_source_unsubscribes_early_only_on_request_and_if_it_prefetches() {
    let broker = Rabbit::start().await;
    for (unsubscribes, concurrency, subscribers) in [(false, 4, 1), (true, 1, 1), (true, 4, 0)] {
        let mut source = open(&broker, unsubscribes, concurrency).await;
        broker.publish(&numbers(1)).await;
        source.ack(&next(&source).await).await.unwrap();
        source.stop().await.unwrap();
        assert_eq!(broker.subscribers().await, subscribers);
        source.close().await.unwrap();
    }
}

#[tokio::test]
async fn after_unsubscribing_neither_prefetched_messages_nor_retries_wait_in_the_process() {
    let broker = Rabbit::start().await;
    let mut source = open(&broker, true, 16).await;
    broker.publish(&numbers(4)).await;
    let early = next(&source).await;
    let late = next(&source).await;
    source.retry(&early, ms(0)).await.unwrap();
    until(async || broker.ready("").await == 0).await;
    source.stop().await.unwrap();
    source.retry(&late, ms(0)).await.unwrap();
    until(async || broker.ready("").await == 4).await;
    source.close().await.unwrap();
}

#[tokio::test]
async fn closing_repeats_a_copy_that_failed_when_the_source_unsubscribed() {
    let broker = Rabbit::start().await;
    let mut source = broker.open("").await.unsubscribe_on_shutdown(true);
    broker.delete(".retry.250").await;
    // This delay queue rejects every copy, because the source cannot subscribe to it while it is another connection's.
    let owner = Rabbit::connect(&SERVER.url(), &broker.queue).await;
    let mut full = FieldTable::default();
    full.insert("x-max-length".into(), AMQPValue::LongInt(0));
    full.insert("x-overflow".into(), AMQPValue::LongString("reject-publish".into()));
    let exclusive = QueueDeclareOptions { exclusive: true, ..QueueDeclareOptions::default() };
    let channel = owner.connection.create_channel().await.unwrap();
    channel.queue_declare(format!("{}.retry.250", broker.queue).into(), exclusive, full).await.unwrap();

    source.start(4).await.unwrap();
    broker.publish(&numbers(1)).await;
    source.retry(&next(&source).await, ms(0)).await.unwrap();
    source.stop().await.unwrap();
    owner.delete(".retry.250").await;
    source.close().await.unwrap();
    assert_eq!(next(&open(&broker, false, 1).await).await.crashes, 0);
}

#[tokio::test]
async fn a_message_that_is_handed_back_keeps_its_history_and_waits_for_the_end_of_the_subscription() {
    let broker = Rabbit::start().await;
    let mut source = open(&broker, false, 1).await;
    broker.publish(&numbers(2)).await;
    let mut delivery = next(&source).await;
    let history = History::parse("1:1:1:2:").unwrap();
    delivery.history = history;
    source.hand_back(&delivery).await.unwrap();
    tokio::time::sleep(ms(200)).await;
    assert_eq!(broker.ready("").await, 1, "the next message is not sent to this source");
    source.close().await.unwrap();

    let source = open(&broker, false, 2).await;
    let deliveries = [next(&source).await, next(&source).await];
    assert_eq!(
        deliveries.map(|delivery| (delivery.crashes, delivery.history)),
        [(0, History::default()), (0, history)]
    );
}
