//! A scheduled job, whose ticks `replicas.rs` fires.
#![expect(dead_code, reason = "the replicas do not start the program's `main`")]

job!();

use std::cell::Cell;

use ::tokio_util::sync::CancellationToken as StopToken;

thread_local! {
    pub(super) static RUN_LENGTH: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    pub(super) static RUNS_STARTED: Cell<usize> = const { Cell::new(0) };
}

tokio::task_local!(static REPLICAS_STOP: StopToken);

/// Shadows the crate, so that the job's static `STOP` refers to the token of the current replica.
mod tokio_util {
    pub(super) mod sync {
        use super::super::{REPLICAS_STOP, StopToken};

        pub(crate) struct CancellationToken(fn() -> StopToken);

        impl CancellationToken {
            pub(crate) fn new() -> Self {
                Self(|| REPLICAS_STOP.try_with(Clone::clone).unwrap_or_default())
            }

            pub(crate) fn cancel(&self) {
                self.0().cancel();
            }

            pub(crate) fn is_cancelled(&self) -> bool {
                self.0().is_cancelled()
            }

            pub(crate) async fn cancelled(&self) {
                self.0().cancelled().await;
            }
        }
    }
}

async fn send_report(_tick: NaiveDateTime) -> Result<()> {
    RUNS_STARTED.set(RUNS_STARTED.get() + 1);
    sleep(RUN_LENGTH.get()).await;
    Ok(())
}

/// A schedule and the variant of the recipe that runs on it.
#[derive(Clone, Copy)]
pub(super) enum Schedule {
    Daily,
    EveryMinute,
    EveryMinuteAlone,
    /// The control, whose other replicas fail with `InFlight`.
    EveryMinuteWithoutWait,
}

#[idempotent(name = "reports.daily", key = tick, skip_all, retention = "7d", policy = WAITS)]
async fn report_alone(tick: NaiveDateTime) -> Result<()> {
    exclusively("reports", || send_report(tick)).await
}

#[idempotent(name = "reports.daily", key = tick, retention = "7d")]
async fn job_without_wait(tick: NaiveDateTime) -> Result<()> {
    send_report(tick).await
}

impl Schedule {
    /// Does what a replica does in this minute of the day, if it `has_just_started` or its scheduler fires.
    pub(super) async fn fire(self, minute: u32, has_just_started: bool, stop: StopToken) {
        let time = |text: &str| text.parse::<NaiveDateTime>().expect("a time");
        let now = time("2027-03-01T00:00:00") + chrono::TimeDelta::minutes(minute.into());
        let daily = time("2027-03-01T02:30:00");
        // The first start is the only one that is not within `CATCH_UP` of the daily tick.
        let fires_daily = now == daily || (has_just_started && now > daily);
        let firing = async {
            match self {
                Self::Daily if fires_daily => report(daily).await,
                Self::Daily => Ok(()),
                Self::EveryMinute => report(now).await,
                Self::EveryMinuteAlone => report_alone(now).await,
                Self::EveryMinuteWithoutWait => job_without_wait(now).await,
            }
        };
        let result = REPLICAS_STOP.scope(stop, firing).await;
        // The metrics record any error.
        drop(result);
    }
}
