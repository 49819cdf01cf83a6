//! How an engine is configured.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::TaskTracker;

use super::Engine;
use super::fallback::{Fallback, Source};
use crate::codec::Codec;
use crate::policy::{ConfigError, Policy};
use crate::store::client::Client;
use crate::store::{AnyStore, Store};
use crate::telemetry::shown::ShownKeys;

const MIN_TIMEOUT: Duration = Duration::from_millis(10);
const MAX_TIMEOUT: Duration = Duration::from_secs(3600);

/// Configures an [`Engine`].
#[must_use = "a builder does nothing until it builds"]
pub struct EngineBuilder {
    pub(crate) settings: Settings,
    store: Box<dyn AnyStore>,
    store_timeout: Duration,
    fallbacks: Vec<Fallback>,
}

/// The settings of an engine.
#[derive(Clone)]
pub(crate) struct Settings {
    pub(crate) policy: Policy,
    pub(crate) codec: Codec,
    pub(crate) migrate: Option<Arc<Migrate>>,
    pub(crate) shown_keys: ShownKeys,
}

pub(crate) type Migrate = dyn Fn(&str, Codec, &[u8]) -> Option<Vec<u8>> + Send + Sync;

impl EngineBuilder {
    pub(crate) fn new(store: impl Store) -> Self {
        Self {
            settings: Settings {
                policy: Policy::new(),
                codec: Codec::default(),
                migrate: None,
                shown_keys: ShownKeys::default(),
            },
            store: Box::new(store),
            store_timeout: Duration::from_secs(1),
            fallbacks: Vec::new(),
        }
    }

    /// The policy of operations that name none. Default: [`Policy::new`].
    pub fn policy(mut self, policy: Policy) -> Self {
        self.settings.policy = policy;
        self
    }

    /// How results are encoded from now on; kept ones are read as they were written. Default: JSON.
    pub fn codec(mut self, codec: Codec) -> Self {
        self.settings.codec = codec;
        self
    }

    /// Converts kept results that can't be decoded because the return type changed. `migrate` gets the operation's name, the
    /// codec and the payload, and may return a new payload. If it returns `None`, and by default, the call ends with
    /// [`Undecodable`](crate::ErrorKind::Undecodable); the body never runs again for that.
    ///
    /// ```
    /// use idem_core::{Engine, MemoryStore};
    ///
    /// // Before, `payments.charge` returned a bare number; now it returns `{"id": …}`.
    /// let engine = Engine::builder(MemoryStore::new())
    ///     .migrate(|operation, _codec, payload| {
    ///         let id = std::str::from_utf8(payload).ok()?;
    ///         (operation == "payments.charge").then(|| format!(r#"{{"id":{id}}}"#).into_bytes())
    ///     })
    ///     .build()?;
    /// # Ok::<_, idem_core::ConfigError>(())
    /// ```
    pub fn migrate(mut self, migrate: impl Fn(&str, Codec, &[u8]) -> Option<Vec<u8>> + Send + Sync + 'static) -> Self {
        self.settings.migrate = Some(Arc::new(migrate));
        self
    }

    /// Adds a location where records were stored before a migration. See [`Fallback`].
    pub fn fallback(mut self, fallback: Fallback) -> Self {
        self.fallbacks.push(fallback);
        self
    }

    /// How long to wait for an answer of the store: from 10 ms to an hour. Default: 1 s.
    ///
    /// The first call also connects, within two fifths of it: a server that is far away needs more (10 s for another
    /// continent). Calls that may carry a large result get more by themselves: 1 s for each 10 MB beyond the first MiB, but no
    /// more than 10 s. A claim may be answered with a kept result, so [`Policy::max_result`] counts there.
    pub fn store_timeout(mut self, timeout: Duration) -> Self {
        self.store_timeout = timeout;
        self
    }

    /// Shows keys in spans as they are, scope included. By default spans show a digest, which finds a key again within one
    /// process's logs. Not for keys that name people or hold secrets: they reach whatever collects logs and traces.
    pub fn readable_keys(mut self) -> Self {
        self.settings.shown_keys = ShownKeys::Readable;
        self
    }

    /// The engine.
    ///
    /// # Errors
    ///
    /// [`ConfigError`], if a value of the policy or the store's time-out is out of its bounds.
    pub fn build(self) -> Result<Engine, ConfigError> {
        self.settings.policy.check_for(|level| self.store.supports(level))?;
        if !(MIN_TIMEOUT..=MAX_TIMEOUT).contains(&self.store_timeout) {
            return Err(ConfigError::StoreTimeout);
        }
        if !self.fallbacks.iter().all(Fallback::is_valid) {
            return Err(ConfigError::Fallback);
        }
        Ok(self.build_valid())
    }

    /// The engine, if the values are known to be valid.
    pub(super) fn build_valid(self) -> Engine {
        // The engines of old stores share the tracker, so that a shutdown covers the calls that continue there.
        let running = TaskTracker::new();
        let build = |store, fallbacks| {
            Engine::built(self.settings.clone(), Client::new(store, self.store_timeout), running.clone(), fallbacks)
        };
        let source = |Fallback { rule, store }| Source { rule, engine: store.map(|store| build(store, Vec::new())) };
        build(self.store, self.fallbacks.into_iter().map(source).collect())
    }
}

impl fmt::Debug for EngineBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EngineBuilder")
            .field("store", &self.store)
            .field("policy", &self.settings.policy)
            .finish_non_exhaustive()
    }
}
