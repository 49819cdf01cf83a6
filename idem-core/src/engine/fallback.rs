//! Configuration of the fallback lookup. `places.rs` combines the fallbacks of an engine.

use std::borrow::Cow;
use std::time::SystemTime;

use super::Engine;
use crate::durability::Durability;
use crate::policy::{ConfigError, Policy};
use crate::record::Fence;
use crate::store::{AnyStore, Store};

/// Describes where records were stored before a migration, so that finished work does not run again.
///
/// Pass it to [`EngineBuilder::fallback`](crate::EngineBuilder::fallback). Each call then checks the old location
/// before it claims its key. If a record exists there, the call uses that record: a stored result is replayed, a
/// running attempt is a conflict, an unknown outcome stays unknown, and a retry continues there with the same
/// [downstream key](crate::Attempt::downstream_key). All other calls use the new location. Records are never copied.
///
/// Add one fallback for each migration. Calls look under every old name in every old store.
///
/// ```
/// use idem::{Engine, Fallback, MemoryStore};
///
/// # let old_store = MemoryStore::new();
/// # let new_store = MemoryStore::new();
/// let engine = Engine::builder(new_store)
///     .fallback(Fallback::new().store(old_store))
///     .fallback(Fallback::new().renamed("shop::charge", "payments.charge"))
///     .build()?;
/// # Ok::<_, idem::ConfigError>(())
/// ```
///
/// # Rolling deploys
///
/// A process without the fallback never checks the new location, so deploy in three steps: add the fallback with
/// [`overlap`](Self::overlap), remove `overlap`, and remove the fallback once the old records have expired. Processes
/// of consecutive steps can run side by side. A blocked key does not expire, so resolve those before the last step.
///
/// You can skip the first step only if you stop the old processes first. To abandon a migration after the second step,
/// return to the first, and stay there until the new location's records have expired. A retry restarts its record's
/// TTL, so watch [`FALLBACK_HITS`](crate::metrics::FALLBACK_HITS) to tell when the old location is no longer used. That
/// metric does not count the records of the new location, so [list](Engine::list) those.
///
/// Add `tx` to a function, or rename an operation that uses it, in a migration of its own.
///
/// # How a call finds its record
///
/// If several locations have a record, the most restrictive one decides: finished, running, unknown, crashed, and then
/// released. Errors, the administrative API and the sampler report records under the name that they were written with.
///
/// A first call reads each additional location twice, and a duplicate once. A renamed `tx` call sends three more
/// statements per name, or four above `READ COMMITTED`.
///
/// After a rename, the downstream key can change in four cases:
///
/// - A `tx` call rolls back, and is retried after the overlap has ended.
/// - A worker dies just after losing a race for a key, while the deploy that ends the overlap is in progress.
/// - A call continues without a store that is unavailable.
/// - A record under the old name is forgotten or rejected, so that the next call claims under the new one.
///
/// # The old store
///
/// Start the new store empty, because a copy of a running attempt later looks like a crash that the old code cannot
/// see.
///
/// The old store must stay writable until you remove the fallback, which [`Engine::ready`] checks. If either store is
/// unavailable, calls fail with `Store`, unless the other one has their result. Under `OnOutage::RunUnprotected`, they
/// continue without that store, unless they use `tx` or have already seen a record of their key.
///
/// If your policy has a durability level, set [`durability`](Self::durability) to the level that the old store
/// provides, such as `Acknowledged` for a lone server. Postgres takes no level, so in a move to it, set the level only
/// on the fallback.
#[derive(Debug, Default)]
#[must_use = "a fallback has no effect until it is passed to `EngineBuilder::fallback`"]
pub struct Fallback {
    pub(super) rule: Rule,
    pub(super) stores: Vec<Box<dyn AnyStore>>,
    pub(super) durability: Option<Durability>,
}

/// Which calls a fallback applies to, and how their identities differed.
#[derive(Debug, Default, Clone)]
pub(crate) struct Rule {
    /// Current operation names. Empty means all operations.
    pub(super) operations: Vec<Cow<'static, str>>,
    /// Pairs of old and current operation names.
    pub(super) renames: Vec<(Cow<'static, str>, Cow<'static, str>)>,
    pub(crate) before_tx: bool,
    pub(super) overlaps: bool,
    /// Records with a lower fencing token may have the key text and fingerprints of the first format.
    pub(crate) first_release: Option<Fence>,
}

/// A fallback of a built engine.
pub(crate) struct Source {
    pub(crate) rule: Rule,
    /// The engine for the old store, if the store changed.
    pub(crate) engine: Option<Engine>,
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
    /// Call it once for each renamed operation. Together with [`store`](Self::store), `from` is the name in that store,
    /// and other operations are looked up there under their current names.
    pub fn renamed(mut self, from: impl Into<Cow<'static, str>>, to: impl Into<Cow<'static, str>>) -> Self {
        self.rule.renames.push((from.into(), to.into()));
        self
    }

    /// Looks in `store`, such as another server or another key prefix. The store must remain writable. Call it
    /// again to look in more stores.
    pub fn store(mut self, store: impl Store) -> Self {
        self.stores.push(Box::new(store));
        self
    }

    /// Keeps claiming new keys in the old location, so that processes without this fallback can run side by side with
    /// this one. Records in the new location are honored too.
    ///
    /// Remove this call once every process has the fallback. It cannot be combined with [`before_tx`](Self::before_tx)
    /// or [`first_release`](Self::first_release).
    pub fn overlap(mut self) -> Self {
        self.rule.overlaps = true;
        self
    }

    /// Sets the durability level that the old [`store`](Self::store) provides. It replaces any level that a policy asks
    /// for. If the engine's store does not support `level`, as in a move from Redis to Postgres, it applies to every
    /// call in the old store.
    ///
    /// By default, calls in the old store wait for the policy's level. Until that store has reached the level once,
    /// they continue after the timeout, and [`Outcome::is_durable`](crate::Outcome::is_durable) is `false`.
    pub fn durability(mut self, level: Durability) -> Self {
        self.durability = Some(level);
        self
    }

    /// Makes calls in a [transaction](crate::Call::run_in) look in the engine's store, which held their records before
    /// they used `tx`. If the old record allows a retry, the retry runs and is recorded in the transaction.
    pub fn before_tx(mut self) -> Self {
        self.rule.before_tx = true;
        self
    }

    /// Looks for the key text and fingerprints of idem 0.1.0.
    ///
    /// That release could encode different keys as the same text, so only records claimed before `upgraded_at` are
    /// used. That release cannot run beside a later one, so stop all of its processes first. Give every new process the
    /// same fixed time shortly after that, with a margin for clock skew. Calls whose encoding did not change send no
    /// additional request.
    ///
    /// Without this fallback, the body runs again for:
    ///
    /// - a multi-part key inside another key or a scope, such as `(tenant, Event::Paid(7))`;
    /// - a default name inside a raw module, such as `mod r#async`;
    /// - `chrono` and `time` dates before year 0 or after 9999.
    ///
    /// Duplicates also fail with `Mismatch` if the last argument is `None`, or a derived key is inside another key.
    ///
    /// These differences remain with the fallback, and none causes a rerun:
    ///
    /// - A retry that crashed is reported as `UnknownOutcome` instead of being taken over, if its operation could
    ///   leave an outcome unknown, or used `recover`, `OnCrash::Refuse` or a retention above 3.5 days.
    /// - A takeover that was cancelled before its body started is listed as `Crashed` instead of `Released`.
    /// - The reported age of a retry counts from the old attempt.
    pub fn first_release(mut self, upgraded_at: SystemTime) -> Self {
        let micros = upgraded_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros();
        self.rule.first_release = Some(Fence::new(u64::try_from(micros).unwrap_or(u64::MAX)));
        self
    }

    /// Returns whether the old location differs from the current one for every operation that the fallback names.
    fn is_valid(&self) -> bool {
        let Rule { operations, renames, before_tx, first_release, .. } = &self.rule;
        let moved = !self.stores.is_empty() || *before_tx || first_release.is_some();
        let renamed = !renames.is_empty()
            && renames.iter().all(|(from, to)| from != to)
            && operations.iter().all(|name| renames.iter().any(|(_, to)| to == name));
        (moved || renamed) && (self.durability.is_none() || !self.stores.is_empty())
    }
}

/// Validates the fallbacks of an engine with `policy`.
pub(super) fn check(fallbacks: &[Fallback], policy: Policy) -> Result<(), ConfigError> {
    for fallback in fallbacks {
        if !fallback.is_valid() {
            return Err(ConfigError::Fallback);
        }
        if let Some(level) = fallback.durability {
            policy.durability(level).check_for(|level| fallback.stores.iter().all(|store| store.supports(level)))?;
        }
    }
    let overlapping = || fallbacks.iter().filter(|fallback| fallback.rule.overlaps);
    let renames: Vec<_> = overlapping().flat_map(|fallback| &fallback.rule.renames).collect();
    let moves: Vec<_> = overlapping().flat_map(|fallback| fallback.stores.iter().map(|_| &fallback.rule)).collect();
    let is_ambiguous = any_pair(&renames, |a, b| (a.1 == b.1 && a.0 != b.0) || a.1 == b.0)
        || any_pair(&moves, |a, b| a.operations.is_empty() || a.operations.iter().any(|name| b.covers(name)));
    if is_ambiguous || overlapping().any(|fallback| fallback.rule.before_tx || fallback.rule.first_release.is_some()) {
        return Err(ConfigError::Overlap);
    }
    Ok(())
}

fn any_pair<T>(items: &[T], conflict: impl Fn(&T, &T) -> bool) -> bool {
    items.iter().enumerate().any(|(index, a)| items[..index].iter().any(|b| conflict(a, b) || conflict(b, a)))
}
