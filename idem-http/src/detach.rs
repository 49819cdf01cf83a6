//! Keeps a request running after its caller has gone.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tokio::task::spawn_local;
use tracing::{Instrument as _, Span};

use crate::config::Config;

/// Polls a future in its caller's task, so that it sees the caller's task-locals, and spawns it if it is dropped unfinished.
pub(crate) struct Detachable<T: Send + 'static> {
    future: Option<BoxFuture<'static, T>>,
    /// `None` if the future must stay on this thread's `LocalSet`.
    runtime: Option<Handle>,
    span: Span,
    cancels: bool,
}

impl<T: Send + 'static> Detachable<T> {
    /// With `cancel_on_disconnect`, only [`detach`](Self::detach) spawns the future.
    pub(crate) fn new(future: BoxFuture<'static, T>, config: &Config) -> Self {
        let runtime = (!config.is_actix).then(Handle::current);
        Self { future: Some(future), runtime, span: Span::current(), cancels: config.cancels }
    }

    pub(crate) fn detach(&mut self) {
        let Some(future) = self.future.take() else { return };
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
        if !self.cancels {
            self.detach();
        }
    }
}
