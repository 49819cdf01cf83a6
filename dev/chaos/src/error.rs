//! The errors of a setup and of the calls that its workers make.

use std::io;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("a private server: {0}")]
    Server(#[from] test_support::Error),
    #[error("the private Redis: {0}")]
    Redis(#[from] redis::RedisError),
    #[error("the private Postgres: {0}")]
    Postgres(#[from] sqlx::Error),
    #[error("{0}")]
    Queue(#[from] idem::queue::QueueError),
    #[error("invalid job or journal entry: {0}")]
    Line(#[from] serde_json::Error),
    #[error("one of the options does not apply to this setup")]
    UnsuitableOption,
    #[error("--fault names no server or link fault of this setup")]
    NoFault,
    #[error("a worker cannot start: {0}")]
    Setup(Box<dyn std::error::Error + Send + Sync>),
    #[error("worker {pid} did not become ready")]
    NotReady { pid: u32 },
    #[error("a thread panicked")]
    Panicked,
}

impl Error {
    pub(crate) fn setup(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Setup(cause.into())
    }
}

/// The error of an idempotent function that a worker runs.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("declined")]
    Declined,
    #[error(transparent)]
    Sql(#[from] sqlx::Error),
    #[error("{0}")]
    Idem(#[from] idem::Error),
}

/// The error of a charge or a refund.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PayError {
    #[error("the provider refused the request")]
    Refused,
    #[error("could not connect to the provider")]
    Unreachable,
    #[error("the provider responded with a 500")]
    Failed,
    #[error("the provider failed or timed out")]
    Provider,
    #[error(transparent)]
    Idem(#[from] idem::Error),
}
