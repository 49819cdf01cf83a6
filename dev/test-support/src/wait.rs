//! Polls for a condition, so that tests need no fixed sleeps.

use std::thread;
use std::time::{Duration, Instant};

/// The polling interval. It is short enough not to slow a test, and long enough not to starve the awaited work.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Polls `condition` until it holds or `limit` has passed, and returns whether it held. It is checked once more after
/// the limit, so that a slow machine cannot turn a true condition into `false`.
#[must_use]
pub fn wait_until(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while start.elapsed() < limit {
        if condition() {
            return true;
        }
        thread::sleep(POLL_INTERVAL);
    }
    condition()
}

/// Waits until `condition` holds.
///
/// # Panics
/// When it does not within `limit`; the panic points at the caller. Choose a generous limit: it costs time only when
/// the test fails.
#[track_caller]
pub fn expect_within(limit: Duration, condition: impl FnMut() -> bool) {
    assert!(wait_until(limit, condition), "the condition did not hold within {limit:?}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_as_soon_as_the_condition_holds() {
        let mut polls = 0;
        expect_within(Duration::from_mins(1), || {
            polls += 1;
            polls == 3
        });
        assert_eq!(polls, 3);
    }

    #[test]
    fn a_condition_true_at_the_limit_counts() {
        assert!(wait_until(Duration::ZERO, || true));
        assert!(!wait_until(Duration::ZERO, || false));
    }

    #[test]
    #[should_panic(expected = "did not hold within")]
    fn panics_when_it_never_holds() {
        expect_within(Duration::from_millis(10), || false);
    }
}
