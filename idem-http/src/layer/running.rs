//! The options for running the handler.

use std::sync::Arc;

#[cfg(doc)]
use idem_core::{Engine, Policy};
use tokio::task::LocalKey;

use super::IdempotencyLayer;
use crate::config::EngineChoice;

/// # Running the handler
impl<N> IdempotencyLayer<N> {
    /// Cancels the handler when the client disconnects or an outer timeout expires, as happens without the layer.
    ///
    /// This counts as a crash: duplicates get 409 until the lease expires, and then [`Policy::on_crash`] applies. By
    /// default the handler finishes in a background task and its response is stored.
    #[must_use]
    pub fn cancel_on_disconnect(self) -> Self {
        self.with(|config| config.cancels_on_disconnect = true)
    }

    /// Gives the handler a clone of a task-local that is set outside the layer, so that it still has it after a
    /// disconnect.
    ///
    /// A handler that [outlives its client](crate#timeouts-and-disconnects) moves to another task, and loses the
    /// task-locals that are not named here. If it then panics for any reason, its outcome is recorded as unknown.
    ///
    /// ```
    /// use idem::{Engine, http::IdempotencyLayer};
    ///
    /// tokio::task_local!(static REQUEST_ID: String);
    ///
    /// let layer = IdempotencyLayer::shared(&Engine::in_memory()).name("api").task_local(&REQUEST_ID);
    /// ```
    #[must_use]
    pub fn task_local<T: Clone + Send + 'static>(self, local: &'static LocalKey<T>) -> Self {
        self.with(|config| config.task_locals.push(Arc::new(local)))
    }

    /// Lets the annotated functions that the handler calls use the [engine](Engine::current) that they would use
    /// without the layer, so that they share their records with other callers, such as a job.
    ///
    /// You need this option or [`override_current_engine`](Self::override_current_engine) only if another engine than
    /// the layer's is installed or current. Without either, such a function fails with
    /// [`Config`](idem_core::ErrorKind::Config) before it runs, unless its attribute has `engine = …`. If you call
    /// both, the later one applies.
    #[must_use]
    pub fn keep_current_engine(self) -> Self {
        self.with(|config| config.engine_choice = Some(EngineChoice::Current))
    }

    /// Lets the annotated functions that the handler calls use the layer's engine, even if another is installed or
    /// current. Use it if each tenant has a layer with an engine of its own.
    ///
    /// **A function that is also called from elsewhere can then run once on each engine.** That includes a task that
    /// the handler spawns, and a request whose [method](Self::methods) the layer ignores. To avoid that, use
    /// [`keep_current_engine`](Self::keep_current_engine).
    #[must_use]
    pub fn override_current_engine(self) -> Self {
        self.with(|config| config.engine_choice = Some(EngineChoice::Layer))
    }
}
