//! Recognizes a misconfigured server, which refuses every request, without clocks or I/O.
//!
//! Such a server is not down, so calls must not run unprotected. But waiting for it is pointless, and its errors can
//! take longer than successful requests, so that even a light load would fill the queue.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::clock::Instant;
use crate::timing;

/// With fewer refusals in a row, a short stall between the refusals of two bad keys would fail all waiting calls.
const MIN_REFUSALS: u32 = 4;
/// A backlog that the server was working through outlasts refusals for this many store timeouts.
const BACKLOG_PATIENCE: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The refusals since the last reply that was not one.
    streak: Option<Streak>,
    /// When the latest request that the server has served was sent.
    last_served: Option<Instant>,
}

#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    count: u32,
    /// The message of each operation's last refusal. An ACL can deny some operations and allow others.
    reasons: BTreeMap<Cow<'static, str>, Arc<str>>,
}

impl Refusals {
    pub(super) fn add(&mut self, operation: Cow<'static, str>, reason: Arc<str>, now: Instant) {
        let streak =
            self.streak.get_or_insert_with(|| Streak { first: now, last: now, count: 0, reasons: BTreeMap::new() });
        streak.last = now;
        streak.count = streak.count.saturating_add(1);
        streak.reasons.insert(operation, reason);
    }

    /// Notes that the server has served a request that was `sent` at the given time.
    pub(super) fn on_served(&mut self, sent: Instant) {
        self.streak = None;
        self.last_served = self.last_served.max(Some(sent));
    }

    /// Returns why the server refuses `operation`, if it has still refused a request after `since`. Earlier refusals
    /// prove nothing, because the server may have been repaired or have gone down since.
    pub(super) fn reason(&self, operation: &str, since: Instant) -> Option<Arc<str>> {
        let streak = self.streak.as_ref().filter(|streak| streak.last > since)?;
        streak.reasons.get(operation).cloned()
    }

    /// Returns whether the server has only refused for so long that it counts as misconfigured.
    pub(super) fn is_lasting(&self, timeout: Duration) -> bool {
        let is_lasting =
            |streak: &Streak| streak.count >= MIN_REFUSALS && streak.last - streak.first >= timing::round(timeout);
        self.streak.as_ref().is_some_and(is_lasting)
    }

    /// Returns whether a request that `arrived` at the given time should stop waiting for the server.
    ///
    /// If the server has served others since then, the request is part of a backlog. A short fault, such as a grant that
    /// is revoked and restored, must not fail all of that backlog at once.
    pub(super) fn ends_wait(&self, arrived: Instant, timeout: Duration) -> bool {
        let Some(streak) = &self.streak else { return false };
        let is_backlog = self.last_served >= Some(arrived);
        if is_backlog && streak.last - streak.first < timeout * BACKLOG_PATIENCE {
            return false;
        }
        self.is_lasting(timeout)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusals_at(start: Instant, times: &[u64]) -> Refusals {
        let mut refusals = Refusals::default();
        for &time in times {
            refusals.add("pay".into(), format!("at {time}").into(), start + Duration::from_millis(time));
        }
        refusals
    }

    #[test]
    fn a_lasting_streak_has_four_refusals_over_a_third_of_the_timeout() {
        for (times, expected) in [(&[0, 1, 2, 334][..], true), (&[0, 1, 2, 333], false), (&[0, 1, 900], false)] {
            assert_eq!(refusals_at(Instant::now(), times).is_lasting(Duration::from_secs(1)), expected, "{times:?}");
        }
    }

    #[test]
    fn only_a_recent_streak_has_a_reason_and_only_for_the_operations_in_it() {
        let start = Instant::now();
        let refusals = refusals_at(start, &[0, 9]);
        let reason = |operation, since| refusals.reason(operation, start + Duration::from_millis(since));
        assert_eq!(reason("pay", 8).as_deref(), Some("at 9"));
        assert_eq!((reason("pay", 9), reason("ship", 8)), (None, None));
    }
}
