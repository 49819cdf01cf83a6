//! A store that reads and then writes, as one on a remote database does, and in which a test can plant a mistake.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use idem_core::Identity;
use idem_core::protocol::{self, Cursor, Found, List, Page, Step, Stored, Write};
use idem_core::record::Record;
use idem_core::store::{RecordStore, StoreError};
use tokio::time::{Instant, sleep};

const PAGE_ROWS: usize = 100;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Mistake {
    /// The key column holds only this function of the identity.
    Key(fn(&Identity) -> String),
    UnconditionalInsert,
    UnconditionalUpdate,
    UnconditionalExtend,
    UnconditionalDelete,
    UnconditionalOverExpired,
    ComparesFence,
    ComparesBytes,
    /// A write whose condition fails is dropped, but its reply is returned.
    IgnoresFailedCondition,
    TtlOf32Bits,
    TtlInSeconds,
    IgnoresExtend,
    /// An expired row is still returned, with a millisecond left.
    IgnoresExpiry,
    /// A result above the table's capacity is refused, but no limit is declared.
    UndeclaredLimit,
    OnlyFirstPage,
    /// An underscore in the operation's name matches any character, as in `LIKE`.
    UnderscoreWildcard,
}

#[derive(Debug, Clone)]
struct Row {
    identity: Identity,
    record: Record,
    expires: Instant,
    version: u64,
}

impl Row {
    fn live(&self) -> Option<Stored<'_>> {
        let ttl =
            u64::try_from(self.expires.saturating_duration_since(Instant::now()).as_millis()).expect("a TTL fits");
        (ttl > 0).then_some(Stored { record: &self.record, left: Some(ttl) })
    }
}

/// Clones share their rows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Table {
    pub(crate) mistake: Option<Mistake>,
    /// The largest result that a row holds.
    pub(crate) capacity: Option<usize>,
    /// The update with this index takes a second.
    pub(crate) stalled: Option<u64>,
    /// Varies the latencies, and with them the order of concurrent writes.
    pub(crate) seed: u64,
    pub(crate) shared: Arc<Shared>,
}

#[derive(Debug, Default)]
pub(crate) struct Shared {
    rows: Mutex<BTreeMap<String, Row>>,
    round_trips: AtomicU64,
    pub(crate) updates: AtomicU64,
    /// How many of the next updates are throttled.
    pub(crate) throttled: AtomicU64,
}

impl Table {
    fn rows(&self) -> MutexGuard<'_, BTreeMap<String, Row>> {
        self.shared.rows.lock().expect("no panic under the lock")
    }

    /// Takes one to three milliseconds, and returns a unique number.
    async fn round_trip(&self) -> u64 {
        let number = self.shared.round_trips.fetch_add(1, SeqCst);
        let noise = blake3::hash(&[self.seed.to_le_bytes(), number.to_le_bytes()].concat()).as_bytes()[0];
        sleep(Duration::from_millis(1 + u64::from(noise % 3))).await;
        number
    }

    fn may_write(&self, write: &Write, seen: Option<&Row>, current: Option<&Row>) -> bool {
        match (self.mistake, write, seen) {
            (Some(Mistake::UnconditionalInsert), _, None)
            | (Some(Mistake::UnconditionalUpdate), _, Some(_))
            | (Some(Mistake::UnconditionalExtend), Write::Extend { .. }, _)
            | (Some(Mistake::UnconditionalDelete), Write::Delete, _) => true,
            (Some(Mistake::UnconditionalOverExpired), _, Some(row)) if row.live().is_none() => true,
            (Some(Mistake::ComparesFence), ..) => {
                seen.map(|row| row.record.fence) == current.map(|row| row.record.fence)
            }
            (Some(Mistake::ComparesBytes), ..) => seen.map(|row| &row.record) == current.map(|row| &row.record),
            _ => seen.map(|row| row.version) == current.map(|row| row.version),
        }
    }

    fn expiry(&self, ttl: u64) -> Instant {
        let ttl = match self.mistake {
            Some(Mistake::TtlOf32Bits) => ttl.min(u32::MAX.into()),
            Some(Mistake::TtlInSeconds) => ttl.next_multiple_of(1000) + 500,
            _ => ttl,
        };
        Instant::now() + Duration::from_millis(ttl)
    }
}

impl RecordStore for Table {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        if self.shared.throttled.try_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok() {
            return Err(StoreError::throttled("too many requests"));
        }
        if Some(self.shared.updates.fetch_add(1, SeqCst)) == self.stalled {
            sleep(Duration::from_secs(1)).await;
        }
        let key = if let Some(Mistake::Key(column)) = self.mistake { column(identity) } else { identity.text().into() };
        loop {
            self.round_trip().await;
            let seen = self.rows().get(&key).cloned();
            let expired = seen.as_ref().filter(|_| matches!(self.mistake, Some(Mistake::IgnoresExpiry)));
            let expired = expired.map(|row| Stored { record: &row.record, left: Some(1) });
            let Step { reply, write } = decide(seen.as_ref().and_then(Row::live).or(expired));
            let new = match &write {
                Write::Nothing => return Ok(reply),
                Write::Extend { .. } if matches!(self.mistake, Some(Mistake::IgnoresExtend)) => return Ok(reply),
                Write::Put { record, life } => Some((record.clone(), *life)),
                Write::Extend { life } => Some((seen.clone().expect("only a row is extended").record, *life)),
                Write::Delete => None,
            };
            let sizes = new.as_ref().map(|(record, _)| record.to_bytes().len()).zip(self.capacity);
            if sizes.is_some_and(|(size, capacity)| size > capacity + 1024) {
                return Err(StoreError::Config("the row is too large".into()));
            }
            let version = self.round_trip().await;
            let mut rows = self.rows();
            if self.may_write(&write, seen.as_ref(), rows.get(&key)) {
                match new {
                    Some((record, ttl)) => {
                        rows.insert(key, Row { identity: identity.clone(), record, expires: self.expiry(ttl), version })
                    }
                    None => rows.remove(&key),
                };
                return Ok(reply);
            }
            if matches!(self.mistake, Some(Mistake::IgnoresFailedCondition)) {
                return Ok(reply);
            }
        }
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        let is_wanted = |name: &str| match request.name.as_deref() {
            Some(wanted) if wanted.ends_with('_') && matches!(self.mistake, Some(Mistake::UnderscoreWildcard)) => {
                name.len() == wanted.len() && name.starts_with(wanted.trim_end_matches('_'))
            }
            wanted => wanted.is_none_or(|wanted| wanted == name),
        };
        let start = request.from.map_or(0, |Cursor(start)| usize::try_from(start).expect("an index"));
        let rows = self.rows();
        // In the order of their writes, so that a test does not depend on its random keys.
        let mut wanted: Vec<_> = rows.values().filter(|row| is_wanted(row.identity.name())).collect();
        wanted.sort_by_key(|row| row.version);
        let found = wanted.iter().skip(start).take(PAGE_ROWS).filter_map(|row| {
            Some(Found { identity: row.identity.clone(), reply: protocol::inspect(Some(row.live()?)) })
        });
        let has_more = wanted.len() > start + PAGE_ROWS && !matches!(self.mistake, Some(Mistake::OnlyFirstPage));
        Ok(Page { found: found.collect(), next: has_more.then_some(Cursor((start + PAGE_ROWS) as u128)) })
    }

    fn result_limit(&self) -> usize {
        self.capacity.filter(|_| !matches!(self.mistake, Some(Mistake::UndeclaredLimit))).unwrap_or(usize::MAX)
    }
}
