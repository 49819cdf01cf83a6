//! Configuration of the fallback lookup. `call/claim/fallback.rs` performs it.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use super::Engine;
use crate::record::Fence;
use crate::store::{AnyStore, Store};

/// Describes where records were stored before a migration, so that finished work does not run again.
///
/// Pass it to [`EngineBuilder::fallback`](crate::EngineBuilder::fallback). Each call then checks the old location before it claims
/// its key. If a record exists there, the call uses that record: a stored result is replayed, a running attempt is a conflict, an
/// unknown outcome stays unknown, and a retry continues there with the same [downstream key](crate::Attempt::downstream_key).
/// All other calls use the new location. Records are never copied.
///
/// The setters combine to describe one old location. Add a separate fallback for each additional location.
///
/// ```
/// use idem_core::{Engine, Fallback, MemoryStore};
///
/// # let (old_store, new_store) = (MemoryStore::new(), MemoryStore::new());
/// let engine = Engine::builder(new_store)
///     .fallback(Fallback::new().store(old_store))
///     .fallback(Fallback::new().renamed("shop::charge", "payments.charge"))
///     .build()?;
/// # Ok::<_, idem_core::ConfigError>(())
/// ```
///
/// # Overlapping deployments
///
/// The two locations are not updated atomically, and old processes never check the new one. While old and new processes both
/// accept calls, a key can therefore run once in each location. Stop the old processes from accepting calls first.
#[derive(Debug, Default)]
#[must_use = "a fallback has no effect until it is passed to `EngineBuilder::fallback`"]
pub struct Fallback {
    pub(super) rule: Rule,
    pub(super) store: Option<Box<dyn AnyStore>>,
}

/// Which calls a fallback applies to, and how their identities differed.
#[derive(Debug, Default)]
pub(crate) struct Rule {
    /// Current operation names. Empty means all operations.
    operations: Vec<Cow<'static, str>>,
    /// Pairs of old and current operation names.
    renames: Vec<(Cow<'static, str>, Cow<'static, str>)>,
    pub(crate) before_tx: bool,
    /// Records with a lower fencing token may use the first release's key text and fingerprints.
    pub(crate) first_release: Option<Fence>,
}

/// A fallback of a built engine.
pub(crate) struct Source {
    pub(crate) rule: Rule,
    /// The engine for the old store, if the store changed.
    pub(crate) engine: Option<Engine>,
}

/// A call encodes its key before it knows its engine, so only a process-wide flag can spare it the second encoding.
static READS_FIRST_RELEASE: AtomicBool = AtomicBool::new(false);

/// Returns whether any engine may need the first release's encodings.
pub(crate) fn reads_first_release() -> bool {
    READS_FIRST_RELEASE.load(Ordering::Relaxed)
}

impl Fallback {
    /// Creates a fallback that applies to all operations. Use the setters to describe what changed.
    pub fn new() -> Self {
        Self::default()
    }

    /// Restricts the fallback to the operation that is now called `name`. Call it again to add more operations.
    pub fn operation(mut self, name: impl Into<Cow<'static, str>>) -> Self {
        self.rule.operations.push(name.into());
        self
    }

    /// Looks for records of the operation `to` under its previous name, `from`.
    ///
    /// Like [`operation`](Self::operation), this restricts the fallback to the operations that it names, and can be repeated.
    pub fn renamed(mut self, from: impl Into<Cow<'static, str>>, to: impl Into<Cow<'static, str>>) -> Self {
        self.rule.renames.push((from.into(), to.into()));
        self
    }

    /// Looks in `store`, such as another server or another key prefix. The store must remain writable.
    pub fn store(mut self, store: impl Store) -> Self {
        self.store = Some(Box::new(store));
        self
    }

    /// Makes calls in a [transaction](crate::Call::run_in) look in the engine's store, which held their records before they used
    /// `tx`. If the old record allows a retry, the retry runs and is recorded in the transaction.
    pub fn before_tx(mut self) -> Self {
        self.rule.before_tx = true;
        self
    }

    /// Looks for the key text and fingerprints of idem's first release, c11a728.
    ///
    /// That release could encode different keys as the same text, so only records claimed before `upgraded_at` are used. Choose a
    /// fixed time shortly after its last process stopped. Calls whose encoding did not change send no additional request.
    pub fn first_release(mut self, upgraded_at: SystemTime) -> Self {
        READS_FIRST_RELEASE.store(true, Ordering::Relaxed);
        let micros = upgraded_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros();
        self.rule.first_release = Some(Fence::new(u64::try_from(micros).unwrap_or(u64::MAX)));
        self
    }

    /// Returns whether the old location differs from the current one for every operation that the fallback names.
    pub(super) fn is_valid(&self) -> bool {
        let Rule { operations, renames, before_tx, first_release } = &self.rule;
        let moved = self.store.is_some() || *before_tx || first_release.is_some();
        let renamed = !renames.is_empty()
            && renames.iter().all(|(from, to)| from != to)
            && operations.iter().all(|name| renames.iter().any(|(_, to)| to == name));
        moved || renamed
    }
}

impl Rule {
    /// Returns the names under which to look for records of the operation `name`.
    pub(crate) fn old_names(&self, name: Cow<'static, str>) -> Vec<Cow<'static, str>> {
        let mut names: Vec<_> =
            self.renames.iter().filter(|(_, to)| *to == name).map(|(from, _)| from.clone()).collect();
        if self.operations.contains(&name) || (self.operations.is_empty() && self.renames.is_empty()) {
            names.push(name);
        }
        names
    }
}
