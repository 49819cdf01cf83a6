//! The engine and the task-locals that a handler sees, in whichever task it runs.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::Response;
use idem_core::macros::HandlerEngine;
use tokio::task::LocalKey;

use crate::body::Body;

/// Runs a handler, and later its response body, with `engine` as the current one if it is set.
pub(crate) async fn on_engine<E>(
    engine: Option<HandlerEngine>,
    handler: impl Future<Output = Result<Response<Body>, E>>,
) -> Result<Response<Body>, E> {
    let Some(engine) = engine else { return handler.await };
    let mut response = engine.scope(handler).await?;
    response.body_mut().engine = Some(engine);
    Ok(response)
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

/// Runs `future` with the values that `task_locals` have when it is first polled.
pub(crate) fn with_task_locals<T: Send + 'static>(
    task_locals: &[Arc<dyn TaskLocal>],
    future: BoxFuture<'static, T>,
) -> BoxFuture<'static, T> {
    if task_locals.is_empty() {
        return future;
    }
    let task_locals = task_locals.to_vec();
    Box::pin(async move {
        let mut output = None;
        let inner: BoxFuture<'_, ()> = Box::pin(async { output = Some(future.await) });
        let carrying = task_locals.iter().fold(inner, |inner, local| local.carry(inner));
        carrying.await;
        output.expect("the future has finished")
    })
}
