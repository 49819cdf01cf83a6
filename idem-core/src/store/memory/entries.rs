//! The records of a `MemoryStore`, indexed so that no write has to scan them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use crate::clock::Instant;
use crate::protocol::Stored;
use crate::record::{Record, State};

/// The number of expired records to remove for each new one. It is more than one, so that the store shrinks after a
/// burst.
const SWEEP: usize = 4;

#[derive(Default)]
pub(super) struct Entries {
    by_text: HashMap<Arc<str>, Entry>,
    by_expiry: BTreeMap<(Instant, u64), Arc<str>>,
    /// The finished and released records in write order. This stays empty if the store is unbounded.
    evictable: BTreeMap<u64, Arc<str>>,
    capacity: Option<usize>,
    writes: u64,
}

struct Entry {
    record: Record,
    expires_at: Instant,
    /// The sequence number of the write that stored this record.
    write: u64,
}

impl Entry {
    fn stored(&self, now: Instant) -> Option<Stored<'_>> {
        let left = self.expires_at.checked_duration_since(now).filter(|left| !left.is_zero())?.as_millis();
        Some(Stored { record: &self.record, left: Some(u64::try_from(left).unwrap_or(u64::MAX)) })
    }
}

impl Entries {
    pub(super) fn bounded(capacity: usize) -> Self {
        Self { capacity: Some(capacity), ..Self::default() }
    }

    /// Returns the number of records, including expired ones that have not been removed yet.
    pub(super) fn len(&self) -> usize {
        self.by_text.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.capacity.is_some_and(|capacity| self.len() >= capacity)
    }

    /// Returns whether the identity `text` has an entry, even one whose record has expired.
    pub(super) fn contains(&self, text: &str) -> bool {
        self.by_text.contains_key(text)
    }

    pub(super) fn get(&self, text: &str, now: Instant) -> Option<Stored<'_>> {
        self.by_text.get(text)?.stored(now)
    }

    pub(super) fn live(&self, now: Instant) -> impl Iterator<Item = (&str, Stored<'_>)> {
        self.by_text.iter().filter_map(move |(text, entry)| Some((&**text, entry.stored(now)?)))
    }

    pub(super) fn put(&mut self, text: &str, record: Record, expires_at: Instant) {
        let text = self.take(text).map_or_else(|| text.into(), |(text, _)| text);
        self.writes += 1;
        self.insert(text, Entry { record, expires_at, write: self.writes });
    }

    pub(super) fn extend(&mut self, text: &str, expires_at: Instant) {
        if let Some((text, entry)) = self.take(text) {
            self.insert(text, Entry { expires_at, ..entry });
        }
    }

    pub(super) fn delete(&mut self, text: &str) {
        self.take(text);
    }

    /// Makes room for one record if possible, and returns how many unexpired records were evicted.
    pub(super) fn make_room(&mut self, now: Instant) -> u64 {
        let mut swept = 0;
        let mut evicted = 0;
        while (swept < SWEEP || self.is_full())
            && let Some((_, text)) = self.by_expiry.first_key_value().filter(|((expires_at, _), _)| *expires_at <= now)
        {
            self.delete(&Arc::clone(text));
            swept += 1;
        }
        while self.is_full()
            && let Some((_, text)) = self.evictable.pop_first()
        {
            self.delete(&text);
            evicted += 1;
        }
        evicted
    }

    fn insert(&mut self, text: Arc<str>, entry: Entry) {
        let is_evictable = matches!(entry.record.state, State::Completed(_) | State::Failed(_) | State::Released(_));
        if is_evictable && self.capacity.is_some() {
            self.evictable.insert(entry.write, Arc::clone(&text));
        }
        self.by_expiry.insert((entry.expires_at, entry.write), Arc::clone(&text));
        self.by_text.insert(text, entry);
    }

    fn take(&mut self, text: &str) -> Option<(Arc<str>, Entry)> {
        let (text, entry) = self.by_text.remove_entry(text)?;
        self.by_expiry.remove(&(entry.expires_at, entry.write));
        self.evictable.remove(&entry.write);
        Some((text, entry))
    }
}
