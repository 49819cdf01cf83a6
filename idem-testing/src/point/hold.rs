//! Holds a proxy's slow reply until the other branches have stopped working.
//!
//! Work such as opening a connection can use up the delay before another branch has reached a race. tokio's clock is
//! paused during the extra time, so that the handler's timeouts see only the delay, and a branch that sleeps between its
//! polls comes to rest.

use std::thread;
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{self, sleep};

use super::{MAX_POINTS, with_tracker};
use crate::proxy::in_flight;

/// How often the other branches are checked.
const ROUND: Duration = Duration::from_millis(10);
/// One quiet round is not enough, because a client may not have been polled since its reply was forwarded.
const QUIET_ROUNDS: u32 = 2;
/// A request that has had no reply for this long is taken to be waiting for a lock.
const MAX_LATENCY: Duration = Duration::from_millis(250);
/// A branch that polls without sleeping never comes to rest, so these limit the extra time and the call's points.
const MAX_HOLD: Duration = Duration::from_secs(2);
const MAX_HELD_POINTS: usize = MAX_POINTS / 4;

/// Resumes tokio's clock on drop.
pub(super) struct PausedClock(());

impl PausedClock {
    fn new() -> Self {
        time::pause();
        Self(())
    }
}

impl Drop for PausedClock {
    fn drop(&mut self) {
        time::resume();
    }
}

/// What the process has done so far.
struct Work {
    named_points: usize,
    computing: Duration,
}

impl Work {
    /// Returns `None` if the reply must not be held any longer.
    fn measure() -> Option<Self> {
        let named_points = with_tracker(|tracker| {
            let held_points = tracker.trace.visits.len() - tracker.trace.slow?;
            (held_points <= MAX_HELD_POINTS).then_some(tracker.named)
        })??;
        Some(Self { named_points, computing: Handle::current().metrics().worker_total_busy_duration(0) })
    }

    fn continues_since(&self, earlier: &Self) -> bool {
        self.named_points > earlier.named_points
            || self.computing.saturating_sub(earlier.computing) > ROUND / 2
            || in_flight::has_request_younger_than(MAX_LATENCY)
    }
}

/// Waits for `delay`, and then for the other branches. The caller's `DelayGuard` resumes the clock.
pub(super) async fn delay_reply(delay: Duration) {
    let mut earlier = Work::measure();
    sleep(delay).await;
    let started = Instant::now();
    let mut rounds_left = 0;
    while let Some((before, now)) = earlier.zip(Work::measure()) {
        if now.continues_since(&before) {
            rounds_left = QUIET_ROUNDS;
        }
        if rounds_left == 0 || started.elapsed() > MAX_HOLD {
            break;
        }
        rounds_left -= 1;
        earlier = Some(now);
        with_tracker(|tracker| _ = tracker.paused.get_or_insert_with(PausedClock::new));
        // A blocking task also keeps the paused clock from skipping ahead.
        let _ = spawn_blocking(|| thread::sleep(ROUND)).await;
    }
}
