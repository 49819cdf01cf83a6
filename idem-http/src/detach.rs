//! Keeps a request running after its caller has gone.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;
use tracing::{Instrument as _, Span};

/// Polls a future in its caller's task, so that it sees the caller's task-locals, and spawns it if it is dropped unfinished.
pub(crate) struct Detachable<T: Send + 'static> {
    future: Option<BoxFuture<'static, T>>,
    runtime: Handle,
    span: Span,
    cancels: bool,
}

impl<T: Send + 'static> Detachable<T> {
    /// If `cancels` is set, only [`detach`](Self::detach) spawns the future.
    pub(crate) fn new(future: BoxFuture<'static, T>, cancels: bool) -> Self {
        Self { future: Some(future), runtime: Handle::current(), span: Span::current(), cancels }
    }

    pub(crate) fn detach(&mut self) {
        if let Some(future) = self.future.take() {
            self.runtime.spawn(future.instrument(self.span.clone()));
        }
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
