//! Writes dead letters and their redriven copies, which must not be too large for a broker that accepted the original.

use std::slice;
use std::sync::Arc;

use futures_util::future::join_all;
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext};

use super::client::run_on_thread;
use super::context::Context;
use super::publisher::KafkaPublisher;
use super::record::Record;
use crate::error::QueueError;

const CODEC: &str = "compression.codec";
/// Tried in order if the broker rejects a record as too large, unless the user has chosen a codec.
///
/// The limit applies to a whole batch, so the record may fit uncompressed when it is sent alone. Otherwise, gzip comes
/// first because some clients read no other codec. Only lz4 is in every build of librdkafka.
const FALLBACK_CODECS: [&str; 4] = ["none", "gzip", "lz4", "zstd"];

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
        Ok(Self { publisher: publisher(config.clone(), context)?, config, context: Arc::clone(context) })
    }

    /// Writes a record and waits for the confirmation.
    pub(super) async fn write(&self, topic: &str, record: &Record) -> Result<(), QueueError> {
        let records = slice::from_ref(record);
        let mut result = self.publisher.send(topic, records).await;
        for codec in FALLBACK_CODECS {
            if has_code(&result, RDKafkaErrorCode::MessageSizeTooLarge)
                && !has_codec(&self.config)
                && let Ok(fallback) = self.publisher_with(codec)
            {
                result = fallback.send(topic, records).await;
                // Dropping a producer blocks until its threads have exited.
                drop(run_on_thread(move || drop(fallback)));
            }
        }
        result.map_err(|error| error.with_resource("topic", topic))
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
                result.map_err(|error| error.with_resource("topic", topic))
            });
        }
        results
    }

    fn publisher_with(&self, codec: &str) -> Result<KafkaPublisher<Context<C>>, QueueError> {
        let mut config = self.config.clone();
        config.set(CODEC, codec);
        publisher(config, &self.context)
    }
}

fn publisher<C: ClientContext + 'static>(
    config: ClientConfig,
    context: &Arc<C>,
) -> Result<KafkaPublisher<Context<C>>, QueueError> {
    let context = Arc::clone(context);
    KafkaPublisher::replaceable(move || config.create_with_context(Context::new(&context)))
}

fn has_codec(config: &ClientConfig) -> bool {
    [CODEC, "compression.type"].iter().any(|name| config.get(name).is_some())
}

fn has_code(result: &Result<(), QueueError>, code: RDKafkaErrorCode) -> bool {
    let Err(QueueError::Client(error)) = result else { return false };
    error.downcast_ref().and_then(KafkaError::rdkafka_error_code) == Some(code)
}
