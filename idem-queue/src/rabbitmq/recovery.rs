//! Keeps lapin's automatic recovery from reviving what the adapter has dropped.
//!
//! lapin ignores the drop of a connection or channel that it is recovering. It later restores their subscriptions,
//! which then hold messages that nobody reads.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use lapin::protocol::constants::REPLY_SUCCESS;
use lapin::{Channel, Connection};
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A connection that the adapter opened. If it is dropped during a recovery, it is closed as soon as it is back.
pub(super) struct OwnedConnection(pub(super) Arc<Connection>);

impl Drop for OwnedConnection {
    fn drop(&mut self) {
        if !is_recovering(&self.0) {
            return;
        }
        let connection = Arc::clone(&self.0);
        spawn(async move {
            // Wake up on connection events, because lapin reports the reconnection before it restores the
            // subscriptions.
            let mut events = pin!(connection.events_listener());
            while is_recovering(&connection) {
                let _ = timeout(CHECK_INTERVAL, events.next()).await;
            }
            // Closing fails if lapin could not recover the connection, and then there is nothing to close.
            let _ = connection.close(REPLY_SUCCESS, "OK".into()).await;
        });
    }
}

fn is_recovering(connection: &Connection) -> bool {
    connection.status().reconnecting() || connection.status().connecting()
}

/// A subscription with a channel of its own. If it is dropped during a recovery, it is closed soon after the recovery
/// ends.
pub(super) struct Subscriber {
    pub(super) channel: Channel,
    pub(super) consumer: lapin::Consumer,
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if !self.channel.status().reconnecting() {
            return;
        }
        let channel = self.channel.clone();
        spawn(async move {
            while channel.status().reconnecting() {
                sleep(CHECK_INTERVAL).await;
            }
            // Wait a little longer. lapin reopens the channel before it restores the subscription, and closing the
            // channel between those steps would fail the recovery of the whole connection.
            sleep(CHECK_INTERVAL).await;
            let _ = channel.close(REPLY_SUCCESS, "OK".into()).await;
        });
    }
}

fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = Handle::try_current() {
        runtime.spawn(task);
    }
}
