//! A store in this process: the protocol under a lock.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::clock::Instant;
use crate::durability::Durability;
use crate::identity::Identity;
use crate::preflight::{Fault, Grade, Preflight};
use crate::protocol::{self, Confirm, ConfirmReply, Found, List, Page, Step, Stored, Write};
use crate::record::Record;

use super::{Cause, RecordStore, StoreError};

/// An in-memory [`Store`](crate::Store) for tests and for deduplication within one process.
///
/// Leases and retention follow tokio's clock, so tests can pause and advance time.
#[derive(Default)]
pub struct MemoryStore {
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    by_text: HashMap<String, Entry>,
    /// At this many entries the expired ones are removed.
    sweep_at: usize,
}

struct Entry {
    record: Record,
    ends: Instant,
}

impl MemoryStore {
    /// An empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        // A step is one `insert` after all that can panic, so a poisoned map is still whole.
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entries {
    fn put(&mut self, identity: &Identity, entry: Entry, now: Instant) {
        if let Some(old) = self.by_text.get_mut(identity.text()) {
            *old = entry;
            return;
        }
        if self.by_text.len() >= self.sweep_at {
            self.by_text.retain(|_, entry| entry.ends > now);
            self.sweep_at = 1024.max(self.by_text.len() * 2);
        }
        self.by_text.insert(identity.text().to_owned(), entry);
    }
}

impl Entry {
    fn stored(&self, now: Instant) -> Option<Stored<'_>> {
        let left = self.ends.checked_duration_since(now).filter(|left| !left.is_zero())?.as_millis();
        Some(Stored { record: &self.record, left: Some(u64::try_from(left).unwrap_or(u64::MAX)) })
    }
}

impl RecordStore for MemoryStore {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let now = Instant::now();
        let mut entries = self.lock();
        let Step { reply, write } = decide(entries.by_text.get(identity.text()).and_then(|entry| entry.stored(now)));
        let after = |life| now + Duration::from_millis(life);
        match write {
            Write::Nothing => {}
            Write::Put { record, life } => entries.put(identity, Entry { record, ends: after(life) }, now),
            Write::Extend { life } => {
                if let Some(entry) = entries.by_text.get_mut(identity.text()) {
                    entry.ends = after(life);
                }
            }
            Write::Delete => drop(entries.by_text.remove(identity.text())),
        }
        Ok(reply)
    }

    /// All at once: there is nobody to hold up.
    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        let now = Instant::now();
        let prefix = request.name.as_deref().map(Identity::prefix_of).unwrap_or_default();
        let entries = self.lock();
        let asked_for = entries.by_text.iter().filter(|(text, _)| text.starts_with(&prefix));
        let found = asked_for.filter_map(|(text, entry)| {
            let reply = protocol::inspect(Some(entry.stored(now)?));
            Some(Found { identity: Identity::from_text(text)?, reply })
        });
        Ok(Page { found: found.collect(), next: None })
    }

    /// Accepts every level, so that applications can test with their production policies.
    fn supports(&self, _: Durability) -> bool {
        true
    }

    async fn confirm(&self, request: &Confirm) -> Result<ConfirmReply, StoreError> {
        let decide = |stored: Option<Stored<'_>>| {
            let matches = stored.is_some_and(|stored| request.matches(stored.record));
            Step::unchanged(if matches { ConfirmReply::Durable } else { ConfirmReply::Changed })
        };
        self.update(&request.identity, decide).await
    }

    async fn preflight(&self, _: Durability) -> Result<Preflight, Cause> {
        let mut preflight = Preflight::new();
        for &fault in Fault::ALL {
            preflight.report(fault, Grade::Loses, "records exist only in this process; use Redis or Postgres");
        }
        Ok(preflight)
    }
}

impl fmt::Debug for MemoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryStore").field("records", &self.lock().by_text.len()).finish_non_exhaustive()
    }
}
