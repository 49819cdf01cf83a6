//! The job's variants in the drills. Each replica runs the page's `main`.

use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, Utc};
use futures_util::FutureExt as _;
use support::drills::excuses::{CRASH, DOWNTIME, ERROR, GIVING_UP, LONG_OUTAGE, OUTAGE, SHUTDOWN, TOO_SLOW};
use support::drills::ledger::{perform, report_done};
use support::drills::{BATCH_SIZE, Recipe, SERVICE, START, fleet};

const JOB: Recipe = Recipe {
    // Also on both sides of the retries and of `TIME_LIMIT`.
    work: &[12, 48, 240, 640],
    excuses: &[CRASH, ERROR, SHUTDOWN, OUTAGE, GIVING_UP, DOWNTIME, LONG_OUTAGE, TOO_SLOW],
    ..SERVICE
};

fn wall_clock() -> DateTime<Utc> {
    DateTime::UNIX_EPOCH + fleet::elapsed()
}

/// Returns the time of a tick. They are a second apart, so that their runs would overlap.
fn time_of(tick: u64) -> DateTime<Utc> {
    DateTime::UNIX_EPOCH + START + Duration::from_secs(tick)
}

fn number_of(tick: NaiveDateTime) -> u64 {
    (tick.and_utc() - time_of(0)).num_seconds().unsigned_abs()
}

async fn send_report(tick: NaiveDateTime) -> anyhow::Result<()> {
    perform(number_of(tick)).await
}

async fn invoices_due(_tick: NaiveDateTime) -> anyhow::Result<Vec<u64>> {
    Ok((0..BATCH_SIZE).collect())
}

/// Includes a variant that the build script has written, and runs the drills on it.
macro_rules! variant {
    ($name:ident, ticks: $ticks:expr, items_per_tick: $items:expr, $recipe:expr) => {
        #[allow(unused_imports, reason = "the drill supplies the engine and the token")]
        #[allow(unused_qualifications, reason = "the batch comes from another page")]
        mod $name {
            use super::{perform as deliver, *};

            include!(concat!(env!("OUT_DIR"), "/", stringify!($name), ".rs"));

            mod cron {
                use super::*;

                pub(super) struct Schedule;

                impl Schedule {
                    pub(super) fn after(self, start: &DateTime<Utc>) -> Vec<DateTime<Utc>> {
                        (0..$ticks).map(time_of).filter(|tick| tick > start).collect()
                    }
                }
            }

            async fn observed(tick: NaiveDateTime) -> Result<()> {
                let first = number_of(tick) * $items;
                Box::pin(report(tick)).await.inspect(|()| report_done(first..first + $items))
            }

            const DRILLS: Recipe = Recipe {
                main: || main().map(|result| result.expect("the program starts")).boxed(),
                items: $ticks * $items,
                ..$recipe
            };

            #[test]
            fn survives_the_quick_drills() {
                DRILLS.run_quick_drills();
            }

            #[test]
            #[ignore = "slow"]
            fn survives_the_slow_drills() {
                DRILLS.run_slow_drills();
            }
        }
    };
}

variant!(job, ticks: 1, items_per_tick: 1, JOB);
variant!(job_of_90_minutes, ticks: 1, items_per_tick: 1, Recipe {
    work: &[5400],
    excuses: &[CRASH, ERROR, SHUTDOWN, OUTAGE, GIVING_UP],
    ..JOB
});
// With the last of these, the batch outlasts `TIME_LIMIT`.
variant!(job_around_a_batch, ticks: 1, items_per_tick: BATCH_SIZE, Recipe { work: &[12, 48, 240], ..JOB });
variant!(exclusive_job, ticks: 2, items_per_tick: 1, Recipe { is_exclusive: true, ..JOB });
