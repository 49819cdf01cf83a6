//! Lists where a call's record may be, based on its aliases, its earlier encodings and the engine's fallbacks.

use std::iter;

use super::earlier::{Alias, Earlier};
use crate::engine::Engine;
use crate::fingerprint::Fingerprint;
use crate::identity::Identity;
use crate::key::Key;
use crate::record::Fence;

/// A place that may hold a call's record.
pub(super) struct Location {
    /// The engine whose store holds the record, or `None` for the call's transaction.
    pub(super) engine: Option<Engine>,
    pub(super) identity: Identity,
    /// Records with this fencing token or a higher one are ignored.
    pub(super) cutoff: Option<Fence>,
}

/// Every location and fingerprint that a call's record may have.
pub(super) struct Locations {
    /// The current location comes first.
    pub(super) all: Vec<Location>,
    /// The index of the location in which new keys are claimed.
    pub(super) home: usize,
    /// The call's fingerprint in the first format, if any location may hold records in that format.
    pub(super) first_fingerprint: Option<Fingerprint>,
}

/// The parts of a call that its locations are built from.
pub(super) struct Parts<'a> {
    pub(super) identity: &'a Identity,
    pub(super) scope: Option<&'a Key>,
    pub(super) first_scope: Option<&'a Key>,
    pub(super) key: &'a Key,
    pub(super) in_tx: bool,
}

impl Locations {
    pub(super) fn new(engine: &Engine, call: &Parts<'_>, earlier: Earlier) -> Self {
        let Earlier { aliases, first_key, mut first_arguments } = earlier;
        let mut all = Vec::new();
        let mut home = 0;
        let mut first_fingerprint = None;
        for alias in iter::once(Alias::default().overlap()).chain(aliases) {
            let name = alias.name.unwrap_or_else(|| call.identity.shared_name());
            let scope = alias.scope.as_ref().map_or(call.scope, Option::as_ref);
            for place in engine.places(call.identity.name(), name, call.in_tx) {
                let identity = if place.cutoff.is_some() {
                    first_fingerprint = first_fingerprint.or_else(|| first_arguments.take()?.finish().ok());
                    Identity::new(place.name, call.first_scope.or(scope), first_key.as_ref().unwrap_or(call.key))
                } else {
                    Identity::new(place.name, scope, call.key)
                };
                let location = Location { engine: place.engine.cloned(), identity, cutoff: place.cutoff };
                let index = insert(&mut all, location);
                if alias.overlaps && place.is_home {
                    home = index;
                }
            }
        }
        Self { all, home, first_fingerprint }
    }
}

/// Adds `new` unless the same record is listed already, and returns its index.
fn insert(all: &mut Vec<Location>, new: Location) -> usize {
    let store = |location: &Location| location.engine.as_ref().map(Engine::id);
    all.iter().position(|listed| store(listed) == store(&new) && listed.identity == new.identity).unwrap_or_else(|| {
        all.push(new);
        all.len() - 1
    })
}
