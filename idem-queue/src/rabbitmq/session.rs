//! A connection and its subscriptions, which must stay closed once they are dropped.

use std::ops::Deref;
use std::sync::Arc;

use lapin::{Channel, Connection};

use super::recovery::{close_after_recovery, close_in_background, is_recovering};

/// Each request and subscription holds a reference, so a connection that has been replaced stays open until they end.
pub(super) struct Session {
    connection: Arc<Connection>,
    /// Whether the adapter opened the connection, and so has to close it.
    is_owned: bool,
}

impl Session {
    pub(super) fn owned(connection: Connection) -> Arc<Self> {
        Arc::new(Self { connection: Arc::new(connection), is_owned: true })
    }

    pub(super) fn shared(connection: Arc<Connection>) -> Arc<Self> {
        Arc::new(Self { connection, is_owned: false })
    }
}

impl Deref for Session {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // lapin closes a dropped connection, unless it is recovering it.
        if self.is_owned && is_recovering(&self.connection) {
            close_in_background(Arc::clone(&self.connection));
        }
    }
}

/// A subscription with a channel of its own.
pub(super) struct Subscriber {
    pub(super) channel: Channel,
    pub(super) consumer: lapin::Consumer,
    /// Keeps the connection open. If it closed, every unsettled delivery would count a crash.
    pub(super) connection: Arc<Session>,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if self.channel.status().reconnecting() {
            close_after_recovery(self.channel.clone());
        }
    }
}
