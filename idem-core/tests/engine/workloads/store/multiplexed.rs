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
    /// Describes the latest connection that was opened.
    silence: Silence,
}

#[derive(Default)]
struct Silence {
    /// The connection's initial limit.
    limit: Duration,
    /// How long cancelled requests have waited since the last reply. Overlapping waits count once.
    waited: Duration,
    counted_until: Duration,
}

#[derive(Default)]
enum Link {
    #[default]
    Closed,
    Opening(Shared<BoxFuture<'static, Option<Connection>>>),
    Open(Connection),
    /// The connection was retired after it had been silent for this limit.
    Silent(Duration),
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

        let mut waiting = Waiting { client: self, connection, since: Some(self.wire.host.now()) };
        let reply = self.wire.exchange(connection, request).await;
        waiting.since = None;
        match reply {
            Err(StoreError::Ambiguous(_)) => self.retire(connection),
            _ => self.on_reply(connection),
        }
        reply
    }

    async fn connection(self: &Arc<Self>) -> Option<Connection> {
        let attempt = match &mut self.state().link {
            Link::Open(connection) if !self.wire.is_known_closed(*connection) => return Some(*connection),
            Link::Failed { retry_at } if self.wire.host.now() < *retry_at => return None,
            Link::Opening(attempt) => attempt.clone(),
            link => {
                let silence_limit = match link {
                    Link::Silent(limit) => timing::next_silence_limit(*limit),
                    _ => timing::SILENCE_LIMIT,
                };
                let attempt =
                    tokio::spawn(Arc::clone(self).open(silence_limit)).map(|opened| opened.ok()?).boxed().shared();
                *link = Link::Opening(attempt.clone());
                attempt
            }
        };
        attempt.await
    }

    async fn open(self: Arc<Self>, silence_limit: Duration) -> Option<Connection> {
        let host = &self.wire.host;
        let limit = CONNECT_TIMEOUT.max(host.service().timeout);
        let pauses = &host.service().processes[host.index].pauses;
        let opened = loop {
            let started = host.now();
            let opened = timeout(limit, self.wire.connect()).await;
            let is_block = |pause: &Range<Duration>| {
                pause.end > started && pause.end <= host.now() && pause.end >= pause.start + BLOCK
            };
            if matches!(opened, Ok(Some(_))) || !pauses.iter().any(is_block) {
                break opened.ok().flatten();
            }
        };
        let link = opened.map_or(Link::Failed { retry_at: host.now() + BACKOFF }, Link::Open);
        *self.state() = State { link, silence: Silence { limit: silence_limit, ..Silence::default() } };
        opened
    }

    fn retire(&self, connection: Connection) {
        if let Some(mut state) = self.state_of(connection) {
            state.link = Link::Closed;
        }
    }

    fn on_reply(&self, connection: Connection) {
        if let Some(mut state) = self.state_of(connection) {
            state.silence.waited = Duration::ZERO;
            state.silence.counted_until = self.wire.host.now();
        }
    }

    /// Retires the connection once cancelled requests have waited long enough without any reply.
    fn on_cancelled(&self, connection: Connection, since: Duration) {
        let Some(mut state) = self.state_of(connection) else { return };
        let now = self.wire.host.now();
        let silence = &mut state.silence;
        silence.waited += now.saturating_sub(since.max(silence.counted_until));
        silence.counted_until = now;
        let limit = timing::silence_limit(silence.limit, now.saturating_sub(connection.0));
        if silence.waited >= limit {
            state.link = Link::Silent(limit);
        }
    }

    /// Returns the state, unless `connection` has been retired.
    fn state_of(&self, connection: Connection) -> Option<MutexGuard<'_, State>> {
        Some(self.state()).filter(|state| matches!(state.link, Link::Open(current) if current == connection))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the client does not panic")
    }
}

/// Reports a request that is cancelled while it waits for its reply.
struct Waiting<'a> {
    client: &'a Multiplexed,
    connection: Connection,
    /// `None` once the request has ended.
    since: Option<Duration>,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let Some(since) = self.since {
            self.client.on_cancelled(self.connection, since);
        }
    }
}
