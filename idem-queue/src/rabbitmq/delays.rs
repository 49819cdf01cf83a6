//! Declares the delay queues and keeps them from expiring.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use lapin::options::{BasicCancelOptions, BasicNackOptions};
use lapin::protocol::constants::REPLY_SUCCESS;
use tokio::sync::{Mutex, oneshot};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::queues;
use super::refusals::Refusals;
use super::session::{Session, Subscriber};

/// The maximum delay of each delay queue, in milliseconds. A message expires only at the head of its queue, so short
/// delays must not share a queue with long ones.
const TIERS: [u32; 8] = [250, 1_000, 4_000, 16_000, 64_000, 256_000, 1_024_000, 4_096_000];

/// A queue that returns expired messages to the work queue.
///
/// An `expires` policy deletes an unused queue with its messages. Publishing does not count as use, so each source
/// subscribes to its delay queues.
pub(super) struct DelayQueue {
    pub(super) name: String,
    pub(super) max: Duration,
    subscription: Mutex<Subscription>,
}

#[derive(Default)]
struct Subscription {
    /// The subscription's task, which runs for as long as the queue is known to exist.
    task: JoinSet<lapin::Result<()>>,
    /// Dropping this makes the task unsubscribe.
    stop: Option<oneshot::Sender<()>>,
    declaring: Refusals,
    subscribing: Refusals,
}

impl DelayQueue {
    pub(super) fn all(queue: &str) -> Vec<Self> {
        let tier = |millis: u32| Self {
            name: format!("{queue}.retry.{millis}"),
            max: Duration::from_millis(millis.into()),
            subscription: Mutex::default(),
        };
        TIERS.map(tier).into()
    }

    /// Returns whether `name` is a delay queue other than the shortest. A message waits in such a queue long enough for
    /// several subscribers to receive it and exit, and each exit raises its delivery count.
    pub(super) fn is_long(name: &str) -> bool {
        name.rsplit_once(".retry.").is_some_and(|(_, millis)| millis.parse().is_ok_and(|max| TIERS[1..].contains(&max)))
    }

    /// Subscribes to this queue, unless a subscription is active. If the queue is missing, first declares it so that
    /// its expired messages move to `target`.
    pub(super) async fn ensure_subscribed(&self, connection: &Arc<Session>, target: &str) -> lapin::Result<()> {
        let mut subscription = self.subscription.lock().await;
        subscription.task.try_join_next();
        if subscription.task.is_empty() {
            subscription.declaring.send(queues::ensure(connection, &self.name, Some(target))).await?;
            let subscriber = subscription.subscribing.send(queues::subscribe(connection, &self.name, 1)).await?;
            let (stop, stopped) = oneshot::channel();
            subscription.task.spawn(stay_subscribed(subscriber, self.max, stopped));
            subscription.stop = Some(stop);
        }
        Ok(())
    }

    /// Unsubscribes, and waits until the broker has requeued the message that this subscription held.
    pub(super) async fn unsubscribe(&self) {
        let mut subscription = self.subscription.lock().await;
        subscription.stop = None;
        subscription.task.join_next().await;
    }

    /// Drops the subscription without waiting for the broker, and ends any backoff.
    pub(super) async fn release(&self) {
        let mut subscription = self.subscription.lock().await;
        subscription.task.shutdown().await;
        *subscription = Subscription::default();
    }
}

async fn stay_subscribed(
    mut subscriber: Subscriber,
    max: Duration,
    stopped: oneshot::Receiver<()>,
) -> lapin::Result<()> {
    let Subscriber { channel, consumer, .. } = &mut subscriber;
    tokio::select! {
        ended = requeue_all(consumer, max) => return ended,
        _ = stopped => {}
    }
    channel.basic_cancel(consumer.tag(), BasicCancelOptions::default()).await?;
    // Requeue the held message explicitly. Closing the channel would requeue it too, but it would then reach the work
    // queue marked as a redelivery, which counts as a crash.
    channel.basic_nack(0, BasicNackOptions { multiple: true, requeue: true }).await?;
    channel.close(REPLY_SUCCESS, "OK".into()).await
}

/// Holds each message that the subscription receives for a quarter of its delay, and then requeues it so that it can
/// expire. A requeued message keeps its deadline, so it expires after a few requeues, well before the queue's delivery
/// limit. Even if it reached that limit, the broker would move it to the work queue rather than drop it.
async fn requeue_all(consumer: &mut lapin::Consumer, max: Duration) -> lapin::Result<()> {
    while let Some(delivery) = consumer.next().await.transpose()? {
        let millis = delivery.properties.expiration().as_ref().and_then(|millis| millis.as_str().parse().ok());
        sleep(millis.map_or(max, Duration::from_millis).min(max) / 4).await;
        delivery.nack(BasicNackOptions { multiple: false, requeue: true }).await?;
    }
    Ok(())
}
