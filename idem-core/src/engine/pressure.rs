//! Decides when so many of an operation's callers give up that its new calls are refused. Decision 0026 gives the reasons.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use crate::clock::Instant;

/// The lowest score at which an operation's new calls are refused.
const MIN_THRESHOLD: i64 = 24;

/// A counter of how often an operation's callers give up, relative to how many of its claims finish.
///
/// Each finished claim subtracts 1, and each caller that gives up adds at least 2. The counter therefore grows when the
/// number of callers that give up exceeds half the number of claims.
#[derive(Default)]
pub(crate) struct Impatience(AtomicI64);

impl Impatience {
    /// Counts a call whose claim has ended, with any result.
    pub(crate) fn on_claim(&self) {
        self.0.fetch_sub(1, Relaxed);
    }

    /// Counts a caller that has stopped waiting. `cancels_work` means that it cancelled its call after the claim. That counts
    /// three times as much, because the calls that were queued with it are likely to be cancelled inside their bodies too.
    pub(crate) fn on_give_up(&self, cancels_work: bool) {
        self.0.fetch_add(if cancels_work { 6 } else { 2 }, Relaxed);
    }
}

/// How consistently one operation's callers have given up while a shard's queue was long.
#[derive(Default)]
pub(super) struct Pressure {
    score: i64,
    next_sample: Option<Instant>,
    refuses_until: Option<Instant>,
}

impl Pressure {
    /// Moves `impatience` into the score if a sample is due. `waiting` is the length of the shard's queues.
    pub(super) fn sample(&mut self, impatience: &Impatience, waiting: usize, now: Instant, timeout: Duration) {
        if self.next_sample <= Some(now) {
            // The threshold grows with the queue, so that a few callers that give up cannot get a large batch refused.
            let threshold = MIN_THRESHOLD + i64::try_from(waiting / 4).unwrap_or_default();
            self.next_sample = Some(now + timeout / 20);
            self.score = (self.score + impatience.0.swap(0, Relaxed).min(threshold / 3 + 1)).max(0);
            self.refuses_until = self.refuses_until.max((self.score >= threshold).then_some(now));
        }
    }

    /// Returns whether to refuse a new call. Refused callers have no chance to give up, so the score cannot show whether the
    /// overload continues. Each refusal therefore extends the period of refusals to five store timeouts from now.
    pub(super) fn refuses(&mut self, now: Instant, timeout: Duration) -> bool {
        let refuses = self.refuses_until >= Some(now);
        if refuses {
            (self.score, self.refuses_until) = (0, Some(now + 5 * timeout));
        }
        refuses
    }
}
