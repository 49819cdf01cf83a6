//! Deploys during a long job.

use std::future::pending;

use idem_queue::{History, Message, QueueError, Source};
use tokio::sync::Notify;

use super::{Broker, consumer, next, numbers};
use crate::{AppError, ms};

pub(crate) async fn deploys_that_cancel_a_handler_add_no_crash_and_no_failure(broker: &impl Broker) {
    broker.publish(&numbers(1)).await;
    let started = &Notify::new();
    let endless = |_: Message| async {
        started.notify_one();
        pending::<Result<(), AppError>>().await
    };
    for _ in 0..5 {
        let result = consumer(broker.source().await).shutdown_timeout(ms(10)).run(endless, started.notified()).await;
        assert!(matches!(result, Err(QueueError::ShutdownTimeout)), "{result:?}");
    }
    let mut source = broker.source().await;
    source.start(1).await.unwrap();
    let delivery = next(&source).await;
    assert_eq!((delivery.crashes, delivery.history), (0, History::default()));
    source.ack(&delivery).await.unwrap();
    source.close().await.unwrap();
}

/// Kafka does not pass this, because a member keeps its partitions until it closes.
#[cfg(any(feature = "lapin", feature = "redis-streams"))]
pub(crate) async fn new_messages_do_not_wait_for_a_consumer_that_is_shutting_down(broker: &impl Broker) {
    let ledger = &super::Ledger::new();
    let started = &Notify::new();
    let signalled = &Notify::new();
    let during_job = &std::cell::Cell::new(0);
    let long_job = |message: Message| async move {
        if message.payload != "long" {
            return ledger.book(serde_json::from_slice(&message.payload).unwrap()).await;
        }
        started.notify_one();
        _ = tokio::time::timeout(ms(60_000), ledger.handled(30)).await;
        during_job.set(ledger.calls.get());
        Ok(())
    };
    let signal = async {
        started.notified().await;
        signalled.notify_one();
    };
    broker.publish(&[Message::new("long")]).await;
    let leaving = async {
        let consumer = consumer(broker.source().await).concurrency(16).shutdown_timeout(ms(120_000));
        consumer.run(long_job, signal).await.unwrap();
    };
    let staying = async {
        signalled.notified().await;
        broker.publish(&numbers(30)).await;
        consumer(broker.source().await).run(idem_queue::json(|n| ledger.book(n)), ledger.handled(30)).await.unwrap();
    };
    tokio::join!(Box::pin(leaving), Box::pin(staying));
    assert_eq!(during_job.get(), 30);
    ledger.assert_booked_once(30, broker).await;
}
