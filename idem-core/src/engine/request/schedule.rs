//! Decides how long a claim or a lookup keeps trying, without clocks or I/O.

use std::mem;
use std::time::Duration;

use crate::clock::Instant;
use crate::timing;

/// The deadlines of one request. Its `limit` has room for one timeout and one retry.
#[derive(Debug, Clone, Copy)]
pub(super) struct Schedule {
    limit: Duration,
    /// When the request fails, unless its time starts again.
    until: Instant,
    /// A try that is sent after this cannot start the time again.
    give_up_at: Instant,
    has_timed_out: bool,
    has_reconnected: bool,
    /// Whether a shed try was noticed late. Only the first gets new time, or a slow caller would never see an outage.
    was_shed_late: bool,
}

/// Why a try has failed without reaching the store.
#[derive(Debug, Clone, Copy)]
pub(super) enum Unsent {
    /// Connecting has timed out, although the shard seemed healthy when the try began. A runtime that is blocked, or
    /// busy starting a burst, cannot finish its handshake, so this does not prove an outage.
    FirstConnectTimeout,
    /// Connecting has timed out, and the shard has not replied since an earlier failure. That outage may have ended, so
    /// the try is repeated if its runtime was blocked.
    LaterConnectTimeout,
    /// The store has shed the try while it was replying to others.
    ShedInOverload,
    /// The store has shed the try, and is not replying. That may be a brief stall.
    ShedInOutage,
    /// Another try would fail too, or would only delay a call that is going to run unprotected.
    Final,
}

/// What to do after a try that was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    Retry,
    /// Retry once the store is ready to connect again.
    Reconnect,
    Fail,
}

impl Schedule {
    pub(super) fn new(now: Instant, limit: Duration, max_wait: Duration) -> Self {
        Self {
            limit,
            until: now + limit,
            give_up_at: now + max_wait,
            has_timed_out: false,
            has_reconnected: false,
            was_shed_late: false,
        }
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

    /// Notes that a try has failed without reaching the store.
    pub(super) fn on_unsent(&mut self, cause: Unsent, sent: Instant, now: Instant) -> Next {
        match cause {
            Unsent::FirstConnectTimeout => return self.reconnect_once(),
            Unsent::LaterConnectTimeout if self.was_blocked(sent, now) => return self.reconnect_once(),
            Unsent::LaterConnectTimeout | Unsent::Final => return Next::Fail,
            Unsent::ShedInOverload => self.restart(sent, now),
            Unsent::ShedInOutage if self.is_noticed_late(sent, now) && !self.was_shed_late => {
                self.was_shed_late = true;
                self.restart(sent, now);
            }
            // The try counts as the first timeout.
            Unsent::ShedInOutage => self.has_timed_out = true,
        }
        if sent < self.give_up_at && now < self.until { Next::Retry } else { Next::Fail }
    }

    fn reconnect_once(&mut self) -> Next {
        if mem::replace(&mut self.has_reconnected, true) { Next::Fail } else { Next::Reconnect }
    }

    /// Returns whether a try has outlasted its own timeout, which would have ended it on a runtime that was running. The
    /// margin covers a store whose own limit is the same.
    fn was_blocked(&self, sent: Instant, now: Instant) -> bool {
        now - sent > self.first_wait() * 21 / 20
    }

    /// Notes that the try in the caller's future has failed without a reply.
    pub(super) fn on_first_failure(&mut self, sent: Instant, now: Instant, is_backlogged: bool) {
        self.on_failure(sent, self.first_wait(), now, is_backlogged || self.is_noticed_late(sent, now));
    }

    /// Returns whether a try has taken the whole `limit`, because its runtime was blocked or its caller did not poll it.
    /// Its failure then says nothing about the store, so the time starts again.
    fn is_noticed_late(&self, sent: Instant, now: Instant) -> bool {
        now - sent > self.limit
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

    /// Starts the time again after the try that was `sent`, unless the request has waited for as long as it may.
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

#[cfg(test)]
mod tests {
    use super::Next::{Fail, Reconnect, Retry};
    use super::Unsent::{Final, FirstConnectTimeout, LaterConnectTimeout, ShedInOutage, ShedInOverload};
    use super::*;

    /// A schedule with a limit of one second and a longest wait of five, and its clock in milliseconds.
    fn schedule() -> (Schedule, impl Fn(u64) -> Instant) {
        let start = Instant::now();
        let schedule = Schedule::new(start, Duration::from_secs(1), Duration::from_secs(5));
        (schedule, move |millis| start + Duration::from_millis(millis))
    }

    /// Each try is sent when the previous one has failed.
    #[test]
    fn unsent_tries_are_repeated_according_to_their_cause() {
        let cases: [&[(Unsent, u64, Next)]; 13] = [
            &[(Final, 1, Fail)],
            // After an earlier failure, only a try on a blocked runtime is repeated.
            &[(LaterConnectTimeout, 400, Fail)],
            &[(LaterConnectTimeout, 525, Fail)],
            &[(LaterConnectTimeout, 526, Reconnect), (LaterConnectTimeout, 3000, Fail)],
            &[(FirstConnectTimeout, 400, Reconnect), (FirstConnectTimeout, 860, Fail)],
            &[(FirstConnectTimeout, 3000, Reconnect), (Final, 3400, Fail)],
            &[(ShedInOutage, 333, Retry), (ShedInOutage, 666, Retry), (ShedInOutage, 1000, Fail)],
            &[(ShedInOutage, 333, Retry), (FirstConnectTimeout, 733, Reconnect)],
            // Progress starts the time again.
            &[(ShedInOverload, 900, Retry), (ShedInOutage, 1899, Retry), (ShedInOutage, 1900, Fail)],
            // So does the first failure that is noticed late.
            &[(ShedInOutage, 1001, Retry), (ShedInOutage, 2002, Fail)],
            &[(ShedInOutage, 1001, Retry), (ShedInOutage, 2000, Retry), (ShedInOutage, 2001, Fail)],
            // Nothing does beyond the longest wait.
            &[(ShedInOverload, 4999, Retry), (ShedInOverload, 5000, Retry), (ShedInOverload, 5333, Fail)],
            &[(ShedInOverload, 5000, Retry), (ShedInOutage, 9000, Fail)],
        ];
        for tries in cases {
            let (mut schedule, at) = schedule();
            let mut sent = 0;
            for &(cause, now, expected) in tries {
                assert_eq!(schedule.on_unsent(cause, at(sent), at(now)), expected, "at {now} in {tries:?}");
                sent = now;
            }
        }
    }

    #[test]
    fn a_retry_gets_the_time_that_the_first_failure_leaves() {
        for (failed_at, is_backlogged, wait, deadline) in [
            // A lost connection leaves time for several tries.
            (100, false, 450, 1000),
            (500, false, 500, 1000),
            // A timeout that is noticed somewhat late does not shorten the retry.
            (900, false, 500, 1400),
            (1001, false, 500, 2001),
            (500, true, 500, 1500),
        ] {
            let (mut schedule, at) = schedule();
            schedule.on_first_failure(at(0), at(failed_at), is_backlogged);
            assert_eq!(schedule.retry_wait(at(failed_at)), Duration::from_millis(wait), "{failed_at}");
            assert!(schedule.allows_retry_at(at(deadline - 1)), "{failed_at}");
            assert!(!schedule.allows_retry_at(at(deadline)), "{failed_at}");
        }
    }
}
