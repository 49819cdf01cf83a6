//! The store's connections to one server, opened on demand and replaced when they are retired.
//!
//! With a pool, the store uses the pool's manager but not its connections: other code's `MULTI` or `BLPOP` would
//! capture idem's commands, and an exhausted pool would block calls. A connection is driven by the runtime that opened
//! it, so each runtime has its own.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use idem_core::Durability;
use redis::{Cmd, Value};
use tokio::runtime::{Handle, Id};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::backoff::Backoff;
use super::connector::{CONNECT_TIMEOUT, Connector, Deployment, info_commands};
use super::diagnose::why_closed;
use super::endpoint::Endpoint;
use super::health::{Generation, Health, PATIENCE};
use super::multiplexed::Connection;
use super::waits::Waited;
use crate::address::Address;
use crate::error::{RedisCause, RequestError};
use crate::info::{Info, text};

/// How often to check whether the server has evicted keys. The check is skipped while the connection is idle.
const WATCH_INTERVAL: Duration = Duration::from_secs(30);

/// One server.
pub(crate) struct Node {
    connector: Connector,
    by_runtime: Arc<ByRuntime>,
}

/// The connections of each runtime. There are so few runtimes that a linear search is fastest.
type ByRuntime = Mutex<Vec<(Id, Arc<OfRuntime>)>>;

/// What a connection is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Calls,
    /// Renewals have their own connection, so that a large result can't delay them.
    Renewals,
}

/// The connections of one runtime.
#[derive(Default)]
struct OfRuntime {
    generation: Generation,
    /// Indexed by [`Purpose`].
    slots: [Slot; 2],
    canary: OnceLock<AbortHandle>,
}

/// Holds the current connection for one purpose.
#[derive(Default)]
struct Slot(Arc<Mutex<Content>>);

#[derive(Default)]
enum Content {
    #[default]
    None,
    /// An attempt to connect, shared by all waiting callers.
    Attempt(Attempt),
    Open(Connection),
    Failed(Backoff),
}

type Attempt = Shared<BoxFuture<'static, Result<Connection, RequestError>>>;

impl Node {
    pub(crate) fn new(endpoint: Endpoint, deployment: &Arc<Deployment>) -> Arc<Self> {
        let connector = Connector { endpoint, deployment: Arc::clone(deployment) };
        Arc::new(Self { connector, by_runtime: Arc::default() })
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.connector.endpoint
    }

    /// Returns `None` for a pool or a Unix socket.
    pub(crate) fn address(&self) -> Option<Address> {
        self.endpoint().address()
    }

    /// Returns this runtime's connection if it is open and not retired.
    pub(crate) fn open_connection(&self, purpose: Purpose) -> Option<Connection> {
        open_connection(&self.by_runtime, purpose)
    }

    /// Returns this runtime's connection, and opens it if necessary.
    pub(crate) async fn connection(&self, purpose: Purpose) -> Result<Connection, RequestError> {
        let here = self.of_this_runtime();
        here.slots[purpose as usize].get(&self.connector, &here.generation).await
    }

    /// Sends a write and waits until it is as durable as `level` requires. The write is not sent on `calls` itself, but
    /// on a separate connection that `calls` owns.
    pub(crate) fn send_and_wait(
        &self,
        calls: &Connection,
        command: Cmd,
        asking: bool,
        level: Durability,
    ) -> impl Future<Output = Waited> + use<> {
        calls.waits().send(&self.connector, command, asking, level)
    }

    /// Sends read-only commands. They are sent again on a new connection if the existing connection is broken, or does
    /// not reply within its round-trip time plus `patience`.
    pub(crate) async fn query<const N: usize>(
        &self,
        commands: [Cmd; N],
        patience: Duration,
    ) -> Result<[Result<Value, RequestError>; N], RequestError> {
        let timed_out = RequestError::unconnected_in_time();
        if let Some(connection) = self.open_connection(Purpose::Calls) {
            match timeout(patience + connection.round_trip(), connection.send_all(commands.clone())).await {
                Ok(replies) if replies.iter().any(|reply| matches!(reply, Err(RequestError::Unanswered(_)))) => {}
                Ok(replies) => return replies.try_into().map_err(|_| RequestError::undeclared()),
                Err(_) => connection.health().on_error(&timed_out),
            }
        }
        let connection = self.connection(Purpose::Calls).await?;
        let replies = timeout(CONNECT_TIMEOUT, connection.send_all(commands)).await.map_err(|_| timed_out)?;
        replies.try_into().map_err(|_| RequestError::undeclared())
    }

    /// Checks whether the server may have lost records since it was last observed.
    pub(crate) async fn look_for_incidents(&self, connection: &Connection) {
        look_for_incidents(&self.connector, connection).await;
    }

    /// Replaces [`RedisCause::Closed`] with the reason, if another connection reveals it, and [locates](Self::locate)
    /// the error.
    pub(crate) async fn explain(&self, error: RequestError) -> RequestError {
        self.locate(match (&error, self.address()) {
            (RequestError::Unconnected(RedisCause::Closed), Some(address)) if !self.endpoint().is_tls() => {
                why_closed(&address).await.map_or(error, RequestError::setup)
            }
            _ => error,
        })
    }

    /// Adds the server's address to a failure to connect.
    pub(crate) fn locate(&self, error: RequestError) -> RequestError {
        let reason = match &error {
            RequestError::Unconnected(RedisCause::Connection(kind)) => kind.to_string(),
            RequestError::Unconnected(cause @ (RedisCause::Closed | RedisCause::Client(_))) => cause.to_string(),
            _ => return error,
        };
        RequestError::setup(format!("cannot connect to Redis {}: {reason}", self.endpoint().location()))
    }

    fn of_this_runtime(&self) -> Arc<OfRuntime> {
        let runtime = Handle::current();
        let mut all = lock(&self.by_runtime);
        if let Some((_, here)) = all.iter().find(|(id, _)| *id == runtime.id()) {
            return Arc::clone(here);
        }
        let here = Arc::<OfRuntime>::default();
        all.push((runtime.id(), Arc::clone(&here)));
        // Release the lock before spawning. A runtime that is shutting down drops the new task at once, and
        // `Canary::drop` takes the same lock, which would deadlock.
        drop(all);
        let _ = here.canary.set(self.canary(&runtime));
        here
    }

    /// Starts a task that watches for evictions until its runtime ends, and then removes the connections of that
    /// runtime.
    fn canary(&self, runtime: &Handle) -> AbortHandle {
        let end = Canary { by_runtime: Arc::downgrade(&self.by_runtime), runtime: runtime.id() };
        runtime.spawn(end.watch(self.connector.clone())).abort_handle()
    }
}

fn open_connection(by_runtime: &ByRuntime, purpose: Purpose) -> Option<Connection> {
    let runtime = Handle::current().id();
    let all = lock(by_runtime);
    let (_, here) = all.iter().find(|(id, _)| *id == runtime)?;
    match &*lock(&here.slots[purpose as usize].0) {
        Content::Open(connection) if connection.health().works() => Some(connection.clone()),
        _ => None,
    }
}

async fn look_for_incidents(connector: &Connector, connection: &Connection) {
    if connection.info().field("run_id").is_none() {
        return;
    }
    let sections = connection.send_all(info_commands()).await;
    if let Ok(info) = sections.into_iter().map(|section| section.map(text)).collect() {
        connector.deployment.incidents.observe(connector.endpoint.address(), &Info(info));
    }
}

struct Canary {
    by_runtime: Weak<ByRuntime>,
    runtime: Id,
}

impl Canary {
    /// Checks periodically for evictions. A restart or failover is noticed on reconnecting, but an eviction leaves
    /// connections open, so it has to be polled for. An idle connection is not checked.
    async fn watch(self, connector: Connector) {
        let mut checked = 0;
        loop {
            sleep(WATCH_INTERVAL).await;
            let connection = self.by_runtime.upgrade().and_then(|all| open_connection(&all, Purpose::Calls));
            if let Some(connection) = connection.filter(|connection| connection.health().activity() != checked) {
                let _ = timeout(CONNECT_TIMEOUT, look_for_incidents(&connector, &connection)).await;
                checked = connection.health().activity();
            }
        }
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        if let Some(by_runtime) = self.by_runtime.upgrade() {
            let gone = lock(&by_runtime).extract_if(.., |(id, _)| *id == self.runtime).next();
            drop(gone);
        }
    }
}

impl Drop for OfRuntime {
    fn drop(&mut self) {
        if let Some(canary) = self.canary.get() {
            canary.abort();
        }
    }
}

impl Slot {
    async fn get(&self, connector: &Connector, generation: &Generation) -> Result<Connection, RequestError> {
        let attempt = match &mut *lock(&self.0) {
            Content::Open(connection) if connection.health().works() => return Ok(connection.clone()),
            Content::Attempt(attempt) if attempt.peek().is_none() => attempt.clone(),
            content => {
                if let Content::Failed(backoff) = content {
                    backoff.check()?;
                }
                let attempt = self.attempt(connector.clone(), generation.clone(), content);
                *content = Content::Attempt(attempt.clone());
                attempt
            }
        };
        attempt.await
    }

    /// Connects in a separate task, so that later calls find a connection even if the waiting ones time out.
    fn attempt(&self, connector: Connector, generation: Generation, previous: &Content) -> Attempt {
        let (patience, backoff) = match previous {
            Content::Open(connection) => (connection.health().next_patience(), None),
            Content::Failed(backoff) => (PATIENCE, Some(backoff.clone())),
            Content::None | Content::Attempt(_) => (PATIENCE, None),
        };
        let slot = Arc::clone(&self.0);
        let connecting = tokio::spawn(async move {
            let health = Health::new(generation, patience);
            let opened =
                connector.open(|client, info, round_trip| Connection::new(client, health, info, round_trip)).await;
            #[cfg(feature = "credentials")]
            if let (Ok(connection), Endpoint::Direct(direct)) = (&opened, &connector.endpoint)
                && let Some(provider) = &direct.credentials
            {
                connection.follow(Arc::clone(provider));
            }
            *lock(&slot) = match &opened {
                Ok(connection) => Content::Open(connection.clone()),
                Err(error) => Content::Failed(Backoff::after(error, backoff.as_ref())),
            };
            opened
        });
        // The task is only cancelled when its runtime shuts down.
        connecting.map(|opened| opened.unwrap_or_else(|_| Err(RequestError::unconnected_in_time()))).boxed().shared()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
