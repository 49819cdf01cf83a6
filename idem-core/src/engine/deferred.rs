//! Deferred writes: outcomes that have had no reply, whose caller was cancelled, or that are not durable yet.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Engine;
use super::confirm::Changed;
use super::owned::OwnedClaim;
use super::renewer::{Renewal, Renewer};
use crate::clock::Instant;
use crate::error::Failure;
use crate::metrics::UNRECORDED;
use crate::protocol::{Complete, CompleteReply, GivenUp, Release, ReleaseReply, Written};
use crate::telemetry::instruments::Instruments;

/// What an ended call leaves to be sent.
pub(crate) enum Unsent {
    /// Nothing ran under its claim, which may not even have been answered.
    Retract(Release, Arc<Instruments>),
    /// Its body ended with an error.
    Release(Release, Arc<OwnedClaim>),
    /// Its body has a result.
    Complete(Complete, Arc<OwnedClaim>),
}

/// No more than this piles up while a store cannot be reached.
pub(crate) const MAX_UNSENT: usize = 4096;

const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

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
        renewer: &Renewer,
        until_done: (Option<Renewal>, TaskTrackerToken),
    ) {
        // Withdrawals and repeats pile up by the thousand during an outage, and must leave room for unwritten outcomes.
        let reserved = match (&unsent, progress) {
            (Unsent::Retract(..), _) => MAX_UNSENT / 2,
            (_, Progress::Written) => MAX_UNSENT / 4,
            _ => 0,
        };
        let has_room = self.deferred().available_permits() > reserved;
        let entry = Entry { unsent, progress };
        let permit = has_room.then(|| Arc::clone(self.deferred()).try_acquire_owned().ok()).flatten();
        let Some(permit) = permit else { return };
        let engine = self.clone();
        renewer.home().spawn(async move {
            // Capture the whole entry so that its `Drop` impl reports the lost write if this task is cancelled.
            let (mut entry, _until_done) = (entry, (until_done, permit));
            entry.finish(&engine, until).await;
        });
    }
}

/// A deferred write. Reports the loss if it is dropped early, because the queue is full or its runtime shuts down.
struct Entry {
    unsent: Unsent,
    progress: Progress,
}

impl Entry {
    async fn finish(&mut self, engine: &Engine, until: Instant) {
        let (mut pause, mut has_changed) = (FIRST_PAUSE, false);
        loop {
            let (reply, outcome) = (self.unsent.send(engine, until).await, self.unsent.outcome());
            let Some((claim, written)) = outcome else { return };
            match reply {
                Some(true) => self.progress = Progress::Written,
                // Repeating a release changes nothing, so only its confirmation shows whether it has been superseded.
                Some(false) if written == Written::Released && !has_changed => {}
                Some(false) => return self.on_superseded(written),
                None => {}
            }
            if reply.is_some() {
                let write = (&claim.claim.identity, claim.grant.fence, written);
                match engine.confirm_quietly(write, claim.policy.result_durability, &claim.instruments).await {
                    Err(Failure::NotDurable(cause)) => has_changed = cause.is::<Changed>(),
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
            Self::Retract(release, instruments) => {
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
