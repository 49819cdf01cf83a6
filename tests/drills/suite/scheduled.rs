//! The variants of the scheduled job. Each replica runs the page's `main`. `tests/jobs` tests real schedules.

use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, Utc};

use crate::drill::START;
use crate::fleet;
use crate::ledger::{perform, report_done};
use crate::services::BATCH_SIZE;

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

macro_rules! variant {
    ($name:ident, ticks: $ticks:expr, items_per_tick: $items:expr) => {
        #[allow(unused_imports, reason = "the drill supplies the engine and the token")]
        #[allow(unused_qualifications, reason = "the batch comes from another page")]
        pub(crate) mod $name {
            use super::{perform as deliver, *};

            listing!($name);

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

            pub(crate) async fn run() {
                main().await.expect("the program starts");
            }
        }
    };
}

variant!(alone, ticks: 1, items_per_tick: 1);
variant!(slow, ticks: 1, items_per_tick: 1);
variant!(around_batch, ticks: 1, items_per_tick: BATCH_SIZE);
variant!(exclusive, ticks: 2, items_per_tick: 1);
