//! Checks the dead-letter topic, because compaction would delete dead letters.

use std::sync::Arc;
use std::time::Duration;

use rdkafka::error::{KafkaError, KafkaResult};
use rdkafka::{ClientConfig, ClientContext};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;
use tokio::time::sleep;

use super::client::{OpenHandle, run_on_thread};
use super::inspector::{Inspector, is_refusal};
use crate::error::QueueError;

/// Kept short, because a source cannot close while it is checking its dead-letter topic.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The dead-letter topic of a source that has started.
pub(super) struct DeadTopic<C> {
    name: String,
    config: ClientConfig,
    context: Arc<C>,
    /// Set once the topic has been found. It is `false` if the broker does not reveal the topic's settings.
    is_compacted: OnceCell<bool>,
}

impl<C: ClientContext + 'static> DeadTopic<C> {
    pub(super) fn new(name: &str, config: &ClientConfig, context: &Arc<C>) -> Self {
        let context = Arc::clone(context);
        Self { name: name.to_owned(), config: config.clone(), context, is_compacted: OnceCell::new() }
    }

    /// Fails if a check has found that the topic is compacted.
    pub(super) fn refuse_if_compacted(&self) -> Result<(), QueueError> {
        if self.is_compacted.get() == Some(&true) {
            return Err(QueueError::client(format!(
                "the dead-letter topic {:?} is compacted, which deletes dead letters; set its `cleanup.policy` to \
                 `delete`, or choose another topic with `Kafka::dead_letter_topic`",
                self.name
            )));
        }
        Ok(())
    }

    /// Checks the topic as soon as the cluster replies, and warns if it is missing or forbidden.
    pub(super) async fn check_at_startup(self: Arc<Self>, queue: String, open: OpenHandle) {
        while let Err(error) = self.check(&open).await {
            if is_refusal(&error) {
                return tracing::warn!(
                    queue,
                    topic = self.name,
                    %error,
                    "cannot use the dead-letter topic; until it is created or allowed, a dead letter blocks its partition"
                );
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Finds out whether the topic is compacted, unless an earlier check has. Waits for a check that is running.
    pub(super) async fn check(&self, open: &OpenHandle) -> KafkaResult<()> {
        self.is_compacted.get_or_try_init(|| self.describe(open.clone())).await.map(drop)
    }

    async fn describe(&self, open: OpenHandle) -> KafkaResult<bool> {
        let name = self.name.clone();
        let config = self.config.clone();
        let context = Arc::clone(&self.context);
        let runtime = Handle::current();
        let described = run_on_thread(move || {
            // `open` is declared first, so that it is dropped after the clients.
            let mut open = open;
            let inspector = Inspector::new(&config, &context, None)?.with_timeout(CHECK_TIMEOUT);
            inspector.partitions(&name)?;
            Ok(runtime.block_on(async {
                tokio::select! {
                    biased;
                    _ = open.changed() => false,
                    is_compacted = inspector.is_compacted(&name) => is_compacted == Some(true),
                }
            }))
        });
        described.await.unwrap_or(Err(KafkaError::Canceled))
    }
}
