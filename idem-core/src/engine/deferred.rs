//! Deferred writes: outcomes that have had no reply, whose caller was cancelled, or that are not durable yet.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Engine;
use super::confirm::Changed;
use super::owned::OwnedClaim;
use super::renewer::{self, Renewal};
use crate::clock::Instant;
use crate::durability::Durability;
use crate::error::Failure;
use crate::metrics::UNRECORDED;
use crate::protocol::locate::Finding;
use crate::protocol::{Complete, CompleteReply, GivenUp, InspectReply, Release, ReleaseReply, Written};
use crate::telemetry::instruments::Instruments;

/// What an ended call leaves to be sent.
pub(crate) enum Unsent {
    /// Nothing ran under its claim, which may not even have been answered. The level is that of the claim.
    Retract(Release, Arc<Instruments>, Durability),
    /// Its body ended with an error.
    Release(Release, Arc<OwnedClaim>),
    /// Its body has a result.
    Complete(Complete, Arc<OwnedClaim>),
}

/// No more outcomes than this pile up while a store cannot be reached.
const MAX_UNSENT: usize = 4096;
/// The memory for withdrawals and repeated writes, in KiB. Under overload or while a replica is away, every call leaves one.
const MAX_REPEATED: usize = 256 << 10;
/// About what a repeated write needs besides its result, in KiB.
const TASK_SIZE: usize = 4;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// During a failover, a write and its confirmation can reach different servers for about this long.
const SETTLING: Duration = Duration::from_secs(3);

/// Bounds the background writes of an engine.
pub(super) struct Room {
    unsent: Arc<Semaphore>,
    repeated: Arc<Semaphore>,
}

impl Room {
    pub(super) fn new() -> Self {
        Self { unsent: Semaphore::new(MAX_UNSENT).into(), repeated: Semaphore::new(MAX_REPEATED).into() }
    }

    fn reserve(&self, unsent: &Unsent, progress: Progress) -> Option<OwnedSemaphorePermit> {
        let bytes = if let Unsent::Complete(complete, _) = unsent { complete.kept.payload.len() } else { 0 };
        let is_withdrawal = matches!(unsent, Unsent::Retract(..));
        // Withdrawals pile up by the thousand during an outage, and must leave room for outcomes.
        if is_withdrawal && self.repeated.available_permits() <= MAX_REPEATED / 2 {
            return None;
        }
        let (room, size) = if is_withdrawal || progress == Progress::Written {
            (&self.repeated, TASK_SIZE + bytes / 1024)
        } else {
            (&self.unsent, 1)
        };
        Arc::clone(room).try_acquire_many_owned(size.try_into().ok()?).ok()
    }
}

/// How far a call got with its write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Unanswered,
    /// The write failed, and the call has reported that.
    Reported,
    /// The store has acknowledged it.
    Written,
}

impl Engine {
    /// Repeats a write and its confirmation until both succeed or `until` has passed. Meanwhile the call counts as running.
    /// This works outside of a runtime too, because a call can be dropped anywhere.
    pub(crate) fn send_later(
        &self,
        (unsent, progress): (Unsent, Progress),
        until: Instant,
        home: &Handle,
        until_done: (Option<Renewal>, TaskTrackerToken),
    ) {
        let permit = self.0.deferred.reserve(&unsent, progress);
        let entry = Entry { unsent, progress };
        let Some(permit) = permit else { return };
        let engine = self.clone();
        home.spawn(async move {
            // Capture the whole entry so that its `Drop` impl reports the lost write if this task is cancelled.
            let (mut entry, _until_done) = (entry, (until_done, permit));
            entry.finish(&engine, until).await;
        });
    }

    /// Repeats an acknowledged withdrawal until `until`, because its claim may still appear: after a delay, a stalled commit
    /// or a failover. A shutdown does not wait for this.
    pub(crate) fn keep_withdrawing(&self, release: Release, instruments: Arc<Instruments>, until: Instant) {
        let (engine, mut unsent) = (self.downgrade(), Unsent::Retract(release, instruments, Durability::Acknowledged));
        let Some(permit) = self.0.deferred.reserve(&unsent, Progress::Written) else { return };
        renewer::home().spawn(async move {
            let (_permit, mut pause) = (permit, LONGEST_PAUSE);
            while let Some(left) = until.checked_duration_since(Instant::now()).filter(|left| *left > LONGEST_PAUSE / 2)
            {
                tokio::time::sleep(pause.min(left / 2).mul_f64(rand::random_range(0.8..1.0))).await;
                let Some(engine) = engine.upgrade() else { return };
                unsent.send(&engine, Instant::now()).await;
                pause *= 2;
            }
        });
    }
}

/// A deferred write. Reports the loss if it is dropped early, because the queue is full or its runtime shuts down.
struct Entry {
    unsent: Unsent,
    progress: Progress,
}

impl Entry {
    async fn finish(&mut self, engine: &Engine, mut until: Instant) {
        let (mut pause, mut changed_at) = (FIRST_PAUSE, None::<Instant>);
        if let (Unsent::Complete(complete, _), Progress::Written) = (&self.unsent, self.progress) {
            until = until.min(Instant::now() + Duration::from_millis(complete.retention));
        }
        loop {
            let reply = if self.has_result(engine).await { Some(true) } else { self.unsent.send(engine, until).await };
            // The claim may arrive later, or may already be on a replica that a failover promotes without its withdrawal.
            if let (Unsent::Retract(release, instruments, level), Some(is_accepted)) = (&self.unsent, reply)
                && (!is_accepted || *level != Durability::Acknowledged)
            {
                engine.keep_withdrawing(release.clone(), Arc::clone(instruments), until);
            }
            let Some((claim, written)) = self.unsent.outcome() else { return };
            match reply {
                Some(true) => self.progress = Progress::Written,
                // Repeating a release changes nothing, so only its confirmation shows whether it has been superseded.
                Some(false) if written == Written::Released && changed_at.is_none_or(|at| at.elapsed() < SETTLING) => {}
                Some(false) => return self.on_superseded(written),
                None => {}
            }
            if reply.is_some() {
                let write = (&claim.claim.identity, claim.grant.fence, written);
                match engine.confirm_quietly(write, claim.policy.result_durability, &claim.instruments).await {
                    Err(Failure::NotDurable(cause)) => {
                        changed_at = cause.is::<Changed>().then(|| changed_at.unwrap_or_else(Instant::now));
                    }
                    _ => return,
                }
            }
            let left = until.saturating_duration_since(Instant::now());
            if left <= pause {
                if self.progress == Progress::Written && written != Written::Released {
                    let (operation, fence) = (claim.claim.identity.name(), claim.grant.fence.get());
                    tracing::error!(operation, fence, "the outcome is not durable; if it is lost, a duplicate may run");
                }
                return;
            }
            tokio::time::sleep(rand::random_range(pause / 2..=pause)).await;
            pause = (pause * 2).min(LONGEST_PAUSE).min(left / 4).max(FIRST_PAUSE);
        }
    }

    /// Returns whether the store still holds an acknowledged result, which then need not be sent again.
    async fn has_result(&self, engine: &Engine) -> bool {
        let (Unsent::Complete(complete, claim), Progress::Written) = (&self.unsent, self.progress) else {
            return false;
        };
        let store = engine.store();
        let reply = store
            .ask("inspect", 1, store.timeout() / 2, &claim.instruments, |store| store.inspect(&complete.identity))
            .await;
        reply.is_ok_and(|reply| {
            Finding::of(&reply) == Finding::Finished
                && matches!(reply, InspectReply::Known(known) if known.fence == claim.grant.fence)
        })
    }

    /// An acknowledged result that is gone has been lost, while an unknown outcome may simply have been resolved.
    fn on_superseded(&mut self, written: Written) {
        if (self.progress, written) == (Progress::Written, Written::Result) {
            self.progress = Progress::Unanswered;
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        if self.progress == Progress::Unanswered {
            self.unsent.note_unrecorded();
        }
    }
}

impl Unsent {
    /// Returns whether the store accepted the write, or `None` if it did not reply.
    async fn send(&mut self, engine: &Engine, until: Instant) -> Option<bool> {
        Some(match self {
            Self::Retract(release, instruments, _) => {
                engine.store().release(release, until, instruments).await.ok()? != ReleaseReply::Unchanged
            }
            Self::Release(release, claim) => {
                claim.send_release(engine, release, until).await.ok()? != ReleaseReply::Unchanged
            }
            Self::Complete(complete, claim) => {
                let reply = engine.store().complete(complete, until, &claim.instruments).await.ok()?;
                matches!(reply, CompleteReply::Completed | CompleteReply::Already | CompleteReply::Restored)
            }
        })
    }

    /// Returns what to confirm, unless no body ran.
    fn outcome(&self) -> Option<(&OwnedClaim, Written)> {
        match self {
            Self::Retract(..) => None,
            Self::Release(release, claim) if release.given_up == GivenUp::Unknown => Some((claim, Written::Unknown)),
            Self::Release(_, claim) => Some((claim, Written::Released)),
            Self::Complete(_, claim) => Some((claim, Written::Result)),
        }
    }

    /// Tells of an outcome that nobody will hear of.
    fn note_unrecorded(&self) {
        let (claim, what) = match self {
            Self::Complete(_, claim) => (claim, "the result of a call that has ended"),
            Self::Release(release, claim) if release.given_up == GivenUp::Unknown => (claim, "an unknown outcome"),
            // The lease runs out, and the next call takes over.
            Self::Retract(..) | Self::Release(..) => return,
        };
        claim.instruments.add_one(UNRECORDED);
        tracing::error!(
            operation = claim.claim.identity.name(),
            fence = claim.grant.fence.get(),
            "{what} could not be recorded: a duplicate may run the operation again"
        );
    }
}
