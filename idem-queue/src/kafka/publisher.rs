//! Publishes to Kafka and awaits the delivery reports.

use std::collections::HashSet;
use std::fmt;
use std::sync::{Mutex, PoisonError};

use rdkafka::client::DefaultClientContext;
use rdkafka::error::KafkaResult;
use rdkafka::producer::{DeliveryFuture, FutureProducer, Producer};
use rdkafka::{ClientConfig, ClientContext};

use super::record::Record;
use super::settings;
use crate::error::{QueueError, require};
use crate::message::Message;
use crate::source::Publisher;

type Create<C> = dyn Fn() -> KafkaResult<FutureProducer<C>> + Send + Sync;

/// Publishes messages to the topic that the destination names. The id is sent in the `idem-id` header.
///
/// A message is sent only after the previous one with the same key has been confirmed, so lower `linger.ms` if one key
/// is busy. If Java producers write the same keys to the topic, set `partitioner=murmur2_random` to match their
/// partitions.
///
/// A tombstone that you forward from a [`Kafka`](crate::Kafka) source stays a tombstone. The outbox cannot store
/// one, so its `enqueue` fails.
pub struct KafkaPublisher<C: ClientContext + 'static = DefaultClientContext> {
    producer: Mutex<FutureProducer<C>>,
    create: Option<Box<Create<C>>>,
}

impl KafkaPublisher {
    /// Creates a publisher that owns its producer and replaces it after a fatal error.
    ///
    /// Unless `config` sets them, `enable.idempotence` is `true` and `message.timeout.ms` is 9 seconds, which is below
    /// the outbox relay's timeout.
    ///
    /// # Errors
    ///
    /// Fails if `config` is invalid, sets `transactional.id`, or contradicts `acks=all`.
    pub fn connect(config: &ClientConfig) -> Result<Self, QueueError> {
        Self::connect_with_context(config, DefaultClientContext)
    }
}

impl<C: ClientContext + 'static> KafkaPublisher<C> {
    /// Like [`connect`](KafkaPublisher::connect), but sends logs, statistics, errors and OAuth token requests to
    /// `context`.
    pub fn connect_with_context(config: &ClientConfig, context: C) -> Result<Self, QueueError>
    where
        C: Clone,
    {
        let config = settings::for_publisher(config)?;
        Self::replaceable(move || config.create_with_context(context.clone()))
    }

    /// Wraps `producer`. Leave its `acks` setting at `all`, or a confirmed message can be lost.
    ///
    /// For the outbox relay, set `message.timeout.ms` below 10 seconds so that retries don't pile up in the producer.
    #[must_use]
    pub fn new(producer: FutureProducer<C>) -> Self {
        Self { producer: Mutex::new(producer), create: None }
    }

    pub(super) fn replaceable(
        create: impl Fn() -> KafkaResult<FutureProducer<C>> + Send + Sync + 'static,
    ) -> Result<Self, QueueError> {
        Ok(Self { producer: Mutex::new(create().map_err(QueueError::client)?), create: Some(Box::new(create)) })
    }

    fn producer(&self) -> Result<FutureProducer<C>, QueueError> {
        let mut producer = self.producer.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(create) = &self.create
            && let Some((error, _)) = producer.client().fatal_error()
        {
            tracing::warn!(%error, "the Kafka producer has failed; replacing it");
            let failed = std::mem::replace(&mut *producer, create().map_err(QueueError::client)?);
            // Dropping a producer blocks until its threads have exited.
            tokio::task::spawn_blocking(move || drop(failed));
        }
        Ok(producer.clone())
    }

    pub(super) async fn send(&self, topic: &str, records: &[Record]) -> Result<(), QueueError> {
        check_topic(topic)?;
        let producer = self.producer()?;
        let mut reports = Vec::new();
        let mut keys = HashSet::new();
        for record in records {
            // Wait for the previous record with this key, because even an idempotent producer goes on to write the
            // records that follow a rejected one.
            if record.key.as_deref().is_some_and(|key| keys.contains(key)) {
                confirm(&mut reports).await?;
                keys.clear();
            }
            keys.extend(record.key.as_deref());
            let queued = producer.send_result(record.addressed_to(topic));
            reports.push(queued.map_err(|(error, _)| QueueError::client(error))?);
        }
        confirm(&mut reports).await
    }
}

async fn confirm(reports: &mut Vec<DeliveryFuture>) -> Result<(), QueueError> {
    for report in reports.drain(..) {
        report.await.map_err(QueueError::client)?.map_err(|(error, _)| QueueError::client(error))?;
    }
    Ok(())
}

pub(super) fn check_topic(topic: &str) -> Result<(), QueueError> {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = (1..=249).contains(&topic.len()) && topic.bytes().all(is_legal);
    require(is_valid, "a topic name must consist of 1 to 249 letters, digits, dots, underscores or hyphens")
}

impl<C: ClientContext + 'static> Publisher for KafkaPublisher<C> {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        let records: Vec<_> = messages.iter().map(Record::from_message).collect();
        self.send(destination, &records).await
    }

    fn is_closed(&self) -> bool {
        self.create.is_none() && self.producer().is_ok_and(|producer| producer.client().fatal_error().is_some())
    }
}

impl<C: ClientContext + 'static> fmt::Debug for KafkaPublisher<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaPublisher").finish_non_exhaustive()
    }
}
