//! The engine and the task-locals that a handler sees, in whichever task it runs.

use std::any::Any;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use http_body::{Body as HttpBody, Frame, SizeHint};
use idem_core::macros::enter_engine;
use idem_core::{Engine, with_engine};
use tokio::task::LocalKey;

use crate::body::{Body, BoxError};

/// Runs a handler, and later its response body, with `engine` as the current one if it is set.
pub(crate) async fn on_engine<E>(
    engine: Option<&Engine>,
    handler: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let Some(engine) = engine else { return handler.await };
    let response = with_engine(engine.clone(), handler).await?;
    Ok(response.map(|body| Body::new(OnEngine { engine: engine.clone(), body })))
}

struct OnEngine {
    engine: Engine,
    body: Body,
}

impl HttpBody for OnEngine {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Self { engine, body } = self.get_mut();
        enter_engine(engine, || Pin::new(body).poll_frame(cx))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A task-local of any type.
pub(crate) trait TaskLocal: Send + Sync {
    /// Gives `future` a clone of the current value, if there is one.
    fn carry<'a>(&self, future: BoxFuture<'a, ()>) -> BoxFuture<'a, ()>;
}

impl<T: Clone + Send + 'static> TaskLocal for &'static LocalKey<T> {
    fn carry<'a>(&self, future: BoxFuture<'a, ()>) -> BoxFuture<'a, ()> {
        match self.try_with(T::clone) {
            Ok(value) => Box::pin(self.scope(value, future)),
            Err(_) => future,
        }
    }
}

/// Runs `future` with the values that `locals` have when it is first polled.
pub(crate) fn with_locals<T: Send + 'static>(
    locals: &[Arc<dyn TaskLocal>],
    future: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    if locals.is_empty() {
        return future;
    }
    let locals = locals.to_vec();
    Box::pin(async move {
        let mut output = None;
        let inner: BoxFuture<'_, ()> = Box::pin(async { output = Some(future.await) });
        let carrying = locals.iter().fold(inner, |inner, local| local.carry(inner));
        carrying.await;
        output.expect("the future has finished")
    })
}

/// Whether a panic comes from `LocalKey::with` or `get`, or from unwrapping `try_with`. Only its message can tell.
pub(crate) fn is_missing_local(panic: &(dyn Any + Send)) -> bool {
    let message = panic.downcast_ref::<&str>().copied().or_else(|| Some(panic.downcast_ref::<String>()?));
    message.is_some_and(|message| message.contains("task-local") || message.contains("AccessError"))
}
