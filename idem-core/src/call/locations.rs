//! Computes where a call's record may have been stored before a migration.

use crate::engine::Engine;
use crate::engine::fallback::reads_first_release;
use crate::fingerprint::{Fingerprint, FingerprintBuilder};
use crate::identity::Identity;
use crate::key::{IdempotencyKey, Key};
use crate::protocol::Claim;
use crate::record::Fence;

/// A place that may hold a call's record.
pub(crate) struct Location {
    pub(crate) engine: Engine,
    pub(crate) identity: Identity,
    pub(crate) fingerprint: Fingerprint,
    /// Records with this fencing token or a higher one are ignored.
    pub(crate) cutoff: Option<Fence>,
    /// Whether a call in a transaction looks in the store of `engine` instead of its transaction.
    pub(crate) outside_tx: bool,
    /// Whether the store and the identity are the call's current ones.
    pub(crate) is_current: bool,
}

/// A call's key and arguments as the first release encoded them.
pub(super) struct FirstRelease {
    key: Key,
    /// `None` if the fingerprint was given as one value, whose encoding has not changed.
    pub(super) arguments: Option<FingerprintBuilder>,
}

impl FirstRelease {
    /// Returns `None` unless a fallback may need the old encoding.
    pub(super) fn of<K: IdempotencyKey + ?Sized>(key: &K) -> Option<Box<Self>> {
        Some(Box::new(Self {
            key: Self::text(key)?,
            arguments: Some(key.fingerprint(FingerprintBuilder::first_release())),
        }))
    }

    pub(super) fn text<K: IdempotencyKey + ?Sized>(key: &K) -> Option<Key> {
        reads_first_release().then(|| Key::encode(key, true).ok())?
    }
}

/// The parts of a call that its old identities are built from.
pub(super) struct Parts<'a> {
    pub(super) scope: Option<&'a Key>,
    pub(super) key: &'a Key,
    pub(super) first_scope: Option<&'a Key>,
    pub(super) first_release: Option<Box<FirstRelease>>,
}

impl Parts<'_> {
    /// Returns the old locations of `claim`, in the order of the engine's fallbacks.
    pub(super) fn locations(mut self, engine: &Engine, claim: &Claim) -> Box<[Location]> {
        let first_fingerprint = self.first_release.as_mut().and_then(|first| first.arguments.take()?.finish().ok());
        let first_key = self.first_release.as_ref().map_or(self.key, |first| &first.key);
        let mut locations = Vec::new();
        for source in engine.fallbacks() {
            let cutoff = source.rule.first_release;
            let mut names = source.rule.old_names(claim.identity.shared_name());
            let (scope, key, fingerprint) = if cutoff.is_some() {
                // The first release removed `r#` from default names, but not from explicit ones.
                let raw = names.iter().filter(|name| name.contains("::r#"));
                let plain: Vec<_> = raw.map(|name| name.replace("::r#", "::").into()).collect();
                names.extend(plain);
                (self.first_scope.or(self.scope), first_key, first_fingerprint.unwrap_or(claim.fingerprint))
            } else {
                (self.scope, self.key, claim.fingerprint)
            };
            locations.extend(names.into_iter().map(|name| {
                let identity = Identity::new(name, scope, key);
                Location {
                    engine: source.engine.as_ref().unwrap_or(engine).clone(),
                    outside_tx: source.engine.is_some() || source.rule.before_tx,
                    is_current: source.engine.is_none() && identity == claim.identity,
                    identity,
                    fingerprint,
                    cutoff,
                }
            }));
        }
        locations.into()
    }
}
