//! A simulated host for each test thread, which the test can suspend.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Host;

thread_local! {
    static HOST: Host = const { Host::new() };
    static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

pub(super) fn with_host<T>(f: impl FnOnce(&Host) -> T) -> T {
    HOST.with(f)
}

/// Returns the monotonic time since the first call, plus this thread's simulated suspensions.
pub(super) fn boot_time() -> Option<Duration> {
    static START: std::sync::OnceLock<std::time::Instant> = std::sync::OnceLock::new();
    START.get_or_init(std::time::Instant::now).elapsed().checked_add(SUSPENDED.get())
}

/// Simulates a suspension of this test's host.
pub(crate) fn suspend(time: Duration) {
    // The baseline must be taken before the first suspension.
    super::start();
    SUSPENDED.set(SUSPENDED.get() + time);
    // The wall clock advances during a real suspension, which makes the next call check again.
    with_host(|host| host.last_check.store(0, Ordering::Relaxed));
}
