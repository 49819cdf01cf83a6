//! The renewer: one background task for each engine and runtime, which renews the claims of running calls.
//!
//! A claim costs a place in a slab, not a task and not a timer: the renewer looks through the slab when something is due.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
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

/// The handle to one renewer. A cheap clone.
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
    /// When to look through the claims next; `None` if there is nothing to do.
    looks_at: Option<Instant>,
}

struct Entry {
    claim: Arc<OwnedClaim>,
    /// After `max_run` as well, when the store is only asked: the owner must still hear that another call took over.
    renew_at: Option<Instant>,
    /// Set from the first renewal until the body ends.
    long_run: Option<Running>,
}

/// Keeps a claim renewed until it is dropped.
pub(crate) struct Renewal {
    renewer: Weak<Shared>,
    at: usize,
}

/// Returns the runtime that runs the renewals and deferred writes of the current runtime's calls.
///
/// A body that blocks a worker thread stops more than itself: a task that was last woken there stays in that worker's LIFO
/// slot, where nobody can steal it, and nobody else need look after its timers. So the calls of all multi-thread runtimes have
/// their renewers on a thread of its own. A current-thread runtime has its renewer itself: then a paused clock, or a recorder
/// of metrics that is set for the thread, counts for both.
pub(crate) fn background() -> Handle {
    static THREAD: OnceLock<Option<Handle>> = OnceLock::new();
    let here = Handle::current();
    match here.runtime_flavor() {
        RuntimeFlavor::CurrentThread => here,
        // If no thread can be started, renewing on this runtime is better than not at all.
        _ => THREAD.get_or_init(start_thread).clone().unwrap_or(here),
    }
}

fn start_thread() -> Option<Handle> {
    let (made, receive) = std::sync::mpsc::sync_channel(1);
    let thread = std::thread::Builder::new().name("idem-renewer".to_owned());
    let run = move || {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().ok()?;
        made.send(runtime.handle().clone()).ok()?;
        runtime.block_on(std::future::pending::<Option<()>>())
    };
    thread.spawn(run).ok()?;
    receive.recv().ok()
}

impl Renewer {
    pub(crate) fn new(runtime: Handle) -> Self {
        Self(Arc::new(Shared { claims: Mutex::default(), wake: Notify::new(), runtime }))
    }

    /// Starts the task. It ends with the engine or with its runtime.
    pub(crate) fn start(&self, engine: WeakEngine) {
        self.runtime().spawn(renew_all(Arc::clone(&self.0), Ended { engine, runtime: self.runtime().id() }));
    }

    pub(crate) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Wakes the task, so that it sees that its engine is gone.
    pub(crate) fn wake(&self) {
        self.0.wake.notify_one();
    }

    /// Renews `claim` until the renewal is dropped.
    pub(crate) fn renew(&self, claim: Arc<OwnedClaim>) -> Renewal {
        // Claims that were made together are renewed apart.
        let spread = rand::random_range(0.5..1.0);
        let renew_at = claim.lease.began().at + period(&claim).mul_f64(spread);
        let mut claims = self.0.lock();
        let at = claims.slab.insert(Entry { claim, renew_at: Some(renew_at), long_run: None });
        let is_sooner = claims.look_by(renew_at);
        drop(claims);
        if is_sooner {
            self.wake();
        }
        Renewal { renewer: Arc::downgrade(&self.0), at }
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        if let Some(renewer) = self.renewer.upgrade() {
            renewer.lock().slab.remove(self.at);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Claims> {
        // Nothing under this lock leaves it half changed.
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the renewer from its engine once the task has ended, also with its runtime.
struct Ended {
    engine: WeakEngine,
    runtime: runtime::Id,
}

impl Drop for Ended {
    fn drop(&mut self) {
        if let Some(engine) = self.engine.upgrade() {
            engine.remove_renewer(self.runtime);
        }
    }
}

async fn renew_all(shared: Arc<Shared>, of: Ended) {
    loop {
        let looks_at = {
            // Strong only for a moment: an engine that is gone wakes the task.
            let Some(engine) = of.engine.upgrade() else { return };
            let mut claims = shared.lock();
            for (at, claim) in claims.due(Instant::now()) {
                // A task of its own: a store that panics must not end the renewals of every other claim.
                tokio::spawn(renew(engine.clone(), Arc::clone(&shared), at, claim));
            }
            claims.looks_at
        };
        let look = async {
            match looks_at {
                Some(looks_at) => tokio::time::sleep_until(looks_at).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = shared.wake.notified() => {}
            () = look => {}
        }
    }
}

impl Claims {
    /// Looks through the claims at `moment` at the latest. Whether that is sooner than planned.
    fn look_by(&mut self, moment: Instant) -> bool {
        let is_sooner = self.looks_at.is_none_or(|looks_at| moment < looks_at);
        if is_sooner {
            self.looks_at = Some(moment);
        }
        is_sooner
    }

    /// The claims to renew now. Tells the owners whose leases are over.
    fn due(&mut self, now: Instant) -> Vec<(usize, Arc<OwnedClaim>)> {
        let mut due = Vec::new();
        if self.looks_at.is_none_or(|looks_at| now < looks_at) {
            return due;
        }
        clock::suspended();
        let (mut next, mut shortest, mut lag) = (None, Duration::MAX, None);
        for (at, Entry { claim, renew_at, long_run }) in &mut self.slab {
            shortest = shortest.min(claim.lease.length());
            // Once the body has ended there is nobody to tell.
            let is_ending = claim.is_ending();
            if !is_ending && claim.lease.expire(now) {
                claim.warn_of_expiry();
                // After a suspension the next renewal would be late by as much.
                *renew_at = renew_at.map(|renew_at| renew_at.min(now));
            }
            if let Some(late) = renew_at.and_then(|renew_at| now.checked_duration_since(renew_at)) {
                lag = lag.max(Some(late));
                due.push((at, Arc::clone(claim)));
                if is_ending {
                    *long_run = None;
                } else {
                    // A body is registered at its first renewal, so short calls pay nothing.
                    long_run.get_or_insert_with(|| claim.instruments.oldest.register(claim.lease.began().at));
                    claim.instruments.oldest.report();
                }
                // If nothing is heard by then, the renewal came to nothing.
                *renew_at = Some(now + period(claim) * 9 / 8);
            }
            let expires_at = (!is_ending && claim.lease.loss().is_none()).then(|| claim.lease.sure_until());
            next = next.into_iter().chain(*renew_at).chain(expires_at).min();
        }
        if let Some(lag) = lag {
            histogram(RENEWER_LAG_SECONDS, &[]).record(lag.as_secs_f64());
        }
        // Many claims are due at many moments: those within a small part of a lease are renewed together.
        self.looks_at = next.map(|next| next.max(now + shortest / 64));
        due
    }
}

/// Renews one claim once, and plans its next renewal.
async fn renew(engine: Engine, shared: Arc<Shared>, at: usize, claim: Arc<OwnedClaim>) {
    let (sent, period) = (Moment::now(), period(&claim));
    let next = match claim.renew(engine.store(), sent, period, !claim.is_ending()).await {
        Some(RenewReply::Lost) => None,
        Some(RenewReply::Renewed | RenewReply::Restored) if !is_replicated(&engine, &claim).await => {
            Some(Instant::now() + period / 8)
        }
        // A recovering call may take over an unknown outcome: keep asking to notice.
        Some(RenewReply::Renewed | RenewReply::Restored | RenewReply::Unknown) => Some(sent.at + period),
        // No clear answer: tried again, several times within what is left of the lease.
        Some(RenewReply::Absent | RenewReply::Corrupt(_)) | None => Some(Instant::now() + period / 8),
    };
    let mut claims = shared.lock();
    // Its place may be empty by now, or another claim's.
    let Some(entry) = claims.slab.get_mut(at).filter(|entry| Arc::ptr_eq(&entry.claim, &claim)) else { return };
    entry.renew_at = next;
    if next.is_some_and(|next| claims.look_by(next)) {
        drop(claims);
        shared.wake.notify_one();
    }
}

/// Returns `false` if a renewal may have gone to a primary that has been replaced. The wait lets the store notice that.
async fn is_replicated(engine: &Engine, claim: &OwnedClaim) -> bool {
    let levels = [claim.policy.claim_durability, claim.policy.result_durability];
    let Some(level) = levels.into_iter().find(|level| matches!(level, Durability::Replicated { .. })) else {
        return true;
    };
    let write = (&claim.claim.identity, claim.grant.fence, Written::Claim(claim.claim.token));
    engine.confirm_quietly(write, level, &claim.instruments).await.is_ok()
}

/// Three chances to renew within a lease.
fn period(claim: &OwnedClaim) -> Duration {
    claim.lease.length() / 3
}
