//! Keeps middleware between two layers from hiding what became of the handler.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::future::{BoxFuture, FutureExt as _, TryFutureExt as _};
use http::Response;

use super::Hold;
use crate::body::Body;
use crate::timeout;

/// Why the reply that reaches the outer layer is not the handler's.
pub(crate) enum Interruption {
    /// Middleware, such as a timeout, stopped waiting. For a service error, the rest of the handler yields whether it is a timeout.
    Dropped(BoxFuture<'static, Result<Response<Body>, bool>>),
    /// The handler panicked or was cancelled.
    Crashed,
}

/// The handler of a layer that has joined an outer record. If it does not finish here, it reports to the record's owner.
pub(crate) struct Joined<E: 'static> {
    handler: Option<BoxFuture<'static, Result<Response<Body>, E>>>,
    /// `None` once the handler has finished.
    hold: Option<Arc<Hold>>,
}

impl<E> Joined<E> {
    pub(crate) fn new(hold: Arc<Hold>, handler: BoxFuture<'static, Result<Response<Body>, E>>) -> Self {
        Self { handler: Some(handler), hold: Some(hold) }
    }
}

impl<E> Future for Joined<E> {
    type Output = Result<Response<Body>, E>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Take the handler out, so that a panic drops it.
        let mut handler = self.handler.take().expect("not polled after a panic");
        let poll = handler.as_mut().poll(cx);
        self.handler = Some(handler);
        let reply = ready!(poll);
        self.hold = None;
        Poll::Ready(reply)
    }
}

impl<E> Drop for Joined<E> {
    fn drop(&mut self) {
        let Some(hold) = self.hold.take() else { return };
        hold.is_interrupted.store(true, Relaxed);
        let rest = self.handler.take().filter(|_| !hold.owner.cancels);
        let rest = rest.map(|rest| rest.map_err(|error| timeout::is_error(&error)).boxed());
        let _ = hold.interruptions.send(rest.map_or(Interruption::Crashed, Interruption::Dropped));
    }
}
