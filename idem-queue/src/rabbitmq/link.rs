//! A connection that is either fixed or replaced when it fails.

use std::error::Error;
use std::iter::successors;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};
use lapin::protocol::{AMQPErrorKind, AMQPHardError, AMQPSoftError};
use lapin::{Connection, ErrorKind};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use crate::backoff::Backoff;
use crate::error::QueueError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff { initial: Duration::from_millis(100), max: Duration::from_secs(5) };

type BoxError = Box<dyn Error + Send + Sync>;
type Connect = dyn Fn() -> BoxFuture<'static, Result<Connection, BoxError>> + Send + Sync;

pub(super) enum Link {
    Fixed(Arc<Connection>),
    Reconnecting(Arc<Connect>, Mutex<Option<Arc<Connection>>>),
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

    /// Waits for a connection. Fails only if the broker refuses the login.
    pub(super) async fn get(&self) -> Result<Arc<Connection>, QueueError> {
        let (connect, mut current) = match self {
            Self::Fixed(connection) => return Ok(Arc::clone(connection)),
            Self::Reconnecting(connect, current) => (connect, current.lock().await),
        };
        if let Some(connection) = current.as_ref().filter(|connection| connection.status().connected()) {
            return Ok(Arc::clone(connection));
        }
        *current = None;
        let attempt =
            || async { timeout(CONNECT_TIMEOUT, connect()).await.map_err(QueueError::client)?.map_err(redact) };
        Ok(Arc::clone(current.insert(Arc::new(persist(attempt, is_refusal).await?))))
    }
}

/// Repeats `attempt` with backoff until it succeeds or its error is fatal.
pub(super) async fn persist<T, F: Future<Output = Result<T, QueueError>>>(
    attempt: impl Fn() -> F,
    is_fatal: fn(&QueueError) -> bool,
) -> Result<T, QueueError> {
    let mut failures = 0_u32;
    loop {
        match timeout(ATTEMPT_TIMEOUT, attempt()).await.unwrap_or_else(|elapsed| Err(QueueError::client(elapsed))) {
            Err(error) if !is_fatal(&error) => tracing::warn!(%error, "RabbitMQ is unavailable; retrying"),
            result => return result,
        }
        sleep(BACKOFF.delay(failures)).await;
        failures = failures.saturating_add(1);
    }
}

/// Returns whether the broker rejected the credentials, the permissions or a queue's settings.
pub(super) fn is_refusal(error: &QueueError) -> bool {
    let Some(ErrorKind::ProtocolError(error)) = find_lapin(error).map(lapin::Error::kind) else { return false };
    matches!(
        error.kind(),
        AMQPErrorKind::Soft(AMQPSoftError::ACCESSREFUSED | AMQPSoftError::PRECONDITIONFAILED)
            | AMQPErrorKind::Hard(AMQPHardError::NOTALLOWED)
    )
}

fn find_lapin<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a lapin::Error> {
    successors(Some(error), |&error| error.source()).find_map(|error| error.downcast_ref())
}

/// Removes any text that could quote the URL and its password.
#[expect(clippy::needless_pass_by_value, reason = "passed to `map_err`")]
fn redact(error: BoxError) -> QueueError {
    match find_lapin(&*error).map(|error| (error, error.kind())) {
        Some((error, ErrorKind::ProtocolError(_))) => QueueError::client(error.clone()),
        Some((_, ErrorKind::IOError(error))) => QueueError::client(format!("failed to connect: {}", error.kind())),
        _ => QueueError::client("the connect function failed"),
    }
}
