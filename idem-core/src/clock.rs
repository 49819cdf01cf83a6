//! The local clocks. They never decide whether a lease has expired in the store, which uses its own clock.

mod suspension;

use std::time::{Duration, SystemTime};

use crate::record::{Fence, Token};
use crate::seeded;

/// The monotonic clock. It is tokio's, so that tests can pause it. On Linux it stops while the host is suspended; see
/// [`Moment`].
pub(crate) use tokio::time::Instant;

#[cfg(test)]
pub(crate) use suspension::suspend;
pub(crate) use suspension::{Moment, has_passed, suspended};

/// Returns the wall-clock time since the Unix epoch.
pub(crate) fn unix_time() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// Returns the fencing token to propose for a claim: the Unix time in microseconds. Deriving it from the clock keeps
/// tokens increasing even after a record has expired and its token is gone. While the record exists, the store also
/// ensures that a new token exceeds the stored one.
pub(crate) fn proposed_fence() -> Fence {
    fence_at(unix_time())
}

/// Returns the owner token and the [proposed fencing token](proposed_fence) of a new claim, and reads the clock once.
pub(crate) fn new_tokens() -> (Token, Fence) {
    let now = unix_time();
    (Token::random_at(now), fence_at(now))
}

fn fence_at(now: Duration) -> Fence {
    suspension::refresh_once_per_second(now.as_secs());
    let now = seeded::unix_time().unwrap_or(now);
    Fence::new(u64::try_from(now.as_micros()).unwrap_or(u64::MAX - 1).max(1))
}

/// Estimates the age of a claim from its fencing token, which is the Unix time of the claim unless clocks were skewed.
pub(crate) fn age(fence: Fence) -> Duration {
    Duration::from_micros(proposed_fence().get().saturating_sub(fence.get()))
}
