// A cron job on several replicas. See docs/jobs.md, and `main.rs` to run it.

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context as _, Result};
use chrono::{DateTime, NaiveDateTime, TimeZone, Utc};
use idem::{Engine, OnConflict, Policy, RedisStore, idempotent};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const TIME_LIMIT: Duration = Duration::from_mins(10);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a replica waits for the runs of the others.
const WAIT: Duration = Duration::from_secs(3 * TIME_LIMIT.as_secs() + 1800);
const WAITS: Policy = Policy::inherit().on_conflict(OnConflict::Wait(WAIT));
/// How far back a new replica looks for ticks. It covers one wait and one run.
const CATCH_UP: Duration = WAIT.saturating_add(TIME_LIMIT);
/// How long a run may continue after the process is told to stop.
const GRACE: Duration = Duration::from_secs(15);
static STOP: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

#[idempotent(
    name = "reports.daily",
    key = tick,
    skip_all,
    retention = "7d",
    policy = WAITS,
)]
async fn report(tick: NaiveDateTime) -> Result<()> {
    limited(send_report(tick)).await // your code
}

/// Ends with an error instead of being cancelled, so that the next try can start at once.
async fn limited(work: impl Future<Output = Result<()>>) -> Result<()> {
    anyhow::ensure!(!STOP.is_cancelled(), "the process is stopping");
    let end_of_grace = async {
        STOP.cancelled().await;
        sleep(GRACE).await;
    };
    tokio::select! {
        finished = timeout(TIME_LIMIT, work) => finished.context("the run timed out")?,
        () = end_of_grace => anyhow::bail!("the process is stopping"),
    }
}

async fn try_tick<F>(job: impl Fn(NaiveDateTime) -> F, tick: NaiveDateTime)
where
    F: Future<Output = Result<()>>,
{
    let began = Instant::now();
    let mut tries_left = 3;
    while tries_left > 0 {
        let Err(error) = job(tick).await else { return };
        eprintln!("tick {tick} failed: {error:#}");
        // Until `CATCH_UP` has passed, an outage of Redis does not use up a try.
        let is_retryable = error.downcast_ref().is_some_and(idem::Error::is_retryable);
        if !is_retryable || began.elapsed() > CATCH_UP {
            tries_left -= 1;
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn follow<J, F>(schedule: cron::Schedule, zone: impl TimeZone, job: J)
where
    J: Fn(NaiveDateTime) -> F + Clone + Send + 'static,
    F: Future<Output = Result<()>> + Send + 'static,
{
    // `cron` gets local times as UTC, or it would drop the ticks of a skipped hour.
    let local = |time: DateTime<Utc>| time.with_timezone(&zone).naive_local().and_utc();
    for tick in schedule.after(&local(Utc::now() - CATCH_UP)) {
        while local(Utc::now()) < tick {
            let left = (tick - local(Utc::now())).to_std().unwrap_or_default();
            sleep(left.min(Duration::from_mins(1))).await; // the clock can change
        }
        tokio::spawn(try_tick(job.clone(), tick.naive_utc()));
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let engine = Engine::new(RedisStore::from_url(&std::env::var("REDIS_URL")?)?);
    idem::install(engine.clone())?;
    let signal = idem::shutdown_signal()?;

    tokio::spawn(follow("0 30 2 * * *".parse()?, Utc, report));

    signal.await;
    STOP.cancel();
    engine.shutdown(GRACE + Duration::from_secs(5)).await;
    Ok(())
}
