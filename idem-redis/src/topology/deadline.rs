//! Limits how long a request waits for its connection.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::error::RequestError;

/// The runtime gets at least this many turns before a deadline expires. A handshake needs one for each round trip.
const TICKS: u32 = 8;
/// The resolution of tokio's timers.
const MIN_PERIOD: Duration = Duration::from_millis(1);

/// A time limit that pauses while the runtime is blocked or busy with other tasks.
///
/// Connecting makes no progress during that time, so a plain timeout would report an outage of a healthy server. The
/// engine's own timeout still applies, but the engine retries after that one.
pub(super) struct Deadline {
    ticks: Interval,
    remaining: u32,
}

impl Deadline {
    pub(super) fn after(limit: Duration) -> Self {
        let period = (limit / TICKS).max(MIN_PERIOD);
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Self { ticks, remaining: TICKS }
    }

    /// Runs `step` within the time that the earlier steps have left.
    pub(super) async fn run<T>(
        &mut self,
        step: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        match select(pin!(step), pin!(self.expired())).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Err(RequestError::connect_timeout()),
        }
    }

    async fn expired(&mut self) {
        while self.remaining > 0 {
            self.ticks.tick().await;
            self.remaining -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use tokio::time::{advance, sleep};

    use super::*;

    const LIMIT: Duration = Duration::from_millis(400);

    async fn time_left(deadline: &mut Deadline) -> Duration {
        let start = Instant::now();
        assert!(deadline.run::<()>(pending()).await.unwrap_err().is_connect_timeout());
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn steps_share_the_limit() {
        let mut deadline = Deadline::after(LIMIT);
        deadline.run(sleep(LIMIT * 3 / 10).map(Ok)).await.unwrap();
        assert_eq!(time_left(&mut deadline).await, LIMIT * 7 / 10);
        assert!(deadline.run(async { Ok(()) }).await.is_ok(), "a step that is ready needs no time");
    }

    #[tokio::test(start_paused = true)]
    async fn a_short_delay_counts_in_full_and_a_long_one_as_one_tick() {
        for (delay, left) in [(80, 320), (2000, 350)] {
            let mut deadline = Deadline::after(LIMIT);
            advance(Duration::from_millis(delay)).await;
            assert_eq!(time_left(&mut deadline).await, Duration::from_millis(left));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_limit_of_zero_expires() {
        assert_eq!(time_left(&mut Deadline::after(Duration::ZERO)).await, MIN_PERIOD * TICKS);
    }
}
