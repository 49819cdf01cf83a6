//! Errors that prevent the demo from running, and unexpected results of a scenario.

use std::io;
use std::time::Duration;

use crate::wire::Report;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("a private server: {0}")]
    Server(#[from] test_support::Error),
    #[error("the Redis at REDIS_URL: {0}")]
    Redis(#[from] redis::RedisError),
    #[error("the private Postgres: {0}")]
    Postgres(#[from] sqlx::Error),
    #[error("{0}")]
    Queue(#[from] idem::queue::QueueError),
    #[error("invalid worker message or ledger entry: {0}")]
    Line(#[from] serde_json::Error),
    #[error("a worker cannot start: {0}")]
    Setup(Box<dyn std::error::Error + Send + Sync>),
    #[error("worker {pid} exited unexpectedly")]
    WorkerEnded { pid: u32 },
    #[error("worker {pid} did not respond within {limit:?}")]
    WorkerSilent { pid: u32, limit: Duration },
    #[error("unexpected message from worker {pid}: {said:?}")]
    Unexpected { pid: u32, said: Report },
    #[error("order {order} did not complete in {tries} deliveries")]
    Undelivered { order: String, tries: u32 },
    #[error("expected: {expected}; got: {got}")]
    Otherwise { expected: String, got: String },
    #[error("a thread of the storm panicked")]
    Panicked,
}

impl Error {
    pub(crate) fn setup(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Setup(cause.into())
    }
}
