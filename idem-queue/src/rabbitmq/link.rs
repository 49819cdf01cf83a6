//! A connection that is either fixed or replaced when it fails, and the limits on waiting for it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use lapin::Connection;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::errors::{BoxError, is_refusal, redact};
use super::recovery::OwnedConnection;
use crate::backoff::Backoff;
use crate::error::QueueError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a slow request checks its connection.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// The number of ticks between warnings about one wait.
pub(super) const WARNING_TICKS: u32 = 30;
/// The number of ticks after which a request fails.
const REQUEST_TICKS: u32 = 60;
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };

type Connect = dyn Fn() -> BoxFuture<'static, Result<Connection, BoxError>> + Send + Sync;

pub(super) enum Link {
    Fixed(Arc<Connection>),
    Reconnecting(Arc<Connect>, Mutex<Option<OwnedConnection>>),
}

impl Link {
    pub(super) fn reconnecting<F, E>(connect: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Connection, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        Self::Reconnecting(Arc::new(move || connect().map_err(Into::into).boxed()), Mutex::default())
    }

    /// Returns a link to the same broker, which has its own connection if possible.
    pub(super) fn sibling(&self) -> Self {
        match self {
            Self::Fixed(connection) => Self::Fixed(Arc::clone(connection)),
            Self::Reconnecting(connect, _) => Self::Reconnecting(Arc::clone(connect), Mutex::default()),
        }
    }

    pub(super) fn reconnects(&self) -> bool {
        matches!(self, Self::Reconnecting(..))
    }

    /// Waits for a connection. Fails only if the URL is invalid or the broker refuses the login.
    pub(super) async fn get(&self) -> Result<Arc<Connection>, QueueError> {
        let (connect, mut current) = match self {
            Self::Fixed(connection) => return Ok(Arc::clone(connection)),
            Self::Reconnecting(connect, current) => (connect, current.lock().await),
        };
        if let Some(OwnedConnection(connection)) = &*current
            && connection.status().connected()
        {
            return Ok(Arc::clone(connection));
        }
        *current = None;
        let attempt =
            || async { timeout(CONNECT_TIMEOUT, connect()).await.map_err(QueueError::client)?.map_err(redact) };
        let connection = Arc::new(retry_with_backoff(attempt, is_refusal).await?);
        *current = Some(OwnedConnection(Arc::clone(&connection)));
        Ok(connection)
    }

    /// Waits for a request on `connection`, until the connection is lost or a minute has passed outside a resource
    /// alarm.
    ///
    /// While lapin recovers a connection, it leaves requests pending, possibly forever, although none of them can
    /// succeed.
    pub(super) async fn request<T>(
        &self,
        connection: &Arc<Connection>,
        name: &'static str,
        request: impl Future<Output = lapin::Result<T>>,
    ) -> Result<T, QueueError> {
        let mut request = pin!(request);
        let mut ticks = 0_u32;
        let mut silent_ticks = 0;
        while silent_ticks < REQUEST_TICKS {
            if let Ok(result) = timeout(TICK, &mut request).await {
                return result.map_err(QueueError::client);
            }
            if !connection.status().connected() {
                return Err(QueueError::client(format!("lost the RabbitMQ connection during a {name} request")));
            }
            let has_alarm = connection.status().blocked();
            silent_ticks = if has_alarm { 0 } else { silent_ticks + 1 };
            ticks += 1;
            if ticks.is_multiple_of(WARNING_TICKS) {
                tracing::warn!(request = name, has_alarm, "still waiting for RabbitMQ");
            }
        }
        // Discard the unresponsive connection, so that the next request opens a new one. If the lock is taken, another
        // task is probably replacing it already.
        if let Self::Reconnecting(_, current) = self
            && let Ok(mut current) = current.try_lock()
        {
            current.take_if(|current| Arc::ptr_eq(&current.0, connection));
        }
        Err(QueueError::client(format!("RabbitMQ did not reply to a {name} request in time")))
    }
}

/// Repeats `attempt` with backoff until it succeeds or its error is fatal.
pub(super) async fn retry_with_backoff<T, F: Future<Output = Result<T, QueueError>>>(
    attempt: impl Fn() -> F,
    is_fatal: fn(&QueueError) -> bool,
) -> Result<T, QueueError> {
    let mut failures = 0_u32;
    loop {
        match attempt().await {
            Err(error) if !is_fatal(&error) => tracing::warn!(%error, "RabbitMQ is unavailable; retrying"),
            result => return result,
        }
        sleep(BACKOFF.delay(failures)).await;
        failures = failures.saturating_add(1);
    }
}
