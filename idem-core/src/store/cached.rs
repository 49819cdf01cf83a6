//! A store wrapper that replays duplicates from an in-process cache.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;

use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio_util::sync::CancellationToken;

use super::client::timeout_for;
use super::{Cause, Store, StoreError, SweepEnd};
use crate::clock::Instant;
use crate::durability::Durability;
use crate::identity::Identity;
use crate::policy::millis;
use crate::preflight::Preflight;
use crate::protocol::{
    self, Amend, AmendReply, Claim, ClaimReply, Complete, CompleteReply, Confirm, ConfirmReply, InspectReply, List,
    Page, Reading, Release, ReleaseReply, Renew, RenewReply, Resolve, ResolveReply, Stored,
};
use crate::record::{Record, State};
use crate::timing;

/// Wraps a store with an in-process cache, so that cached results are replayed without a round trip.
///
/// It caches the results that this process stored or replayed, and its own claims for one lease. Concurrent duplicates
/// share one store request, and with [`OnConflict::Wait`](crate::OnConflict::Wait) they receive the result from the
/// cache.
///
/// After an operator changes or forgets a record, other processes may return the stale result for up to `max_age`. A
/// call with different arguments always queries the store.
///
/// A result can also be replayed for up to `max_age` beyond its retention. An operation that relies on a short
/// retention to free its key, as a lock does, can stall for that long, so give it an engine without this cache.
///
/// Make this the outermost store. Through another wrapper, the engine takes cached replies for replies of the server,
/// and notices an outage late.
///
/// ```
/// use idem::{CachedStore, Engine, MemoryStore};
/// use std::time::Duration;
///
/// let store = CachedStore::new(MemoryStore::new(), 64 << 20, Duration::from_mins(1));
/// let engine = Engine::new(store);
/// ```
pub struct CachedStore<S> {
    store: S,
    records: Cache<Identity, Cached, EntryWeighter>,
    max_age: Duration,
    in_flight: Mutex<ClaimsInFlight>,
    /// The engine's store timeout, if it is known.
    timeout: Option<Duration>,
    /// Counts the calls to `resolve` and `amend`, with which an operator changes a record. If the count changes while a
    /// request is in flight, its reply may describe the record before the change, so the reply is not cached.
    epoch: RwLock<u64>,
}

/// The identities with a claim in flight, and when it becomes stale. Each token is cancelled when its claim gets a
/// reply, fails or is dropped.
type ClaimsInFlight = HashMap<Identity, (Option<Instant>, CancellationToken)>;

/// A record that this process wrote or received, through a request that was sent at `since`.
#[derive(Clone)]
struct Cached {
    record: Record,
    since: Instant,
    /// The record's TTL at `since` in milliseconds, or `None` if the store did not report it.
    ttl: Option<u64>,
}

#[derive(Clone)]
struct EntryWeighter;

/// The approximate size of an entry, excluding its key and result.
const ENTRY_BYTES: usize = 300;

impl Weighter<Identity, Cached> for EntryWeighter {
    fn weight(&self, identity: &Identity, Cached { record, .. }: &Cached) -> u64 {
        let result = record.state.kept().map_or(0, |(_, kept)| kept.payload.len());
        (ENTRY_BYTES + identity.text().len() + result) as u64
    }
}

impl<S: Store> CachedStore<S> {
    /// Caches up to `max_bytes` of results in front of `store`, each for up to `max_age`.
    ///
    /// The limit counts the results' lengths and not their allocations, which have used up to 1.75 times as much memory.
    #[must_use]
    pub fn new(store: S, max_bytes: u64, max_age: Duration) -> Self {
        let estimated_entries = usize::try_from(max_bytes).unwrap_or(usize::MAX) / ENTRY_BYTES;
        Self {
            store,
            records: Cache::with_weighter(estimated_entries, max_bytes, EntryWeighter),
            max_age,
            in_flight: Mutex::default(),
            timeout: None,
            epoch: RwLock::default(),
        }
    }

    fn epoch(&self) -> u64 {
        *self.epoch.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Caches the reply to a request that was sent in `epoch`.
    fn insert(&self, identity: &Identity, cached: Cached, epoch: u64) {
        let current = self.epoch.read().unwrap_or_else(PoisonError::into_inner);
        if *current == epoch {
            self.records.insert(identity.clone(), cached);
        } else {
            self.records.remove(identity);
        }
    }

    /// Returns the reply to `request` if a fresh cache entry determines it.
    fn cached_reply(&self, request: &Claim) -> Option<ClaimReply> {
        let cached = self.records.get(&request.identity)?;
        let age = cached.since.elapsed();
        if age < self.max_age { cached.reply(request, age) } else { None }
    }

    /// Returns when `request` times out if it is sent now. If it is still in flight then, nobody is polling it.
    fn stale_at(&self, request: &Claim) -> Option<Instant> {
        let limit = timeout_for(self.timeout?, request.max_result);
        Some(Instant::now() + timing::first_try(limit))
    }

    /// Registers `request` as in flight. If another claim for its identity already is, waits for that to end unless it
    /// is stale, and returns `None`.
    async fn register_or_wait<'a>(&'a self, request: &'a Claim) -> Option<ClaimGuard<'a>> {
        let identity = &request.identity;
        let (stale_at, other) = match lock(&self.in_flight).entry(identity.clone()) {
            Entry::Occupied(other) => other.get().clone(),
            Entry::Vacant(entry) => {
                entry.insert((self.stale_at(request), CancellationToken::new()));
                return Some(ClaimGuard { in_flight: &self.in_flight, identity });
            }
        };
        if stale_at.is_none_or(|stale_at| Instant::now() < stale_at) {
            other.cancelled().await;
        }
        None
    }
}

/// A guard for a claim in flight. Dropping it wakes the claims that are waiting for the same identity.
struct ClaimGuard<'a> {
    in_flight: &'a Mutex<ClaimsInFlight>,
    identity: &'a Identity,
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        let (_, ended) = lock(self.in_flight).remove(self.identity).expect("only this guard removes its entry");
        ended.cancel();
    }
}

/// Evicts a cached record when dropped. This is a guard because a `resolve` or `amend` whose future is cancelled may
/// still have changed the record in the store.
struct Invalidate<'a, S>(&'a CachedStore<S>, &'a Identity);

impl<S> Drop for Invalidate<'_, S> {
    fn drop(&mut self) {
        *self.0.epoch.write().unwrap_or_else(PoisonError::into_inner) += 1;
        self.0.records.remove(self.1);
    }
}

fn lock(in_flight: &Mutex<ClaimsInFlight>) -> MutexGuard<'_, ClaimsInFlight> {
    in_flight.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cached {
    /// Derives the stored record from the reply to a claim. Returns `None` unless the claim was acquired or replayed.
    fn from_reply(claim_reply: &ClaimReply, request: &Claim, since: Instant) -> Option<Self> {
        match claim_reply {
            ClaimReply::Acquired(grant) => Some(Self { record: request.record(*grant), since, ttl: Some(request.ttl) }),
            ClaimReply::Replay(replay) => {
                let state = State::finished(replay.ending, replay.kept.clone());
                let fingerprint = Some(request.fingerprint);
                let record = Record { fingerprint, fence: replay.fence, attempt: replay.attempt, state };
                Some(Self { record, since, ttl: None })
            }
            _ => None,
        }
    }

    /// Returns the reply if the cached record determines it and no write is needed.
    fn reply(&self, request: &Claim, age: Duration) -> Option<ClaimReply> {
        let left = self.ttl.map(|ttl| ttl.saturating_sub(millis(age)));
        if left == Some(0) {
            return None;
        }
        let reply = protocol::claim(Some(Stored { record: &self.record, left }), request).reply;
        matches!(reply, ClaimReply::Replay(_) | ClaimReply::InFlight { .. }).then_some(reply)
    }
}

impl<S: Store> Store for CachedStore<S> {
    fn default_timeout(&self) -> Duration {
        self.store.default_timeout()
    }

    fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = Some(timeout);
        self.store.set_timeout(timeout);
    }

    async fn ready(&self) -> Result<(), Cause> {
        self.store.ready().await
    }

    fn has_cached_result(&self, request: &Claim) -> bool {
        matches!(self.cached_reply(request), Some(ClaimReply::Replay(_)))
    }

    fn has_cached_reply(&self, request: &Claim) -> bool {
        self.cached_reply(request).is_some()
    }

    async fn claim(&self, request: &Claim) -> Result<ClaimReply, StoreError> {
        if let Some(reply) = self.cached_reply(request) {
            return Ok(reply);
        }
        let _guard = self.register_or_wait(request).await;
        if let Some(reply) = self.cached_reply(request) {
            return Ok(reply);
        }
        let sent = Instant::now();
        let epoch = self.epoch();
        let reply = self.store.claim(request).await?;
        if let Some(cached) = Cached::from_reply(&reply, request, sent) {
            match self.records.get(&request.identity).filter(|before| before.record == cached.record) {
                None => self.insert(&request.identity, cached, epoch),
                // The store has confirmed the cached result, so the entry is fresh for another `max_age`. A replay does
                // not extend the record's retention, so carry over what remains of the known TTL.
                Some(before) if matches!(reply, ClaimReply::Replay(_)) => {
                    let age = millis(before.since.elapsed());
                    let ttl = before.ttl.map(|ttl| ttl.saturating_sub(age)).filter(|left| *left > 0);
                    self.insert(&request.identity, Cached { ttl, ..cached }, epoch);
                }
                // A retried claim that found its own record did not get a new lease, so the entry is unchanged.
                Some(_) => {}
            }
        }
        Ok(reply)
    }

    /// Renewals do not update the cache. A renewal's reply can arrive after the call has completed, and would then
    /// replace the cached result with an in-flight record.
    async fn renew(&self, request: &Renew) -> Result<RenewReply, StoreError> {
        self.store.renew(request).await
    }

    async fn complete(&self, request: &Complete) -> Result<CompleteReply, StoreError> {
        let sent = Instant::now();
        let epoch = self.epoch();
        let reply = self.store.complete(request).await;
        if matches!(reply, Ok(CompleteReply::Completed | CompleteReply::Already | CompleteReply::Restored)) {
            let cached = Cached { record: request.finished(), since: sent, ttl: Some(request.retention) };
            self.insert(&request.identity, cached, epoch);
        }
        reply
    }

    async fn release(&self, request: &Release) -> Result<ReleaseReply, StoreError> {
        let reply = self.store.release(request).await;
        if !matches!(reply, Ok(ReleaseReply::Unchanged)) {
            self.records.remove(&request.identity);
        }
        reply
    }

    async fn resolve(&self, request: &Resolve) -> Result<ResolveReply, StoreError> {
        let _invalidate = Invalidate(self, &request.identity);
        self.store.resolve(request).await
    }

    async fn amend(&self, request: &Amend) -> Result<AmendReply, StoreError> {
        let _invalidate = Invalidate(self, &request.identity);
        self.store.amend(request).await
    }

    async fn read(&self, identity: &Identity) -> Result<Reading, StoreError> {
        self.store.read(identity).await
    }

    fn on_transaction_body(&self) {
        self.store.on_transaction_body();
    }

    fn sweep_end(&self) -> Option<SweepEnd> {
        self.store.sweep_end()
    }

    fn shard(&self, identity: &Identity) -> u64 {
        self.store.shard(identity)
    }

    fn max_payload(&self) -> usize {
        self.store.max_payload()
    }

    fn location(&self) -> Option<String> {
        self.store.location()
    }

    async fn is_replica(&self) -> Result<bool, StoreError> {
        self.store.is_replica().await
    }

    async fn inspect(&self, identity: &Identity) -> Result<InspectReply, StoreError> {
        self.store.inspect(identity).await
    }

    async fn list(&self, request: &List) -> Result<Page, StoreError> {
        self.store.list(request).await
    }

    fn supports(&self, level: Durability) -> bool {
        self.store.supports(level)
    }

    /// Always queries the store, because a cached result may not be durable yet.
    async fn confirm(&self, request: &Confirm) -> Result<ConfirmReply, StoreError> {
        self.store.confirm(request).await
    }

    async fn preflight(&self, level: Durability) -> Result<Preflight, Cause> {
        self.store.preflight(level).await
    }
}

impl<S: fmt::Debug> fmt::Debug for CachedStore<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CachedStore").field("store", &self.store).finish_non_exhaustive()
    }
}
