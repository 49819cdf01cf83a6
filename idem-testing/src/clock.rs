//! The two kinds of time in which a simulation runs.

use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clock {
    /// tokio's paused clock. It skips ahead whenever all tasks wait, so I/O would time out at once.
    Simulated,
    /// The real clock, for simulations with I/O. Every wait lengthens the test, so the waits are short.
    Real,
}

impl Clock {
    /// How long a slow point waits for other branches to overtake it.
    pub(crate) fn slow_point(self) -> Duration {
        self.millis(1000, 100)
    }

    /// How long background tasks get to finish before the state is checked.
    pub(crate) fn settle_time(self) -> Duration {
        self.millis(10_000, 20)
    }

    /// The first delay of the exponential backoff between retries.
    pub(crate) fn backoff(self) -> Duration {
        self.millis(1000, 20)
    }

    fn millis(self, simulated: u64, real: u64) -> Duration {
        Duration::from_millis(if self == Self::Simulated { simulated } else { real })
    }
}
