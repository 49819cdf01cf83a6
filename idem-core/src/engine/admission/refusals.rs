//! Recognizes a misconfigured server, which refuses every request, without clocks or I/O.
//!
//! Such a server is not down, so calls must not run unprotected. But waiting for it is pointless, and its errors can
//! take longer than successful requests, so that even a light load would fill the queue.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::Instant;
use crate::timing;

/// With fewer refusals in a row, a short stall between the refusals of two bad keys would fail all waiting calls.
const MIN_REFUSALS: u32 = 4;

/// The refusals since the last reply that was not one.
#[derive(Debug, Default)]
pub(super) struct Refusals(Option<Streak>);

#[derive(Debug)]
struct Streak {
    first: Instant,
    last: Instant,
    count: u32,
    /// The message of the last refusal.
    reason: Arc<str>,
}

impl Refusals {
    pub(super) fn add(&mut self, reason: Arc<str>, now: Instant) {
        let (first, count) = self.0.as_ref().map_or((now, 0), |streak| (streak.first, streak.count));
        self.0 = Some(Streak { first, last: now, count: count.saturating_add(1), reason });
    }

    pub(super) fn clear(&mut self) {
        self.0 = None;
    }

    /// Returns why the server refuses every request, if it has still done so after `since`. Earlier refusals prove
    /// nothing, because the server may have been repaired or have gone down since.
    pub(super) fn reason_since(&self, since: Instant, timeout: Duration) -> Option<Arc<str>> {
        let streak = self.0.as_ref()?;
        let is_lasting = streak.count >= MIN_REFUSALS && streak.last - streak.first >= timing::round(timeout);
        (is_lasting && streak.last > since).then(|| Arc::clone(&streak.reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_and_recent_streak_has_a_reason() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        for (times, since, expected) in [
            (&[0, 1, 2, 334][..], 333, Some("at 334")),
            (&[0, 1, 2, 334], 334, None),
            (&[0, 1, 2, 333], 0, None),
            (&[0, 1, 900], 0, None),
        ] {
            let mut refusals = Refusals::default();
            for &time in times {
                refusals.add(format!("at {time}").into(), at(time));
            }
            let reason = refusals.reason_since(at(since), Duration::from_secs(1));
            assert_eq!(reason.as_deref(), expected, "{times:?} since {since}");
        }
    }
}
