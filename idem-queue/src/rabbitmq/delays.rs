//! Declares the delay queues and keeps them from expiring.

use std::time::Duration;

use futures_util::StreamExt;
use lapin::options::BasicRejectOptions;
use lapin::{Channel, Connection};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::queues;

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
    /// Runs for as long as the queue is known to exist.
    keeper: Mutex<JoinSet<()>>,
}

impl DelayQueue {
    pub(super) fn all(queue: &str) -> Vec<Self> {
        let tier = |millis: u32| Self {
            name: format!("{queue}.retry.{millis}"),
            max: Duration::from_millis(millis.into()),
            keeper: Mutex::default(),
        };
        TIERS.map(tier).into()
    }

    /// Returns whether `name` is a delay queue in which a message can outlast several subscribers.
    pub(super) fn is_long(name: &str) -> bool {
        name.rsplit_once(".retry.").is_some_and(|(_, millis)| millis.parse().is_ok_and(|max| TIERS[1..].contains(&max)))
    }

    /// Subscribes unless a subscription is active. With a `target`, declares the queue if it is missing.
    pub(super) async fn keep(&self, connection: &Connection, target: Option<&str>) -> lapin::Result<()> {
        let mut keeper = self.keeper.lock().await;
        keeper.try_join_next();
        if keeper.is_empty() {
            if target.is_some() {
                queues::ensure(connection, &self.name, target).await?;
            }
            keeper.spawn(requeue_all(queues::subscribe(connection, &self.name, 1).await?, self.max));
        }
        Ok(())
    }

    pub(super) async fn release(&self) {
        self.keeper.lock().await.shutdown().await;
    }
}

/// Requeues each delivery after a quarter of its delay. A requeued message keeps its deadline, so it expires well
/// before the delivery limit, which would also move it to the work queue.
async fn requeue_all((_channel, mut consumer): (Channel, lapin::Consumer), max: Duration) {
    while let Some(Ok(delivery)) = consumer.next().await {
        let millis = delivery.properties.expiration().as_ref().and_then(|millis| millis.as_str().parse().ok());
        sleep(millis.map_or(max, Duration::from_millis).min(max) / 4).await;
        if delivery.reject(BasicRejectOptions { requeue: true }).await.is_err() {
            return;
        }
    }
}
