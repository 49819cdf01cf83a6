//! Publishes to Redis Streams.

use std::fmt;
use std::sync::{Mutex, PoisonError};

use redis::aio::ConnectionLike;
use tokio::time::Instant;

use super::entry::xadd;
use super::reconnect::{RECOVERY_LIMIT, is_transient};
use crate::error::QueueError;
use crate::message::Message;
use crate::source::Publisher;

/// Appends messages to the stream that the destination names. It never trims a stream.
pub struct RedisStreamsPublisher<C> {
    connection: C,
    failing_since: Mutex<Option<Instant>>,
}

impl<C> RedisStreamsPublisher<C> {
    /// Creates a publisher over any cloneable async connection of the `redis` crate.
    pub fn new(connection: C) -> Self {
        Self { connection, failing_since: Mutex::new(None) }
    }
}

impl<C: ConnectionLike + Clone + Send + Sync> Publisher for RedisStreamsPublisher<C> {
    async fn publish(&self, destination: &str, messages: &[Message]) -> Result<(), QueueError> {
        if messages.is_empty() {
            return Ok(());
        }
        let mut pipeline = redis::pipe();
        for message in messages {
            pipeline.add_command(xadd(destination, message));
        }
        let result = pipeline.exec_async(&mut self.connection.clone()).await;
        let mut since = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner);
        *since = result.as_ref().is_err_and(is_transient).then(|| since.unwrap_or_else(Instant::now));
        result.map_err(QueueError::client)
    }

    fn is_closed(&self) -> bool {
        let since = self.failing_since.lock().unwrap_or_else(PoisonError::into_inner);
        since.is_some_and(|since| since.elapsed() > RECOVERY_LIMIT)
    }
}

impl<C> fmt::Debug for RedisStreamsPublisher<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisStreamsPublisher").finish_non_exhaustive()
    }
}
