//! A client that behaves as `RedisStore` does: one shared connection, which is replaced when it falls silent.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use idem_core::store::StoreError;
use idem_core::timing;
use tokio::time::timeout;

use super::{Connection, Reply, Request, Wire};

/// After a failure to connect, requests fail at once for this long.
const BACKOFF: Duration = timing::CONNECT_BACKOFF;
/// An attempt to connect may take this long, or one `store_timeout` if that is longer.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// An attempt that fails after a pause of this length is repeated.
const BLOCK: Duration = Duration::from_millis(400);

pub(super) struct Multiplexed {
    wire: Wire,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    link: Link,
    last_reply: Duration,
}

#[derive(Default)]
enum Link {
    #[default]
    Closed,
    Opening(Shared<BoxFuture<'static, Option<Connection>>>),
    Open(Connection),
    Failed {
        retry_at: Duration,
    },
}

impl Multiplexed {
    pub(super) fn new(wire: Wire) -> Arc<Self> {
        Arc::new(Self { wire, state: Mutex::default() })
    }

    pub(super) async fn send(self: &Arc<Self>, request: Request) -> Result<Reply, StoreError> {
        let patience = timing::unsent(self.wire.host.service().timeout);
        let connection = timeout(patience, self.connection()).await.ok().flatten();
        let connection = connection.ok_or_else(|| StoreError::Unavailable("cannot connect".into()))?;

        let _waiting = Waiting { client: self, connection, since: self.wire.host.now() };
        let reply = self.wire.exchange(connection, request).await;
        match reply {
            Err(StoreError::Ambiguous(_)) => self.retire(connection),
            _ => self.state().last_reply = self.wire.host.now(),
        }
        reply
    }

    async fn connection(self: &Arc<Self>) -> Option<Connection> {
        let attempt = match &mut self.state().link {
            Link::Open(connection) if !self.wire.is_known_closed(*connection) => return Some(*connection),
            Link::Failed { retry_at } if self.wire.host.now() < *retry_at => return None,
            Link::Opening(attempt) => attempt.clone(),
            link => {
                let attempt = tokio::spawn(Arc::clone(self).open()).map(|opened| opened.ok()?).boxed().shared();
                *link = Link::Opening(attempt.clone());
                attempt
            }
        };
        attempt.await
    }

    async fn open(self: Arc<Self>) -> Option<Connection> {
        let host = &self.wire.host;
        let limit = CONNECT_TIMEOUT.max(host.service().timeout);
        let started = host.now();
        let mut opened = timeout(limit, self.wire.connect()).await.ok().flatten();
        let pauses = &host.service().processes[host.index].pauses;
        let is_block = |pause: &Range<Duration>| {
            pause.end > started && pause.end <= host.now() && pause.end >= pause.start + BLOCK
        };
        if opened.is_none() && pauses.iter().any(is_block) {
            opened = timeout(limit, self.wire.connect()).await.ok().flatten();
        }
        self.state().link = opened.map_or(Link::Failed { retry_at: host.now() + BACKOFF }, Link::Open);
        opened
    }

    fn retire(&self, connection: Connection) {
        let mut state = self.state();
        if matches!(state.link, Link::Open(current) if current == connection) {
            state.link = Link::Closed;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the client does not panic")
    }
}

/// Retires the connection if a request is cancelled after a long time without any reply.
struct Waiting<'a> {
    client: &'a Multiplexed,
    connection: Connection,
    since: Duration,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let host = &self.client.wire.host;
        let silent_since = self.since.max(self.client.state().last_reply);
        if host.now().saturating_sub(silent_since) >= host.service().timeout / 4 {
            self.client.retire(self.connection);
        }
    }
}
