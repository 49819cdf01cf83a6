//! Measures how long the host has been suspended. Leases keep running during a suspension, but on Linux `Instant`
//! stops.
//!
//! Reading a clock can cost more than the rest of an in-memory call, so calls use a cached value. It is refreshed by
//! the first call in each second, by the renewer, and whenever the remaining time of a lease is queried.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Instant;
use crate::seeded::is_seeded;
#[cfg(test)]
pub(crate) use tests::suspend;
#[cfg(test)]
use tests::{boot_time, with_host};

/// The cached suspension state of this host.
struct Host {
    /// Milliseconds of suspension since the first check. Fractions of a millisecond are dropped, because they cannot be
    /// distinguished from the delay between reading the boot clock and reading the monotonic clock.
    suspended: AtomicU64,
    /// Unix time, in seconds, at which a call last checked for a suspension.
    last_check: AtomicU64,
}

impl Host {
    const fn new() -> Self {
        Self { suspended: AtomicU64::new(0), last_check: AtomicU64::new(0) }
    }

    fn cached(&self) -> Duration {
        Duration::from_millis(self.suspended.load(Ordering::Acquire))
    }

    fn refresh(&self) -> Duration {
        let (start, boot_start) = start();
        // The suspension time is the elapsed boot time minus the elapsed monotonic time. The boot clock is read first,
        // so a thread that is preempted between the two reads can only underestimate the suspension.
        if let Some(now) = boot_time().filter(|_| !is_seeded()) {
            let awake = std::time::Instant::now().saturating_duration_since(start);
            let suspended = now.saturating_sub(boot_start).saturating_sub(awake);
            self.suspended.fetch_max(u64::try_from(suspended.as_millis()).unwrap_or(u64::MAX), Ordering::AcqRel);
        }
        self.cached()
    }
}

#[cfg(not(test))]
fn with_host<T>(f: impl FnOnce(&Host) -> T) -> T {
    static HOST: Host = Host::new();
    // A real suspension must not change a simulation.
    static SIMULATED: Host = Host::new();
    f(if is_seeded() { &SIMULATED } else { &HOST })
}

/// Reads a clock that includes suspensions and has an arbitrary origin. Returns `None` if the platform has no such
/// clock.
#[cfg(all(not(test), any(target_os = "linux", target_os = "android")))]
fn boot_time() -> Option<Duration> {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    Duration::try_from(now).ok()
}

#[cfg(all(not(test), not(any(target_os = "linux", target_os = "android"))))]
fn boot_time() -> Option<Duration> {
    None
}

/// Returns the first readings of the monotonic clock and the boot clock, which are the baseline for later ones.
fn start() -> (std::time::Instant, Duration) {
    static START: OnceLock<(std::time::Instant, Duration)> = OnceLock::new();
    *START.get_or_init(|| (std::time::Instant::now(), boot_time().unwrap_or_default()))
}

/// Refreshes and returns the total time for which the host has been suspended since the first check.
pub(crate) fn suspended() -> Duration {
    with_host(Host::refresh)
}

/// Refreshes the cached suspension time unless that was already done in this wall-clock `second`. The wall clock keeps
/// running during a suspension, so the first call after the host resumes normally sees a new second and refreshes.
pub(super) fn refresh_once_per_second(second: u64) {
    with_host(|host| {
        if host.last_check.load(Ordering::Relaxed) != second {
            host.last_check.store(second, Ordering::Relaxed);
            host.refresh();
        }
    });
}

/// Returns whether `moment` may have passed, including during a suspension that has not been detected yet. This
/// function runs before every poll of a body, so it reads only the boot clock and does not refresh the cached
/// suspension time.
pub(crate) fn has_passed(moment: Instant) -> bool {
    let (start, boot_start) = start();
    let offset = moment.into_std().saturating_duration_since(start);
    match boot_time().filter(|_| !is_seeded()) {
        Some(now) => now.saturating_sub(boot_start) >= offset + with_host(Host::cached),
        None => Instant::now() >= moment,
    }
}

/// A point in time from which leases are measured. Unlike `Instant`, it accounts for suspensions of the host.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    pub(crate) suspended: Duration,
}

impl Moment {
    pub(crate) fn now() -> Self {
        let suspended = suspended();
        Self { at: Instant::now(), suspended }
    }

    /// Creates a moment from the current time `at` and the cached suspension time, without reading a clock.
    pub(crate) fn cached(at: Instant) -> Self {
        Self { at, suspended: with_host(Host::cached) }
    }

    /// Returns the time from `earlier` to this moment, including suspensions.
    pub(crate) fn since(&self, earlier: &Self) -> Duration {
        self.at.saturating_duration_since(earlier.at) + self.suspended.saturating_sub(earlier.suspended)
    }

    /// Returns the instant that is `time` after this moment, adjusted for the suspensions detected so far.
    pub(crate) fn after(&self, time: Duration) -> Instant {
        let suspended = with_host(Host::cached).saturating_sub(self.suspended);
        self.at + time.saturating_sub(suspended)
    }
}

#[cfg(test)]
mod tests;
