//! The error type of consumers, publishers and the relay.

use std::error::Error as StdError;

use idem_core::macros::Escaped;

/// An error from a consumer, a publisher or the outbox relay. Messages that were not settled stay in the broker.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum QueueError {
    /// A setting is invalid.
    #[error("invalid queue configuration: {0}")]
    Config(&'static str),
    /// The broker or database client failed. Reconnect and run again.
    // A broker's error can quote a destination or a header.
    #[error("queue request failed: {}", Escaped(&.0.to_string()))]
    Client(#[source] Box<dyn StdError + Send + Sync>),
    /// No message can succeed, because there is no engine or an operation is misconfigured.
    #[error("the consumer stopped: {0}")]
    Engine(#[source] idem_core::Error),
    /// Handlers or broker requests were still running at the shutdown deadline and were cancelled.
    #[error("the shutdown timeout expired; unfinished messages will be redelivered")]
    ShutdownTimeout,
}

impl QueueError {
    /// Wraps an error from a broker's client.
    pub fn client(error: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self::Client(error.into())
    }

    /// Names the topic, group or queue that a client's error concerns.
    #[cfg(any(feature = "lapin", feature = "rdkafka"))]
    pub(crate) fn with_resource(self, kind: &'static str, name: &str) -> Self {
        #[derive(Debug, thiserror::Error)]
        #[error("{kind} {name:?}: {source}")]
        struct About {
            kind: &'static str,
            name: String,
            source: Box<dyn StdError + Send + Sync>,
        }

        match self {
            Self::Client(source) => Self::client(About { kind, name: name.to_owned(), source }),
            other => other,
        }
    }
}

pub(crate) fn require(condition: bool, requirement: &'static str) -> Result<(), QueueError> {
    if condition { Ok(()) } else { Err(QueueError::Config(requirement)) }
}
