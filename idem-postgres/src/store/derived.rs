//! A private pool that follows the configuration of the application's pool.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use sqlx::PgPool;
use sqlx::postgres::PgConnectOptions;

use crate::drivers::pool::{Pending, Pooled, SqlxPool};

const CONNECTIONS: u32 = 8;

pub(super) struct DerivedPool {
    source: PgPool,
    own: PgPool,
    /// The source's connect options when they were last copied.
    copied: Mutex<Arc<PgConnectOptions>>,
}

impl DerivedPool {
    pub(super) fn new(source: &PgPool) -> Self {
        let copied = source.connect_options();
        // The store replaces broken connections itself, so testing them first would only add a round trip.
        let options =
            source.options().clone().min_connections(0).max_connections(CONNECTIONS).test_before_acquire(false);
        // The store leaves no state for an `after_release` hook to clean up, so that would add a round trip too. sqlx
        // can replace a hook, but not remove it.
        let options = options.after_release(|_, _| Box::pin(async { Ok(true) }));
        Self { source: source.clone(), own: options.connect_lazy_with((*copied).clone()), copied: Mutex::new(copied) }
    }

    /// Returns the private pool, updated with the source's connect options.
    fn current(&self) -> &PgPool {
        let mut copied = self.copied.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = self.source.connect_options();
        if !Arc::ptr_eq(&copied, &latest) {
            self.own.set_connect_options((*latest).clone());
            *copied = latest;
        }
        &self.own
    }
}

impl SqlxPool for DerivedPool {
    fn capacity(&self) -> usize {
        self.own.capacity()
    }

    fn address(&self) -> String {
        self.current().address()
    }

    fn caches_statements(&self) -> bool {
        self.own.caches_statements()
    }

    fn has_idle(&self) -> bool {
        self.own.has_idle()
    }

    fn discard_idle(&self) {
        self.own.discard_idle();
    }

    fn probe(&self) -> Pending<'_, ()> {
        self.current().probe()
    }

    fn checkout(&self) -> Pending<'_, Box<dyn Pooled>> {
        self.current().checkout()
    }
}

/// Omits the connect options, which contain the password.
impl fmt::Debug for DerivedPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.own.fmt(f)
    }
}
