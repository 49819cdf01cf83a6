//! Polls the client on its own task, so that slow handlers and long retries never exceed `max.poll.interval.ms`.

use std::sync::{Arc, Weak};
use std::time::Duration;

use rdkafka::consumer::{Consumer, StreamConsumer};
use rdkafka::error::{KafkaError, KafkaResult, RDKafkaErrorCode};
use rdkafka::{ClientContext, Message, TopicPartitionList};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle, coop, spawn_blocking};
use tokio::time::interval;

use super::context::Context;
use super::record::Record;
use crate::error::QueueError;

const RESUME_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type Client<C> = StreamConsumer<Context<C>>;

/// Owns the client. Dropping the poller closes the client in the background.
pub(super) struct Poller<C: ClientContext> {
    pub(super) client: Weak<Client<C>>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), JoinError>>,
}

impl<C: ClientContext + 'static> Poller<C> {
    pub(super) fn spawn(client: Client<C>, topic: String) -> Self {
        let client = Arc::new(client);
        let weak = Arc::downgrade(&client);
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            tokio::select! {
                _ = stopped => {}
                result = poll(&client, &topic) => client.context().shared.lock().fatal = result.err(),
            }
            // Dropping the client blocks while it commits the stored offsets and leaves the group.
            spawn_blocking(move || drop(client)).await
        });
        Self { client: weak, stop, task }
    }

    pub(super) fn has_stopped(&self) -> bool {
        self.task.is_finished()
    }

    pub(super) async fn close(self) -> Result<(), QueueError> {
        drop(self.stop);
        self.task.await.and_then(|closed| closed).map_err(QueueError::client)
    }
}

/// Runs until a fatal error. Rebalance callbacks run inside `recv`, so they cannot race with a pause or a resume.
async fn poll<C: ClientContext + 'static>(client: &Client<C>, topic: &str) -> KafkaResult<()> {
    let shared = &client.context().shared;
    let list = |partition| {
        let mut list = TopicPartitionList::new();
        list.add_partition(topic, partition);
        list
    };
    let mut ticks = interval(RESUME_INTERVAL);
    loop {
        coop::consume_budget().await;
        tokio::select! {
            _ = ticks.tick() => {
                let resumable = shared.lock().take_resumable();
                resumable.into_iter().try_for_each(|partition| client.resume(&list(partition)))?;
            }
            received = client.recv() => match received {
                Ok(record) => {
                    if shared.lock().push(record.partition(), record.offset(), Record::read(&record)) {
                        client.pause(&list(record.partition()))?;
                    }
                    shared.changed.notify_one();
                }
                Err(KafkaError::PartitionEOF(_)) => {}
                Err(error) if is_fatal(&error) => return Err(error),
                Err(error) => tracing::warn!(queue = topic, %error, "Kafka request failed; the client will retry"),
            },
        }
    }
}

pub(super) fn is_fatal(error: &KafkaError) -> bool {
    use RDKafkaErrorCode as Code;
    matches!(
        error,
        KafkaError::MessageConsumptionFatal(_)
            | KafkaError::MessageConsumption(
                Code::Fatal
                    | Code::Authentication
                    | Code::TopicAuthorizationFailed
                    | Code::GroupAuthorizationFailed
                    | Code::UnknownTopicOrPartition
                    | Code::AutoOffsetReset
                    // librdkafka can skip a batch that it cannot decode, and a later offset would commit past it.
                    | Code::BadCompression
                    | Code::BadMessage
                    | Code::NotImplemented
            )
    )
}
