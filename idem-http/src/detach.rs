//! Keeps a request running after its caller has gone.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{BoxFuture, FutureExt as _};
use tokio::runtime::Handle;
use tokio::task::spawn_local;
use tracing::{Instrument as _, Span};

use crate::config::Config;
use crate::grpc;
use crate::run::Reply;

/// A handler that runs for this long after its client has left is probably hung.
const HUNG_AFTER: Duration = Duration::from_mins(2);

/// A request, which yields `None` if its response has gone through the relay.
type Running<E> = BoxFuture<'static, Option<Reply<E>>>;

/// Polls a future in its caller's task, so that it sees the caller's task-locals, and spawns it if it is dropped
/// unfinished.
pub(crate) struct Detachable<E: Send + 'static> {
    future: Option<Running<E>>,
    /// `None` if the future must stay on this thread's `LocalSet`.
    runtime: Option<Handle>,
    span: Span,
    config: Arc<Config>,
}

impl<E: Send + 'static> Detachable<E> {
    /// With `cancel_on_disconnect`, only [`detach`](Self::detach) spawns the future.
    pub(crate) fn new(future: Running<E>, config: &Arc<Config>) -> Self {
        let runtime = (!config.is_actix).then(Handle::current);
        Self { future: Some(future), runtime, span: Span::current(), config: Arc::clone(config) }
    }

    pub(crate) fn detach(&mut self) {
        if let Some(future) = self.future.take() {
            self.spawn(future);
        }
    }

    fn spawn(&self, future: impl Future<Output: Send> + Send + 'static) {
        let future = future.instrument(self.span.clone());
        match &self.runtime {
            Some(runtime) => runtime.spawn(future),
            None => spawn_local(future),
        };
    }
}

impl<E: Send + 'static> Future for Detachable<E> {
    type Output = Option<Reply<E>>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Take the future out, so that a panic drops it instead of spawning it.
        let mut future = self.future.take().expect("not polled after it has finished or was detached");
        let poll = future.as_mut().poll(cx);
        if poll.is_pending() {
            self.future = Some(future);
        }
        poll
    }
}

impl<E: Send + 'static> Drop for Detachable<E> {
    fn drop(&mut self) {
        if let Some(future) = self.future.take().filter(|_| !self.config.cancels_on_disconnect) {
            self.spawn(watch(future, Arc::clone(&self.config)));
        }
    }
}

/// Finishes a request whose client has left, and warns if that takes long or fails.
async fn watch<E>(request: Running<E>, config: Arc<Config>) {
    let operation = &*config.name;
    let mut has_failed = pin!(request.map(|reply| reply.as_ref().is_some_and(is_failure)));
    let has_failed = match tokio::time::timeout(HUNG_AFTER, &mut has_failed).await {
        Ok(has_failed) => has_failed,
        Err(_elapsed) => {
            if config.warnings.hung.is_due() {
                tracing::warn!(
                    operation,
                    "a handler is still running two minutes after its client left, and holds its idempotency key; a \
                     timeout outside the idempotency layer does not end it, so add one inside"
                );
            }
            has_failed.await
        }
    };
    if has_failed && config.warnings.unread_failure.is_due() {
        tracing::warn!(
            operation,
            "a request failed after its client had left, so nobody received the error; idem does not retry it"
        );
    }
}

/// Returns whether `reply` is an error of the service, a 5xx response or a gRPC error.
fn is_failure<E>(reply: &Reply<E>) -> bool {
    let Ok(response) = reply else { return true };
    response.status().is_server_error() || response.headers().get(grpc::STATUS).is_some_and(|code| code != "0")
}
