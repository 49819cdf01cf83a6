//! The operations that the store needs from a pool, independent of the sqlx version.

use std::fmt;
use std::pin::Pin;

use bytes::Bytes;

use crate::error::PostgresError;

pub(crate) type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, PostgresError>> + Send + 'a>>;

/// The `PgPool` of a supported sqlx version. This trait is sealed.
pub trait SqlxPool: fmt::Debug + Send + Sync + 'static {
    /// Returns the maximum number of connections.
    fn capacity(&self) -> usize;

    /// Returns the server's host and port, or its socket directory and port.
    fn address(&self) -> String;

    /// Returns whether connections may keep prepared statements.
    fn caches_statements(&self) -> bool;

    /// Returns whether a connection is idle.
    fn has_idle(&self) -> bool;

    /// Drops the idle connections without waiting for the server.
    fn discard_idle(&self);

    /// Connects once. Unlike [`checkout`](Self::checkout), this does not retry, so it reports why a server is
    /// unreachable.
    fn probe(&self) -> Pending<'_, ()>;

    /// Acquires a connection.
    fn checkout(&self) -> Pending<'_, Box<dyn Pooled>>;
}

/// A connection from a [`SqlxPool`].
pub trait Pooled: Send {
    /// See [`Adapter::execute`](crate::Adapter::execute).
    fn run<'a>(&'a mut self, sql: &'a str) -> Pending<'a, ()>;

    /// See [`Adapter::query`](crate::Adapter::query). Each of `arrays` is a `bytea[]` parameter, and they precede
    /// `params`.
    fn rows<'a>(
        &'a mut self,
        sql: &'static str,
        arrays: &'a [Vec<Bytes>],
        params: &'a [&'a [u8]],
        cached: bool,
    ) -> Pending<'a, Vec<Vec<u8>>>;

    /// Returns the connection to the pool, which pings it first. Dropping the future discards the connection.
    fn release(self: Box<Self>) -> Pending<'static, ()>;

    /// Drops the connection without waiting for the server.
    fn discard(self: Box<Self>);
}
