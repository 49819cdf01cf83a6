//! Chooses the runtime on which a request waits for a connection and uses it.
//!
//! A connection works only while the runtime that opened it is running. A current-thread runtime stops whenever a task
//! blocks it, and between its `block_on` calls, so it must not hold connections that other runtimes need.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use idem_core::store::shared_runtime;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

/// The runtimes that have used a store.
#[derive(Debug, Default)]
pub(super) struct Runtimes {
    first: OnceLock<Id>,
    has_several: AtomicBool,
}

impl Runtimes {
    /// Returns the `caller`'s runtime, or idem's own for a current-thread runtime that shares the store.
    pub(super) fn choose(&self, caller: Handle) -> Handle {
        if *self.first.get_or_init(|| caller.id()) != caller.id() {
            self.has_several.store(true, Ordering::Relaxed);
        }
        if caller.runtime_flavor() == RuntimeFlavor::CurrentThread && self.has_several.load(Ordering::Relaxed) {
            shared_runtime().unwrap_or(caller)
        } else {
            caller
        }
    }
}
