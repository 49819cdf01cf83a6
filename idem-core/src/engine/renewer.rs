//! The renewer: one background task for each engine and runtime, which renews the claims of running calls.
//!
//! Each claim needs only a slab entry, instead of its own task or timer. The renewer scans the slab when a deadline is
//! due.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use slab::Slab;
use tokio::runtime::{self, Handle, RuntimeFlavor};
use tokio::sync::Notify;

use super::owned::OwnedClaim;
use super::{Engine, WeakEngine};
use crate::clock::{self, Instant, Moment};
use crate::durability::Durability;
use crate::metrics::RENEWER_LAG_SECONDS;
use crate::metrics::facade::histogram;
use crate::metrics::oldest::Running;
use crate::protocol::{RenewReply, Written};
use crate::seeded;
use crate::store::shared_runtime;

/// A handle to a renewer. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct Renewer(Arc<Shared>);

struct Shared {
    claims: Mutex<Claims>,
    wake: Notify,
    runtime: Handle,
}

#[derive(Default)]
struct Claims {
    slab: Slab<Entry>,
    /// The time of the next scan, or `None` if there is nothing to do.
    next_scan: Option<Instant>,
}

struct Entry {
    claim: Arc<OwnedClaim>,
    /// The time of the next renewal. After `max_run`, renewals no longer extend the lease, but continue to detect a
    /// takeover.
    renew_at: Option<Instant>,
    /// Counts the body in the gauge of the oldest running body, from its first renewal until it ends.
    long_run: Option<Running>,
}

/// Keeps a claim renewed until it is dropped.
pub(crate) struct Renewal {
    renewer: Weak<Shared>,
    key: usize,
}

/// Returns the runtime that runs the renewals and deferred writes of the current runtime's calls.
///
/// A body that blocks a worker thread also stalls other tasks: the last task woken there stays in the worker's LIFO
/// slot, where it cannot be stolen, and there may be no other worker driving the timers. Multi-thread runtimes
/// therefore share one dedicated thread for their renewers. A current-thread runtime runs its own renewer, so that a
/// paused clock or a thread-local metrics recorder applies to both the calls and the renewer.
pub(crate) fn background() -> Handle {
    let current = Handle::current();
    match current.runtime_flavor() {
        RuntimeFlavor::CurrentThread => current,
        // If the thread cannot be spawned, renewing on the caller's runtime is better than not renewing.
        _ => shared_runtime().unwrap_or(current),
    }
}

impl Renewer {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self(Arc::new(Shared { claims: Mutex::default(), wake: Notify::new(), runtime }))
    }

    /// Spawns the renewer's task, which runs until the engine is dropped or the runtime shuts down.
    pub(crate) fn start(&self, engine: WeakEngine) {
        self.runtime().spawn(renew_all(Arc::clone(&self.0), TaskGuard { engine, runtime: self.runtime().id() }));
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Wakes the task, so that it notices a new deadline or that its engine has been dropped.
    pub(crate) fn wake(&self) {
        self.0.wake.notify_one();
    }

    /// Renews `claim` until the renewal is dropped.
    pub(crate) fn renew(&self, claim: Arc<OwnedClaim>) -> Renewal {
        // Jitter spreads out the renewals of claims that were made at the same time.
        let jitter = seeded::jitter(0.5..1.0);
        let renew_at = claim.lease.began().at + period(&claim).mul_f64(jitter);
        let mut claims = self.0.lock();
        let key = claims.slab.insert(Entry { claim, renew_at: Some(renew_at), long_run: None });
        let is_sooner = claims.schedule_scan(renew_at);
        drop(claims);
        if is_sooner {
            self.wake();
        }
        Renewal { renewer: Arc::downgrade(&self.0), key }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        if let Some(renewer) = self.renewer.upgrade() {
            renewer.lock().slab.remove(self.key);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Claims> {
        // No critical section leaves the claims inconsistent, so poisoning can be ignored.
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that removes the renewer from its engine when the task ends, including when its runtime shuts down.
struct TaskGuard {
    engine: WeakEngine,
    runtime: runtime::Id,
}

impl Drop for TaskGuard {
    fn drop(&mut self) {
        if let Some(engine) = self.engine.upgrade() {
            engine.remove_renewer(self.runtime);
        }
    }
}

async fn renew_all(shared: Arc<Shared>, guard: TaskGuard) {
    loop {
        let next_scan = {
            // Hold the engine only inside this block, so that it can be dropped while this task sleeps. Dropping the
            // engine wakes the task, which then returns here.
            let Some(engine) = guard.engine.upgrade() else { return };
            let mut claims = shared.lock();
            for (key, claim) in claims.due(Instant::now()) {
                // Each renewal gets its own task, so that a panic in the store does not stop the renewals of other
                // claims.
                tokio::spawn(renew(engine.clone(), Arc::clone(&shared), key, claim));
            }
            claims.next_scan
        };
        let scan_due = async {
            match next_scan {
                Some(next_scan) => tokio::time::sleep_until(next_scan).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = shared.wake.notified() => {}
            () = scan_due => {}
        }
    }
}

impl Claims {
    /// Schedules a scan for no later than `moment`. Returns whether that moved the next scan earlier.
    fn schedule_scan(&mut self, moment: Instant) -> bool {
        let is_sooner = self.next_scan.is_none_or(|next_scan| moment < next_scan);
        if is_sooner {
            self.next_scan = Some(moment);
        }
        is_sooner
    }

    /// Returns the claims that are due for renewal, marks expired leases, and schedules the next scan.
    fn due(&mut self, now: Instant) -> Vec<(usize, Arc<OwnedClaim>)> {
        let mut due = Vec::new();
        if self.next_scan.is_none_or(|next_scan| now < next_scan) {
            return due;
        }
        clock::suspended();
        let mut next_event = None;
        let mut shortest_lease = Duration::MAX;
        let mut lag = None;
        for (key, Entry { claim, renew_at, long_run }) in &mut self.slab {
            shortest_lease = shortest_lease.min(claim.lease.length());
            // Once the body has ended, an expiry no longer needs to be reported.
            let is_ending = claim.is_ending();
            if !is_ending && claim.lease.expire(now) {
                claim.warn_of_expiry();
                // Renew immediately. The monotonic clock stops while the host is suspended, so after a suspension
                // `renew_at` can still be in the future although the lease has expired.
                *renew_at = renew_at.map(|renew_at| renew_at.min(now));
            }
            if let Some(late) = renew_at.and_then(|renew_at| now.checked_duration_since(renew_at)) {
                lag = lag.max(Some(late));
                due.push((key, Arc::clone(claim)));
                if is_ending {
                    *long_run = None;
                } else {
                    // A body joins the gauge of the oldest running body only at its first renewal, so short calls skip
                    // that cost.
                    long_run.get_or_insert_with(|| claim.instruments.oldest.register(claim.lease.began().at));
                    claim.instruments.oldest.report();
                }
                // The renewal's task normally overwrites this time. It is set here so that renewals continue if that
                // task panics.
                *renew_at = Some(now + period(claim) * 9 / 8);
            }
            let expires_at = (!is_ending && claim.lease.loss().is_none()).then(|| claim.lease.deadline());
            next_event = next_event.into_iter().chain(*renew_at).chain(expires_at).min();
        }
        if let Some(lag) = lag {
            histogram(RENEWER_LAG_SECONDS, &[]).record(lag.as_secs_f64());
        }
        // Scans are at least 1/64 of the shortest lease apart, so that nearby deadlines are handled in one batch.
        self.next_scan = next_event.map(|next_event| next_event.max(now + shortest_lease / 64));
        due
    }
}

/// Sends one renewal for a claim, and schedules the next one.
async fn renew(engine: Engine, shared: Arc<Shared>, key: usize, claim: Arc<OwnedClaim>) {
    let sent = Moment::now();
    let period = period(&claim);
    let next = match claim.renew(engine.store(), sent, period, !claim.is_ending()).await {
        Some(RenewReply::Lost) => None,
        Some(RenewReply::Renewed | RenewReply::Restored) if !is_replicated(&engine, &claim).await => {
            Some(Instant::now() + period / 8)
        }
        // Renewals continue after `Unknown`, so that this call notices if a call with `recover` takes over.
        Some(RenewReply::Renewed | RenewReply::Restored | RenewReply::Unknown) => Some(sent.at + period),
        // The reply is missing or inconclusive. A short delay allows several retries before the lease expires.
        Some(RenewReply::Absent | RenewReply::Corrupt(_)) | None => Some(Instant::now() + period / 8),
    };
    let mut claims = shared.lock();
    // The slab entry may have been removed, or reused for another claim.
    let Some(entry) = claims.slab.get_mut(key).filter(|entry| Arc::ptr_eq(&entry.claim, &claim)) else { return };
    entry.renew_at = next;
    if next.is_some_and(|next| claims.schedule_scan(next)) {
        drop(claims);
        shared.wake.notify_one();
    }
}

/// Waits for the claim to replicate, if the policy requires replicas. Returns `false` if the renewal may have gone to a
/// primary that has been replaced. The wait also lets the store notice the failover.
async fn is_replicated(engine: &Engine, claim: &OwnedClaim) -> bool {
    let levels = [claim.policy.get_claim_durability(), claim.policy.get_result_durability()];
    let Some(level) = levels.into_iter().find(|level| matches!(level, Durability::Replicated { .. })) else {
        return true;
    };
    let write = (&claim.request.identity, claim.grant.fence, Written::Claim(claim.request.token));
    engine.confirm_quietly(write, level, &claim.instruments).await.is_ok()
}

/// Returns the renewal interval: a third of the lease, so that one failed renewal does not let it expire.
fn period(claim: &OwnedClaim) -> Duration {
    claim.lease.length() / 3
}
