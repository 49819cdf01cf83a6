//! The constructors of [`Engine`]. They are outside its module so that rustdoc lists them before `Engine::operation`.

use crate::engine::Engine;
use crate::engine::builder::EngineBuilder;
use crate::store::Store;
use crate::store::memory::MemoryStore;
use crate::store::none::NoStore;

/// # Creating an engine
impl Engine {
    /// Creates an engine with the default [`Policy`](crate::Policy).
    #[must_use]
    pub fn new(store: impl Store) -> Self {
        Self::builder(store).build_valid()
    }

    /// Returns a builder for an engine that uses `store`.
    pub fn builder(store: impl Store) -> EngineBuilder {
        EngineBuilder::new(store)
    }

    /// Creates an engine with a new [`MemoryStore`], for tests. It does not deduplicate across processes or restarts.
    #[must_use]
    pub fn in_memory() -> Self {
        Self::new(MemoryStore::new())
    }

    /// Returns a builder for an engine without a store, for programs whose functions all use `tx`.
    ///
    /// A call without a transaction fails with [`Config`](crate::ErrorKind::Config) and does not run. So do
    /// administrative methods such as [`inspect`](Self::inspect).
    pub fn transactions_only() -> EngineBuilder {
        Self::builder(NoStore)
    }
}
