//! Decides how many requests a shard may have in flight, without clocks or I/O.
//!
//! Latencies are fractions of `store_timeout`. The first try of a request times out at 0.5.

use super::priority::Priority;

/// The initial size. Only timeouts that overload causes take the window below it.
const BASE_SIZE: f32 = 64.0;
const MIN_SIZE: f32 = 16.0;
const MAX_SIZE: f32 = 2048.0;

/// The latency that the window may add to the baseline.
const TARGET_DELAY: f32 = 0.1;
/// The highest latency to aim for, however distant the store is.
const MAX_TARGET: f32 = 0.3;
/// The weight of one reply in the baseline, which is a moving average.
const BASELINE_WEIGHT: f32 = 1.0 / 16.0;

/// The most slots that one reply adds or removes.
const MAX_STEP: f32 = 0.5;
/// What even a slow reply adds to a window below the base size. Without timeouts, the latency may be due to distance.
const MIN_RECOVERY_STEP: f32 = 0.02;
/// The window grows only while more than this share of it is in use.
const GROWTH_LOAD: f32 = 0.5;

/// The share of the window that large results may use.
const LARGE_SHARE: f32 = 0.75;
/// The number of separate slots for retries, relative to the window.
const RETRY_SHARE: f32 = 0.5;

/// The slots of one shard. Their number follows the latency, like a congestion window.
#[derive(Debug)]
pub(super) struct Window {
    size: f32,
    /// The average latency of the requests that were sent with at most `BASE_SIZE` in flight.
    baseline: f32,
    /// The slots in use, by priority.
    in_use: [u16; Priority::COUNT],
}

/// What the window needs to know about a request in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flight {
    pub(super) priority: Priority,
    /// Whether so few requests were in flight that this one's latency counts toward the baseline.
    measures_baseline: bool,
}

impl Default for Window {
    fn default() -> Self {
        Self { size: BASE_SIZE, baseline: 0.0, in_use: [0; Priority::COUNT] }
    }
}

impl Window {
    /// Returns whether a slot is free for a request with `priority`.
    pub(super) fn has_room(&self, priority: Priority) -> bool {
        match priority {
            Priority::Retry => self.in_use(priority) < self.size * RETRY_SHARE,
            Priority::Large => self.load() < 1.0 && self.in_use(priority) < self.size * LARGE_SHARE,
            _ => self.load() < 1.0,
        }
    }

    /// Returns the share of the window that is in use. Retries do not count, because they have their own slots.
    pub(super) fn load(&self) -> f32 {
        (self.in_flight() - self.in_use(Priority::Retry)) / self.size
    }

    /// Takes a slot, even if the window is full.
    pub(super) fn take(&mut self, priority: Priority) -> Flight {
        self.in_use[priority as usize] += 1;
        Flight { priority, measures_baseline: self.in_flight() <= BASE_SIZE }
    }

    pub(super) fn release(&mut self, flight: Flight) {
        self.in_use[flight.priority as usize] -= 1;
    }

    /// Adapts the size to a reply. The steps get smaller near the target latency, so as not to overshoot it.
    pub(super) fn on_reply(&mut self, flight: Flight, latency: f32) {
        if flight.measures_baseline {
            self.baseline += (latency - self.baseline) * BASELINE_WEIGHT;
        }
        let target = (self.baseline + TARGET_DELAY).min(MAX_TARGET);
        let step = (1.0 - latency / target).max(-1.0) * MAX_STEP;
        if self.size < BASE_SIZE {
            self.size += step.max(MIN_RECOVERY_STEP);
        } else if step < 0.0 || (self.is_served_last(flight.priority) && self.load() > GROWTH_LOAD) {
            self.size = (self.size + step).clamp(BASE_SIZE, MAX_SIZE);
        }
    }

    /// Removes a slot, because overload has made a request fail.
    pub(super) fn on_overload(&mut self) {
        self.size = (self.size - 1.0).max(MIN_SIZE);
    }

    /// Discards the growth, because the store that comes back after a stall may be another server.
    pub(super) fn on_stall(&mut self) {
        self.size = self.size.min(BASE_SIZE);
    }

    /// A store may serve outcomes first and large results last, so only the slowest kind shows that it has room.
    fn is_served_last(&self, priority: Priority) -> bool {
        let is_mostly_large = self.in_use(Priority::Large) > self.size / 2.0;
        if is_mostly_large { priority == Priority::Large } else { priority.precedes_claim() }
    }

    fn in_use(&self, priority: Priority) -> f32 {
        f32::from(self.in_use[priority as usize])
    }

    fn in_flight(&self) -> f32 {
        f32::from(self.in_use.iter().sum::<u16>())
    }
}

#[cfg(test)]
mod tests;
