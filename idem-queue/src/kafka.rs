//! The Kafka adapter.

mod context;
mod partitions;
mod poller;
pub(crate) mod publisher;
mod record;
mod redrive;

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, iter};

use rdkafka::client::DefaultClientContext;
use rdkafka::consumer::Consumer;
use rdkafka::{ClientConfig, ClientContext, Offset, TopicPartitionList};
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::disposition::Reason;
use crate::error::{QueueError, require};
use crate::source::{Delivery, Source};
use context::Context;
use partitions::{Receipt, Shared};
use poller::{Client, Poller};
use publisher::{KafkaPublisher, check_topic};

/// Also the resolution of retry delays.
const RECEIVE_TIMEOUT: Duration = Duration::from_millis(50);

/// Consumes a Kafka topic as a member of a consumer group.
///
/// Partitions are handled concurrently, and the records of each partition in order, so a retry delays the records
/// behind it. An offset is stored only after its record has been handled or dead-lettered. Failure counts are held in
/// memory and restart after a rebalance.
pub struct Kafka<C: ClientContext + 'static = DefaultClientContext> {
    config: ClientConfig,
    context: Arc<C>,
    topic: String,
    dead_topic: String,
    publisher: KafkaPublisher<Context<C>>,
    shared: Arc<Shared>,
    poller: Option<Poller<C>>,
}

impl Kafka {
    /// Creates a source whose consumer and dead-letter producer both use `config`.
    ///
    /// Unless `config` sets them, `auto.offset.reset` is `earliest`, `message.timeout.ms` is 30 seconds, and only
    /// the broker limits the size of a dead letter.
    ///
    /// # Errors
    ///
    /// Fails if `group.id` is missing, `transactional.id` is set, `auto.commit.interval.ms` is zero, or `config`
    /// contradicts `enable.auto.offset.store=false`, `enable.auto.commit=true` or `acks=all`.
    pub fn new(config: &ClientConfig, topic: &str) -> Result<Self, QueueError> {
        Self::with_context(config, topic, DefaultClientContext)
    }
}

impl<C: ClientContext + 'static> Kafka<C> {
    /// Like [`new`](Kafka::new), but sends logs, statistics, errors and OAuth token requests to `context`.
    pub fn with_context(config: &ClientConfig, topic: &str, context: C) -> Result<Self, QueueError> {
        check_topic(topic)?;
        let (config, context) = (complete(config)?, Arc::new(context));
        let mut producer_config = config.clone();
        if config.get("message.max.bytes").is_none() {
            // Leave the limit to the broker. A record that the client refuses to dead-letter blocks its partition.
            producer_config.set("message.max.bytes", "1000000000");
        }
        let producer =
            producer_config.create_with_context(Context::new(&context, Arc::default())).map_err(QueueError::client)?;
        Ok(Self {
            config,
            context,
            topic: topic.to_owned(),
            dead_topic: format!("{topic}.dead"),
            publisher: KafkaPublisher::new(producer),
            shared: Arc::default(),
            poller: None,
        })
    }

    /// Sets the dead-letter topic, which you must create. The default is `<topic>.dead`.
    #[must_use]
    pub fn dead_letter_topic(mut self, topic: &str) -> Self {
        topic.clone_into(&mut self.dead_topic);
        self
    }

    /// Copies up to `limit` of the current dead letters back to the topic, and returns how many it copied.
    ///
    /// Every group on the topic receives them again. Progress is committed for the group `<group.id>.redrive`.
    /// Cancellation can duplicate a message but cannot lose one.
    pub async fn redrive(&self, limit: usize) -> Result<usize, QueueError> {
        self.check_dead_topic()?;
        let mut config = self.config.clone();
        config
            .set("group.id", format!("{}.redrive", self.config.get("group.id").unwrap_or_default()))
            .remove("group.instance.id")
            .set("enable.auto.commit", "false")
            .set("enable.partition.eof", "true")
            .set("auto.offset.reset", "earliest");
        let (context, topic) = (Context::new(&self.context, Arc::default()), self.dead_topic.clone());
        let (sender, mut records) = mpsc::channel(1);
        let reader = spawn_blocking(move || {
            redrive::drain(&config.create_with_context(context)?, &topic, limit, |record| {
                let (confirm, confirmed) = oneshot::channel();
                sender.blocking_send((record, confirm)).is_ok() && confirmed.blocking_recv().is_ok()
            })
        });
        while let Some((record, confirm)) = records.recv().await {
            self.publisher.send(&self.topic, &[record]).await?;
            let _ = confirm.send(());
        }
        reader.await.map_err(QueueError::client)?.map_err(QueueError::client)
    }

    fn check_dead_topic(&self) -> Result<(), QueueError> {
        require(self.dead_topic != self.topic, "the dead-letter topic must differ from the consumed topic")?;
        check_topic(&self.dead_topic)
    }

    fn available(&self, max: usize) -> Result<Vec<Delivery<Receipt>>, QueueError> {
        let poller = self.poller.as_ref().ok_or(QueueError::Config("call `start` before `receive`"))?;
        let mut partitions = self.shared.lock();
        match partitions.fatal.take() {
            Some(error) => Err(QueueError::client(error)),
            None if poller.has_stopped() => Err(QueueError::client("the Kafka polling task has stopped")),
            None => Ok(iter::from_fn(|| partitions.deliver()).take(max).collect()),
        }
    }
}

/// Adds the adapter's defaults, and rejects settings that would lose records or never commit them.
fn complete(config: &ClientConfig) -> Result<ClientConfig, QueueError> {
    require(config.get("group.id").is_some_and(|group| !group.is_empty()), "`group.id` is required")?;
    let mut config = config.clone();
    let defaults: [(&[&str], &str); 3] = [
        (&["enable.auto.offset.store"], "false"),
        (&["auto.offset.reset"], "earliest"),
        (&["message.timeout.ms", "delivery.timeout.ms"], "30000"),
    ];
    for (aliases, value) in defaults {
        if aliases.iter().all(|name| config.get(name).is_none()) {
            config.set(aliases[0], value);
        }
    }
    // librdkafka normalizes aliases and spellings. Its error includes the rejected value, which may be a password.
    let native = config.create_native_config().map_err(|error| match error {
        rdkafka::error::KafkaError::ClientConfig(_, _, name, _) => QueueError::client(format!(
            "the Kafka setting {name:?} is unknown, unsupported by this build, or has an invalid value"
        )),
        _ => QueueError::Config("a Kafka setting contains a NUL byte"),
    })?;
    let has = |name, expected| native.get(name).is_ok_and(|value| value.trim_end_matches('\0') == expected);
    require(
        has("enable.auto.offset.store", "false"),
        "`enable.auto.offset.store` must be false, or unhandled records are committed",
    )?;
    require(
        has("enable.auto.commit", "true"),
        "`enable.auto.commit` must be true; only handled records are committed",
    )?;
    require(
        config.get("auto.commit.interval.ms").is_none_or(|millis| millis.trim().parse() != Ok(0_u32)),
        "`auto.commit.interval.ms` must be positive, or offsets are not committed while the consumer runs",
    )?;
    require(
        config.get("transactional.id").is_none(),
        "`transactional.id` must not be set, or dead letters cannot be written",
    )?;
    require(has("request.required.acks", "-1"), "`acks` must be `all`, or dead letters can be lost")?;
    Ok(config)
}

impl<C: ClientContext + 'static> Source for Kafka<C> {
    type Receipt = Receipt;

    fn name(&self) -> &str {
        &self.topic
    }

    async fn start(&mut self, _concurrency: u16) -> Result<(), QueueError> {
        self.check_dead_topic()?;
        let context = Context::new(&self.context, Arc::clone(&self.shared));
        let client: Client<C> = self.config.create_with_context(context).map_err(QueueError::client)?;
        client.subscribe(&[&self.topic]).map_err(QueueError::client)?;
        self.poller = Some(Poller::spawn(client, self.topic.clone()));
        Ok(())
    }

    async fn receive(&self, max: usize) -> Result<Vec<Delivery<Receipt>>, QueueError> {
        let deliveries = self.available(max)?;
        if deliveries.is_empty() {
            let _ = timeout(RECEIVE_TIMEOUT, self.shared.changed.notified()).await;
        }
        Ok(deliveries)
    }

    async fn ack(&self, delivery: &Delivery<Receipt>) -> Result<(), QueueError> {
        let Some(client) = self.poller.as_ref().and_then(|poller| poller.client.upgrade()) else { return Ok(()) };
        let (receipt, mut next) = (&delivery.receipt, TopicPartitionList::new());
        next.add_partition_offset(&self.topic, receipt.partition, Offset::Offset(receipt.offset + 1))
            .map_err(QueueError::client)?;
        // Hold the lock so that no rebalance can happen between the ownership check and the store.
        let mut partitions = self.shared.lock();
        if partitions.ack(receipt)
            && let Err(error) = client.store_offsets(&next)
        {
            tracing::warn!(queue = self.topic, %error, "failed to store a Kafka offset; the record may be redelivered");
        }
        self.shared.changed.notify_one();
        Ok(())
    }

    async fn retry(&self, delivery: &Delivery<Receipt>, delay: Duration) -> Result<(), QueueError> {
        self.shared.lock().retry(delivery, delay);
        Ok(())
    }

    async fn dead_letter(&self, delivery: &Delivery<Receipt>, reason: &Reason) -> Result<(), QueueError> {
        if !self.shared.lock().is_current(&delivery.receipt) {
            // The partition's new owner receives the record and decides for itself.
            return Ok(());
        }
        self.publisher.send(&self.dead_topic, &[delivery.receipt.record.clone().with_reason(Some(reason))]).await
    }

    async fn close(&mut self) -> Result<(), QueueError> {
        let Some(poller) = self.poller.take() else { return Ok(()) };
        poller.close().await
    }
}

impl<C: ClientContext + 'static> fmt::Debug for Kafka<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kafka").field("topic", &self.topic).finish_non_exhaustive()
    }
}
