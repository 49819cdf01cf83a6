//! The number and length of the rounds that a benchmark runs.

use std::time::Duration;

/// The number of rounds to measure, and the length of each.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) rounds: usize,
    pub(crate) round: Duration,
}

impl Plan {
    pub(crate) const FULL: Self = Self { rounds: 31, round: Duration::from_millis(100) };
    pub(crate) const QUICK: Self = Self { rounds: 7, round: Duration::from_millis(50) };
}
