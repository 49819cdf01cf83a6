//! Notices the idem errors that a handler receives, even if it converts them into a type of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

tokio::task_local! {
    static CURRENT: ErrorWatch;
}

/// Notes whether a future, or a call that it has detached, has created an [`Error`](super::Error).
#[derive(Debug, Clone, Default)]
pub struct ErrorWatch(Option<Arc<AtomicBool>>);

impl ErrorWatch {
    /// Creates a watch. One that is not enabled notes nothing, and does not allocate.
    #[must_use]
    pub fn new(is_enabled: bool) -> Self {
        Self(is_enabled.then(Arc::default))
    }

    /// Returns the innermost watch around the running code.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs `future` under this watch instead of the current one.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.clone(), future)
    }

    /// Returns whether an error has been created under this watch.
    #[must_use]
    pub fn has_error(&self) -> bool {
        self.0.as_ref().is_some_and(|has_error| has_error.load(Ordering::Relaxed))
    }

    pub(super) fn note_error(self) {
        if let Some(has_error) = self.0 {
            has_error.store(true, Ordering::Relaxed);
        }
    }
}
