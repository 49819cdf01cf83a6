//! Seeded choices.

use std::ops::RangeInclusive;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// A generator whose output does not depend on the platform or the version of `rand`.
pub(super) struct Random(Xoshiro256PlusPlus);

impl Random {
    /// Returns one of the independent streams of `seed`.
    pub(super) fn new(seed: u64, stream: &str) -> Self {
        let mix = |seed: u64, byte: u8| seed.wrapping_mul(257).wrapping_add(byte.into());
        Self(Xoshiro256PlusPlus::seed_from_u64(stream.bytes().fold(seed, mix)))
    }

    pub(super) fn seed(&mut self) -> u64 {
        self.0.random()
    }

    pub(super) fn chance(&mut self, percent: u32) -> bool {
        self.0.random_ratio(percent, 100)
    }

    pub(super) fn number(&mut self, range: RangeInclusive<u32>) -> u32 {
        self.0.random_range(range)
    }

    /// Returns a percentage of `unit`, in whole milliseconds.
    pub(super) fn percent_of(&mut self, unit: Duration, percent: RangeInclusive<u32>) -> Duration {
        let millis = |percent: u32| u64::try_from((unit * percent / 100).as_millis()).expect("less than an hour");
        Duration::from_millis(self.0.random_range(millis(*percent.start())..=millis(*percent.end())))
    }

    pub(super) fn up_to(&mut self, limit: Duration) -> Duration {
        self.0.random_range(Duration::ZERO..=limit)
    }

    /// Picks one of `choices`. A choice that is listed twice is twice as likely.
    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())].clone()
    }
}
