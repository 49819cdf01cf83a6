//! Limits the bytes in flight to what the link delivers promptly.
//!
//! A write that has reached the socket can't be cancelled, and it delays every command behind it. Holding large writes
//! back lets small commands overtake them, and a write that times out before it is sent costs no bandwidth.

use std::time::Duration;

const MIN_BYTES: usize = 64 << 10;
const MAX_BYTES: usize = 16 << 20;

/// The queueing delay that large writes may add to a round trip.
const TARGET_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Window {
    limit: usize,
    in_flight: usize,
    /// The shortest round trip seen so far.
    round_trip: Duration,
}

/// A write that the window has admitted.
#[derive(Clone, Copy)]
pub(super) struct Flight {
    bytes: usize,
    /// The bytes in flight when it was sent, including its own.
    total: usize,
}

impl Window {
    pub(super) fn new(round_trip: Duration) -> Self {
        Self { limit: MIN_BYTES, in_flight: 0, round_trip }
    }

    /// Returns whether another write may be sent. An open window admits a write of any size.
    pub(super) fn is_open(&self) -> bool {
        self.in_flight < self.limit
    }

    pub(super) fn admit(&mut self, bytes: usize) -> Flight {
        self.in_flight += bytes;
        Flight { bytes, total: self.in_flight }
    }

    /// Adjusts the limit to the measured delivery rate. The limit at most doubles in a round trip.
    pub(super) fn acknowledge(&mut self, flight: Flight, latency: Duration) {
        self.in_flight -= flight.bytes;
        self.round_trip = self.round_trip.min(latency);
        let target = self.round_trip + TARGET_DELAY;
        let deliverable = flight.total as u128 * target.as_micros() / latency.as_micros().max(1);
        let deliverable = usize::try_from(deliverable).unwrap_or(usize::MAX);
        self.limit = deliverable.min(self.limit.max(flight.total.saturating_mul(2))).clamp(MIN_BYTES, MAX_BYTES);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settled_limit(round_trip: Duration, bytes_per_ms: usize) -> usize {
        let mut window = Window::new(round_trip);
        for _ in 0..20 {
            let flight = window.admit(window.limit);
            assert!(!window.is_open());
            window.acknowledge(flight, round_trip + Duration::from_millis((flight.total / bytes_per_ms) as u64));
        }
        window.limit
    }

    #[test]
    fn the_limit_follows_bandwidth_and_not_distance() {
        assert!((240_000..260_000).contains(&settled_limit(Duration::from_millis(1), 2_500)));
        assert!(settled_limit(Duration::from_millis(150), 125_000) > 10_000_000);
    }
}
