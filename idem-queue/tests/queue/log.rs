//! Captures the events of the current thread.

use std::fs;

use tempfile::NamedTempFile;
use tracing::dispatcher::{DefaultGuard, Dispatch};

pub(crate) struct Log {
    file: NamedTempFile,
    /// With a single subscriber, tracing disables an event for good if another test's thread reaches it first.
    _subscribers: (Dispatch, DefaultGuard),
}

impl Log {
    pub(crate) fn capture() -> Self {
        let file = NamedTempFile::new().unwrap();
        let second = Dispatch::new(tracing_subscriber::registry());
        let subscriber = tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish();
        Self { file, _subscribers: (second, tracing::subscriber::set_default(subscriber)) }
    }

    pub(crate) fn text(&self) -> String {
        fs::read_to_string(&self.file).unwrap()
    }
}
