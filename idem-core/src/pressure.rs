//! Decides when so many of an operation's callers give up that its new calls are refused.
//! `docs/decisions/overload.md` gives the reasons.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use crate::clock::Instant;

/// The lowest score at which an operation's new calls are refused.
const MIN_THRESHOLD: i64 = 24;
/// This many waiting requests raise the threshold by one, so that a few callers cannot get a large batch refused.
const WAITERS_PER_POINT: usize = 4;
/// The score needs at least this many samples to reach the threshold, so that one mass cancellation refuses nothing.
const MIN_SAMPLES: i64 = 3;
const SAMPLES_PER_TIMEOUT: u32 = 20;
/// The points for a caller that gives up, where a finished claim subtracts one.
const GIVE_UP_POINTS: i64 = 2;
/// The points for a caller that cancels its call after the claim. The calls that were queued with it are likely to be
/// cancelled inside their bodies too.
const CRASH_POINTS: i64 = 6;
/// Refusals end after this many store timeouts without one.
const REFUSAL_TIMEOUTS: u32 = 5;

/// A counter of how often an operation's callers give up, relative to how many of its claims finish.
///
/// Each finished claim subtracts 1, and each caller that gives up adds at least 2. The counter therefore grows when the
/// number of callers that give up exceeds half the number of claims.
#[derive(Default)]
pub(crate) struct Impatience {
    count: AtomicI64,
    /// How long the oldest request had been waiting at the last sample, in milliseconds.
    queue_wait: AtomicU64,
}

impl Impatience {
    /// Counts a call whose claim has ended, with any result.
    pub(crate) fn on_claim(&self) {
        self.count.fetch_sub(1, Relaxed);
    }

    /// Counts a caller that has stopped waiting for a call that `began` at the given time.
    ///
    /// The caller counts only if the queue explains at least half of that time. Otherwise its body was too slow, and
    /// refusing calls would not help. `cancels_work` means that it cancelled its call after the claim.
    pub(crate) fn on_give_up(&self, began: Instant, cancels_work: bool) {
        if began.elapsed() / 2 <= Duration::from_millis(self.queue_wait.load(Relaxed)) {
            self.count.fetch_add(if cancels_work { CRASH_POINTS } else { GIVE_UP_POINTS }, Relaxed);
        }
    }
}

/// How consistently one operation's callers have given up while a shard's queue was long.
#[derive(Default)]
pub(crate) struct Pressure {
    score: i64,
    next_sample: Option<Instant>,
    refuses_until: Option<Instant>,
}

impl Pressure {
    /// Returns whether it is time for the next sample.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.next_sample <= Some(now)
    }

    /// Moves `impatience` into the score. The shard has `waiting` requests, of which the first arrived at `oldest`.
    pub(crate) fn sample(
        &mut self,
        impatience: &Impatience,
        waiting: usize,
        oldest: Instant,
        now: Instant,
        timeout: Duration,
    ) {
        self.next_sample = Some(now + timeout / SAMPLES_PER_TIMEOUT);
        impatience.queue_wait.store((now - oldest).as_millis().try_into().unwrap_or(u64::MAX), Relaxed);
        let threshold = MIN_THRESHOLD + i64::try_from(waiting / WAITERS_PER_POINT).unwrap_or_default();
        let points = impatience.count.swap(0, Relaxed).min(threshold / MIN_SAMPLES + 1);
        self.score = (self.score + points).max(0);
        if self.score >= threshold {
            self.refuses_until = self.refuses_until.max(Some(now));
        }
    }

    /// Returns whether to refuse a new call. Refused callers have no chance to give up, so the score cannot show
    /// whether the overload continues. Each refusal therefore extends the period of refusals.
    pub(crate) fn refuses(&mut self, now: Instant, timeout: Duration) -> bool {
        let refuses = self.refuses_until >= Some(now);
        if refuses {
            self.score = 0;
            self.refuses_until = Some(now + REFUSAL_TIMEOUTS * timeout);
        }
        refuses
    }
}
