//! Chooses the runtime on which a request waits for a connection and uses it.
//!
//! A connection works only while the runtime that opened it is running. A current-thread runtime stops whenever a task
//! blocks it, and between its `block_on` calls, so it must not hold connections that other runtimes need.

use std::sync::OnceLock;

use idem_core::store::shared_runtime;
use tokio::runtime::{Handle, Id, RuntimeFlavor};

use crate::drivers::pool::SqlxPool;

/// The runtimes that have used a store.
#[derive(Debug, Default)]
pub(super) struct Runtimes {
    first: OnceLock<(Id, RuntimeFlavor)>,
    /// Set once a second runtime has arrived.
    sharing: OnceLock<()>,
}

impl Runtimes {
    /// Returns the caller's runtime, or idem's own for a current-thread runtime that shares the store. When the sharing
    /// begins, discards the idle connections that such a runtime has opened.
    pub(super) fn choose(&self, pool: &dyn SqlxPool) -> Handle {
        let caller = Handle::current();
        let (first, flavor) = self.first.get_or_init(|| (caller.id(), caller.runtime_flavor()));
        if *first != caller.id() {
            self.sharing.get_or_init(|| {
                if *flavor == RuntimeFlavor::CurrentThread {
                    pool.discard_idle();
                }
            });
        }
        if caller.runtime_flavor() == RuntimeFlavor::CurrentThread && self.sharing.get().is_some() {
            shared_runtime().unwrap_or(caller)
        } else {
            caller
        }
    }

    /// Returns whether the current task has started on a current-thread runtime that now shares the store, so that its
    /// connection must not be reused.
    pub(super) fn is_misplaced(&self, pool: &dyn SqlxPool) -> bool {
        self.choose(pool).id() != Handle::current().id()
    }
}
