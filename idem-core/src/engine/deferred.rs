//! Deferred writes: releases that have had no reply yet, and completions whose caller was cancelled.

use std::sync::Arc;

use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Engine;
use super::owned::OwnedClaim;
use super::renewer::{Renewal, Renewer};
use crate::clock::Instant;
use crate::metrics::UNRECORDED;
use crate::protocol::{Complete, CompleteReply, GivenUp, Release, ReleaseReply};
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

impl Engine {
    /// Sends the request that a call leaves, and again until `until` while there is no clear answer. Until this is done, its
    /// claim is renewed and the call counts as running. Works outside of a runtime too: a call can be dropped anywhere.
    pub(crate) fn send_later(
        &self,
        unsent: Unsent,
        until: Instant,
        renewer: &Renewer,
        until_done: (Option<Renewal>, TaskTrackerToken),
    ) {
        // Claims that never ran may pile up by the thousand. They take no more than half of the room.
        let has_room = !matches!(unsent, Unsent::Retract(..)) || self.deferred().available_permits() > MAX_UNSENT / 2;
        let entry = Entry { unsent, is_recorded: false };
        let permit = has_room.then(|| Arc::clone(self.deferred()).try_acquire_owned().ok()).flatten();
        let Some(permit) = permit else { return };
        let engine = self.clone();
        renewer.home().spawn(async move {
            // Capture the whole entry so that its `Drop` impl reports the lost write if this task is cancelled.
            let (mut entry, _until_done) = (entry, (until_done, permit));
            entry.is_recorded = entry.unsent.send(&engine, until).await;
        });
    }
}

/// A deferred write. Reports the loss if it is dropped early, because the queue is full or its runtime shuts down.
struct Entry {
    unsent: Unsent,
    is_recorded: bool,
}

impl Drop for Entry {
    fn drop(&mut self) {
        if !self.is_recorded {
            self.unsent.note_unrecorded();
        }
    }
}

impl Unsent {
    /// Whether the store has recorded it.
    async fn send(&mut self, engine: &Engine, until: Instant) -> bool {
        match self {
            Self::Retract(release, instruments) => engine.store().release(release, until, instruments).await.is_ok(),
            // If there is nothing to release, an unknown outcome is forgotten.
            Self::Release(release, claim) => {
                let reply = claim.send_release(engine, release, until).await;
                !matches!(reply, Ok(ReleaseReply::Unchanged) | Err(_))
            }
            Self::Complete(complete, claim) => {
                let reply = engine.store().complete(complete, until, &claim.instruments).await;
                matches!(reply, Ok(CompleteReply::Completed | CompleteReply::Already | CompleteReply::Restored))
            }
        }
    }

    /// Tells of an outcome that nobody will hear of.
    fn note_unrecorded(&self) {
        let (claim, what) = match self {
            Self::Complete(_, claim) => (claim, "the result of a cancelled call"),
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
