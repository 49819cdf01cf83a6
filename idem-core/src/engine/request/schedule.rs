//! Decides how long a claim keeps trying, without clocks or I/O.

use std::time::Duration;

use crate::clock::Instant;
use crate::timing;

/// The deadlines of one claim. Its `limit` has room for one timeout and one retry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    limit: Duration,
    /// When the claim fails, unless its time starts again.
    until: Instant,
    /// A try that is sent after this cannot start the time again.
    give_up_at: Instant,
    has_timed_out: bool,
}

impl Schedule {
    pub(super) fn new(now: Instant, limit: Duration, max_wait: Duration) -> Self {
        Self { limit, until: now + limit, give_up_at: now + max_wait, has_timed_out: false }
    }

    /// Returns the timeout of a try while no earlier one has reached the store.
    pub(super) fn first_wait(&self) -> Duration {
        timing::first_try(self.limit)
    }

    /// Returns the timeout of a retry. After one timeout, it gets all the remaining time, because further, shorter
    /// tries would only add load to a slow link.
    pub(super) fn retry_wait(&self, now: Instant) -> Duration {
        self.until.saturating_duration_since(now) / if self.has_timed_out { 1 } else { 2 }
    }

    /// Notes that the store has shed a try, and returns whether to try again. The time starts again if the store is
    /// making progress. In an outage, the try counts as the first timeout.
    pub(super) fn on_shed(&mut self, sent: Instant, now: Instant, is_outage: bool) -> bool {
        if is_outage {
            self.has_timed_out = true;
        } else {
            self.restart(sent, now);
        }
        sent < self.give_up_at && now < self.until
    }

    /// Notes that the try in the caller's future has failed. If the caller has not polled that future for the whole
    /// `limit`, the failure says nothing about the store, so the time starts again.
    pub(super) fn on_first_failure(&mut self, sent: Instant, now: Instant, is_backlogged: bool) {
        self.on_failure(sent, self.first_wait(), now, is_backlogged || now - sent > self.limit);
    }

    /// Notes that a try with the timeout `wait` has failed. A timeout says nothing about the store if the runtime is
    /// backlogged, so the time then starts again.
    pub(super) fn on_failure(&mut self, sent: Instant, wait: Duration, now: Instant, is_backlogged: bool) {
        if now - sent < wait {
            return;
        }
        if !self.has_timed_out {
            // The caller may have noticed the timeout late, which must not cost the retry its time.
            self.has_timed_out = true;
            self.until = now + wait;
        }
        if is_backlogged {
            self.restart(sent, now);
        }
    }

    /// Starts the time again after the try that was `sent`, unless the claim has waited for as long as it may.
    pub(super) fn restart(&mut self, sent: Instant, now: Instant) {
        if sent < self.give_up_at {
            self.has_timed_out = false;
            self.until = now + self.limit;
        }
    }

    /// Returns whether a retry at the given time would have any time left.
    pub(super) fn allows_retry_at(&self, at: Instant) -> bool {
        at < self.until
    }
}
