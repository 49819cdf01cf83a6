//! Writes dead letters and their redriven copies, which must not be too large for a broker that accepted the original.

use std::slice;
use std::sync::Arc;

use futures_util::future::join_all;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext};

use super::client::detach;
use super::context::Context;
use super::publisher::KafkaPublisher;
use super::record::Record;
use crate::error::QueueError;

const CODEC: &str = "compression.codec";
/// Every build of librdkafka can read and write this codec.
const DEFAULT_CODEC: &str = "lz4";
/// Tried if a record is too large with the default codec, since its original producer may have needed one of these. They are
/// optional features of librdkafka.
const STRONGER_CODECS: [&str; 2] = ["gzip", "zstd"];

pub(super) struct Writer<C: ClientContext + 'static> {
    config: ClientConfig,
    context: Arc<C>,
    publisher: KafkaPublisher<Context<C>>,
}

impl<C: ClientContext + 'static> Writer<C> {
    pub(super) fn new(config: &ClientConfig, context: &Arc<C>) -> Result<Self, QueueError> {
        let mut config = config.clone();
        if config.get("message.max.bytes").is_none() {
            // Leave the size limit to the broker. A record that the client refuses to dead-letter blocks its partition.
            config.set("message.max.bytes", "1000000000");
        }
        Ok(Self { publisher: publisher(&config, context, DEFAULT_CODEC)?, config, context: Arc::clone(context) })
    }

    /// Writes a record and waits for the confirmation.
    pub(super) async fn write(&self, topic: &str, record: &Record) -> Result<(), QueueError> {
        let records = slice::from_ref(record);
        let mut result = self.publisher.send(topic, records).await;
        for codec in STRONGER_CODECS {
            if has_code(&result, RDKafkaErrorCode::MessageSizeTooLarge)
                && !has_codec(&self.config)
                && let Ok(stronger) = publisher(&self.config, &self.context, codec)
            {
                result = stronger.send(topic, records).await;
                // Dropping a producer blocks until its threads have exited.
                drop(detach(move || drop(stronger)));
            }
        }
        result.map_err(|error| error.about("topic", topic))
    }

    /// Writes records concurrently, so one can overtake another that fails. Returns the result of each.
    pub(super) async fn write_all(&self, records: &[(&str, &Record)]) -> Vec<Result<(), QueueError>> {
        let sends = records.iter().map(|(topic, record)| self.publisher.send(topic, slice::from_ref(record)));
        let mut results = Vec::with_capacity(records.len());
        for (result, (topic, record)) in join_all(sends).await.into_iter().zip(records) {
            // These limits apply to a whole batch, so retry the record on its own, when it may fit.
            let limits = [RDKafkaErrorCode::MessageSizeTooLarge, RDKafkaErrorCode::QueueFull];
            results.push(if limits.into_iter().any(|code| has_code(&result, code)) {
                self.write(topic, record).await
            } else {
                result.map_err(|error| error.about("topic", topic))
            });
        }
        results
    }
}

/// Creates a publisher that uses `codec`, unless the user has chosen one.
fn publisher<C: ClientContext + 'static>(
    config: &ClientConfig,
    context: &Arc<C>,
    codec: &str,
) -> Result<KafkaPublisher<Context<C>>, QueueError> {
    let (mut config, context) = (config.clone(), Arc::clone(context));
    if !has_codec(&config) {
        config.set(CODEC, codec);
    }
    KafkaPublisher::replaceable(move || config.create_with_context(Context::new(&context)))
}

fn has_codec(config: &ClientConfig) -> bool {
    [CODEC, "compression.type"].iter().any(|name| config.get(name).is_some())
}

fn has_code(result: &Result<(), QueueError>, code: RDKafkaErrorCode) -> bool {
    let Err(QueueError::Client(error)) = result else { return false };
    error.downcast_ref().and_then(KafkaError::rdkafka_error_code) == Some(code)
}
