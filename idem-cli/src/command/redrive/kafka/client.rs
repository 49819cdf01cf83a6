//! Configures the Kafka client, and keeps its last error.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::{ClientConfig, ClientContext};

use super::properties;
use crate::error::{Error, Exit};
use crate::input;

/// Reads the properties file. The other two arguments take precedence over it.
pub(super) fn config(file: Option<&Path>, servers: Option<&str>, group: Option<&str>) -> Result<ClientConfig, Error> {
    let text = file.map(|path| input::text_file("--config", path)).transpose()?;
    let mut config = properties::parse(&text.unwrap_or_default())?;
    if let Some(servers) = servers {
        config.remove("metadata.broker.list").set("bootstrap.servers", servers);
    }
    if let Some(group) = group {
        config.set("group.id", group);
    }
    let has = |name| config.get(name).is_some_and(|value| !value.is_empty());
    if !has("bootstrap.servers") && !has("metadata.broker.list") {
        return Err(Exit::Usage.because("no broker given: pass --broker, or set bootstrap.servers in --config"));
    }
    if !has("group.id") {
        return Err(Exit::Usage.because("no group given: pass --group, or set group.id in --config"));
    }
    Ok(config)
}

/// librdkafka gives the cause of a failed connection, handshake or login only to its error callback.
#[derive(Clone, Default)]
pub(super) struct LastError(Arc<Mutex<Option<String>>>);

impl LastError {
    pub(super) fn explain(&self, mut error: Error) -> Error {
        if let Some(reason) = &*self.0.lock().unwrap_or_else(PoisonError::into_inner) {
            error.message = format!("{} (the client last reported: {reason})", error.message);
        }
        error
    }
}

impl ClientContext for LastError {
    fn error(&self, error: KafkaError, reason: &str) {
        if error.rdkafka_error_code() != Some(RDKafkaErrorCode::AllBrokersDown) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason.to_owned());
        }
    }
}
