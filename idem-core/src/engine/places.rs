//! Combines an engine's fallbacks into the stores and names that may hold an operation's records.

use std::borrow::Cow;
use std::collections::HashSet;

use super::Engine;
use super::fallback::{Rule, Source};
use crate::identity::Identity;
use crate::record::Fence;

type Name = Cow<'static, str>;

/// A store and an operation name.
#[derive(Clone)]
pub(crate) struct Place<'a> {
    /// The engine for the store, or `None` for the call's transaction.
    pub(crate) engine: Option<&'a Engine>,
    pub(crate) name: Name,
    /// If set, this place uses the first format, and only records with a lower fencing token count.
    pub(crate) cutoff: Option<Fence>,
    /// Whether new keys are claimed here.
    pub(crate) is_home: bool,
}

impl Engine {
    /// Returns the places of `name`, which is `operation` or an alias of it. The current place comes first, and a place
    /// may appear twice.
    pub(crate) fn places(&self, operation: &str, name: Name, in_tx: bool) -> Vec<Place<'_>> {
        let names = self.names(name.clone(), in_tx);
        let in_old_stores = self.names(name, true);
        let applies = |source: &&Source| {
            source.rule.covers(operation) || in_old_stores.iter().any(|name| source.rule.covers(name))
        };
        let sources = || self.fallbacks().iter().filter(applies);
        let overlapping = || sources().filter(|source| source.rule.overlaps);
        let home_name = overlapping().find_map(|source| source.rule.renamed_to(&names[0]).next()).unwrap_or(&names[0]);
        // A transaction stores its own records, whichever store the engine is moving from.
        let own = (!in_tx).then_some(self);
        let home = own.map(|own| overlapping().find_map(|source| source.engine.as_ref()).unwrap_or(own).id());
        let place = |engine: Option<_>, name: &Name| {
            let is_home = engine.map(Self::id) == home && name == home_name;
            Place { engine, name: name.clone(), cutoff: None, is_home }
        };

        let mut places: Vec<_> = names.iter().map(|name| place(own, name)).collect();
        for Source { rule, engine } in sources() {
            if let Some(store) = engine.as_ref().or(rule.before_tx.then_some(self)) {
                // If this migration renames another operation away from this call's name, the old store's records under
                // that name belong to the other operation, so the name is skipped there.
                let is_freed = engine.is_some() && rule.frees(&names[0]);
                let there = rule.renamed_to(&names[0]).chain(&in_old_stores[usize::from(is_freed)..]);
                places.extend(there.map(|name| place(Some(store), name)));
            }
        }
        for Source { rule, engine } in sources().filter(|source| source.rule.first_release.is_some()) {
            // No transaction wrote the first format, so only places in a store can hold such records.
            let is_there = |store: &Self| engine.as_ref().is_none_or(|old| old.id() == store.id());
            let same = places.iter().filter(|place| place.cutoff.is_none() && place.engine.is_some_and(is_there));
            let first = same.flat_map(|place| {
                // The first format omits `r#` from default names but not from explicit names, so look under both
                // spellings.
                [place.name.clone(), place.name.replace("::r#", "::").into()].map(|name| Place {
                    engine: place.engine,
                    name,
                    cutoff: rule.first_release,
                    is_home: false,
                })
            });
            places.extend(first.collect::<Vec<_>>());
        }
        places
    }

    /// Returns each store and name that may hold records of the operation `name`, for the administrative API.
    pub(super) fn holders(&self, name: &Name) -> Vec<(&Self, Name)> {
        let stores = self.stores();
        let mut seen = HashSet::new();
        let places =
            self.places(name, name.clone(), false).into_iter().filter_map(|place| Some((place.engine?, place.name)));
        // `name` may itself be an old name, taken from an error or a listing.
        let all = stores.iter().map(|store| (*store, name.clone())).chain(places);
        all.filter(|(engine, name)| {
            stores.iter().any(|store| store.id() == engine.id()) && seen.insert((engine.id(), name.clone()))
        })
        .collect()
    }

    /// Returns the records that `identity` may refer to.
    pub(super) fn records_of(&self, identity: &Identity) -> Vec<(&Self, Identity)> {
        let holders = self.holders(&identity.shared_name()).into_iter();
        holders.filter_map(|(engine, name)| Some((engine, identity.renamed(name)?))).collect()
    }

    /// Returns `name`, followed by its earlier names in the current store. With `anywhere`, names in old stores are
    /// included.
    fn names(&self, name: Name, anywhere: bool) -> Vec<Name> {
        let mut names = vec![name];
        let mut index = 0;
        while let Some(name) = names.get(index).cloned() {
            for Source { rule, engine } in self.fallbacks() {
                let is_here = |old: &&Name| engine.is_none() || (anywhere && !rule.reuses(old));
                for old in rule.renamed_to(&name).filter(is_here) {
                    if !names.contains(old) {
                        names.push(old.clone());
                    }
                }
            }
            index += 1;
        }
        names
    }
}

impl Rule {
    pub(super) fn covers(&self, name: &str) -> bool {
        self.operations.is_empty()
            || self.operations.iter().any(|operation| operation == name)
            || self.renames.iter().any(|(_, to)| to == name)
    }

    fn renamed_to<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Name> {
        self.renames.iter().filter(move |(_, to)| to == name).map(|(from, _)| from)
    }

    /// Whether the records under `name` belong only to operations that have other names now.
    fn frees(&self, name: &str) -> bool {
        self.renames.iter().any(|(from, _)| from == name) && !self.operations.iter().any(|operation| operation == name)
    }

    /// Returns whether this migration renames one operation from `name` and another one to it.
    fn reuses(&self, name: &str) -> bool {
        self.frees(name) && self.renamed_to(name).next().is_some()
    }
}
