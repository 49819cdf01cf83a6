//! Exponential backoff with full jitter.

use std::time::Duration;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Backoff {
    pub(crate) initial: Duration,
    pub(crate) max: Duration,
}

impl Backoff {
    pub(crate) const DEFAULT: Self = Self { initial: Duration::from_secs(1), max: Duration::from_mins(1) };
    /// The longest delay that a source has to support.
    pub(crate) const LIMIT: Duration = Duration::from_hours(1);

    pub(crate) fn delay(self, earlier_retries: u32) -> Duration {
        jitter(self.initial.saturating_mul(2_u32.saturating_pow(earlier_retries)).min(self.max))
    }
}

/// Returns a uniformly distributed duration up to `max`.
pub(crate) fn jitter(max: Duration) -> Duration {
    max.mul_f64(rand::random())
}
