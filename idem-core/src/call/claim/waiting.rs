//! Paces the claims of a call that waits for a concurrent one.

use std::time::Duration;

use crate::clock::Instant;
use crate::error::Failure;
use crate::metrics;
use crate::policy::OnConflict;
use crate::seeded;
use crate::telemetry::instruments::Instruments;

/// The first pause of the exponential backoff. With these bounds, a waiting call averages fewer than 20 commands per
/// second.
pub(super) const FIRST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Waiting {
    began: Instant,
    pause: Duration,
}

impl Waiting {
    pub(super) fn since(began: Instant) -> Self {
        Self { began, pause: FIRST_PAUSE }
    }

    /// Returns how long to sleep before the next claim, or `None` if `result` is final.
    pub(super) fn next_pause<T>(&mut self, result: &Result<T, Failure>, on_conflict: OnConflict) -> Option<Duration> {
        let OnConflict::Wait(limit) = on_conflict else { return None };
        let left = limit.checked_sub(self.began.elapsed()).filter(|left| !left.is_zero())?;
        let retry_after = match result {
            Err(Failure::InFlight { retry_after }) => retry_after,
            // No call is running, so waiting helps only if this one can recover before its limit.
            Err(Failure::Settling { retry_after }) if *retry_after <= left => retry_after,
            _ => return None,
        };
        // Jitter spreads out the calls that wait for one key. Each still retries soon after the owner's lease expires.
        let jitter = seeded::jitter(0.5..1.0);
        let pause = self.pause.mul_f64(jitter).min(*retry_after + FIRST_PAUSE.mul_f64(jitter)).min(left);
        self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        Some(pause)
    }

    pub(super) fn has_paused(&self) -> bool {
        self.pause > FIRST_PAUSE
    }

    pub(super) fn report(&self, instruments: &Instruments) {
        if self.has_paused() {
            instruments.record(metrics::WAIT_SECONDS, self.began.elapsed().as_secs_f64());
        }
    }
}
