//! Publishes to Kafka and awaits the delivery reports.

use std::fmt;

use rdkafka::ClientContext;
use rdkafka::client::DefaultClientContext;
use rdkafka::producer::{FutureProducer, Producer};

use super::record::Record;
use crate::error::{QueueError, require};
use crate::message::Message;
use crate::source::Publisher;

/// Publishes messages to the topic that the destination names. The id is sent in the `idem-id` header.
pub struct KafkaPublisher<C: ClientContext + 'static = DefaultClientContext> {
    producer: FutureProducer<C>,
}

impl<C: ClientContext + 'static> KafkaPublisher<C> {
    /// Wraps `producer`. Leave its `acks` setting at `all`, or a confirmed message can be lost.
    ///
    /// For the outbox relay, set `message.timeout.ms` below 10 seconds so that retries don't pile up in the producer.
    #[must_use]
    pub fn new(producer: FutureProducer<C>) -> Self {
        Self { producer }
    }

    pub(super) async fn send(&self, topic: &str, records: &[Record]) -> Result<(), QueueError> {
        check_topic(topic)?;
        let mut reports = Vec::with_capacity(records.len());
        for record in records {
            let queued = self.producer.send_result(record.addressed_to(topic));
            reports.push(queued.map_err(|(error, _)| QueueError::client(error))?);
        }
        for report in reports {
            report.await.map_err(QueueError::client)?.map_err(|(error, _)| QueueError::client(error))?;
        }
        Ok(())
    }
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
        self.producer.client().fatal_error().is_some()
    }
}

impl<C: ClientContext + 'static> fmt::Debug for KafkaPublisher<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KafkaPublisher").finish_non_exhaustive()
    }
}
