//! Keeps a request running after its caller has gone.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::spawn_local;
use tracing::{Instrument as _, Span};

use crate::config::Config;

/// A handler that runs for this long after its client has left is probably hung.
const PATIENCE: Duration = Duration::from_secs(120);

/// Polls a future in its caller's task, so that it sees the caller's task-locals, and spawns it if it is dropped unfinished.
pub(crate) struct Detachable<T: Send + 'static> {
    future: Option<BoxFuture<'static, T>>,
    /// `None` if the future must stay on this thread's `LocalSet`.
    runtime: Option<Handle>,
    span: Span,
    config: Arc<Config>,
}

impl<T: Send + 'static> Detachable<T> {
    /// With `cancel_on_disconnect`, only [`detach`](Self::detach) spawns the future.
    pub(crate) fn new(future: BoxFuture<'static, T>, config: &Arc<Config>) -> Self {
        let runtime = (!config.is_actix).then(Handle::current);
        Self { future: Some(future), runtime, span: Span::current(), config: Arc::clone(config) }
    }

    pub(crate) fn detach(&mut self) {
        if let Some(future) = self.future.take() {
            self.spawn(future);
        }
    }

    fn spawn(&self, future: impl Future<Output = T> + Send + 'static) {
        let future = future.instrument(self.span.clone());
        match &self.runtime {
            Some(runtime) => runtime.spawn(future),
            None => spawn_local(future),
        };
    }
}

impl<T: Send + 'static> Future for Detachable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Take the future out, so that a panic drops it instead of spawning it.
        let mut future = self.future.take().expect("not polled after it has finished or was detached");
        let poll = future.as_mut().poll(cx);
        if poll.is_pending() {
            self.future = Some(future);
        }
        poll
    }
}

impl<T: Send + 'static> Drop for Detachable<T> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take().filter(|_| !self.config.cancels) {
            self.spawn(watch(future, Arc::clone(&self.config)));
        }
    }
}

/// Finishes a request whose client has left, and warns if that takes long.
async fn watch<T>(mut request: BoxFuture<'static, T>, config: Arc<Config>) -> T {
    if let Ok(output) = tokio::time::timeout(PATIENCE, &mut request).await {
        return output;
    }
    if config.warnings.hung.is_due() {
        tracing::warn!(
            operation = config.name.as_deref(),
            "a handler is still running two minutes after its client left, and holds its idempotency key; a timeout outside \
             the idempotency layer does not end it, so add one inside"
        );
    }
    request.await
}
