//! A statement of the store, and the request that carries it to a connection.

use std::error::Error;

use bytes::Bytes;
use idem_core::store::StoreError;
use tokio::sync::oneshot;

use super::admission::Priority;

/// The rows of a statement.
pub(super) type Reply = Result<Vec<Vec<u8>>, StoreError>;

/// The sending end of a request's reply. It is closed once the caller has stopped waiting.
pub(super) type Caller = oneshot::Sender<Reply>;

#[derive(Clone)]
pub(super) struct Statement {
    pub(super) sql: &'static str,
    /// The `bytea[]` parameters, which come first. Only a batch has any.
    pub(super) arrays: Vec<Vec<Bytes>>,
    /// The `bytea` parameters.
    pub(super) params: Vec<Bytes>,
    pub(super) priority: Priority,
    /// Whether to wrap the statement in a `READ COMMITTED` transaction.
    pub(super) in_transaction: bool,
    /// The advisory lock that a write holds, which is passed as its last parameter.
    pub(super) tag: Option<String>,
}

impl Statement {
    /// Creates a statement that runs in a transaction and has no tag.
    pub(super) fn new(sql: &'static str, params: Vec<Bytes>, priority: Priority) -> Self {
        Self { sql, arrays: Vec::new(), params, priority, in_transaction: true, tag: None }
    }
}

/// A statement, and the caller that waits for its reply.
pub(super) struct Request {
    pub(super) statement: Statement,
    pub(super) caller: Caller,
}

/// Waits for the reply to a [`Request`]. If the task that serves it ends early, the statement may have been sent.
pub(super) async fn receive(reply: oneshot::Receiver<Reply>) -> Reply {
    reply.await.unwrap_or_else(|closed| Err(StoreError::Ambiguous(closed.into())))
}

/// Returns whether a request had no effect for the reason `C`.
pub(super) fn is_caused_by<C: Error + 'static>(error: &StoreError) -> bool {
    matches!(error, StoreError::Unavailable(cause) if cause.is::<C>())
}
