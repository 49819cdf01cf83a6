//! Scheduled jobs, without a scheduler. `tests/jobs` runs the whole program.
#![allow(clippy::print_stderr, reason = "the recipe prints its failures")]

use std::time::Duration;

use anyhow::{Context as _, Result};
use chrono::{NaiveDateTime, TimeDelta};
use idem::{OnConflict, Policy, idempotent};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

const TIME_LIMIT: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// How long a replica waits for the runs of the others.
const WAIT: Duration = Duration::from_secs(3 * TIME_LIMIT.as_secs() + 1800);
const WAITS: Policy = Policy::inherit().on_conflict(OnConflict::Wait(WAIT));
const CATCH_UP: Duration = WAIT.saturating_add(TIME_LIMIT);
const GRACE: Duration = Duration::from_secs(15);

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

async fn exclusively<F>(resource: &str, work: impl Fn() -> F) -> Result<()>
where
    F: Future<Output = Result<()>>,
{
    // The job's name and its tick.
    let run = idem::Attempt::current().identity().text().to_owned();
    // A call that arrives just as another run ends receives that run's result.
    while run_alone(resource, &run, work()).await? != run {
        sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[idempotent(
    name = "reports.resource",
    key = resource,
    skip_all,
    retention = "1ms",
    policy = WAITS.cancel_on(idem::Loss::Expired),
)]
async fn run_alone(resource: &str, run: &str, work: impl Future<Output = Result<()>>) -> Result<String> {
    limited(work).await?;
    Ok(run.to_owned())
}

// The rest tests the recipe.

use std::cell::RefCell;
use std::collections::VecDeque;

use futures_util::future::join_all;

const MINUTE: Duration = Duration::from_secs(60);
const HANGS: Option<Duration> = Some(Duration::from_secs(86_400));
const FAILS: Option<Duration> = None;

thread_local! {
    /// How long each of the next runs takes. Further ones take a minute.
    static PLAN: RefCell<VecDeque<Option<Duration>>> = RefCell::default();
    /// The tick and the start of each run.
    static STARTED: RefCell<Vec<(NaiveDateTime, Instant)>> = RefCell::default();
}

async fn send_report(tick: NaiveDateTime) -> Result<()> {
    STARTED.with_borrow_mut(|started| started.push((tick, Instant::now())));
    let length = PLAN.with_borrow_mut(VecDeque::pop_front).unwrap_or(Some(MINUTE));
    sleep(length.context("the provider is down")?).await;
    Ok(())
}

fn time(text: &str) -> NaiveDateTime {
    text.parse().expect("a time")
}

fn ticks() -> Vec<NaiveDateTime> {
    STARTED.with_borrow(|started| started.iter().map(|(tick, _)| *tick).collect())
}

/// Returns the whole minutes between the starts of the first two runs.
fn minutes_until_second_run() -> u64 {
    STARTED.with_borrow(|started| (started[1].1 - started[0].1).as_secs() / 60)
}

/// Stands in for the page's token, of which each replica has its own.
struct Stop;

static STOP: Stop = Stop;

tokio::task_local! {
    static REPLICAS_STOP: CancellationToken;
}

#[expect(clippy::unused_self, reason = "the recipe calls these on a token")]
impl Stop {
    fn token() -> CancellationToken {
        REPLICAS_STOP.try_with(Clone::clone).unwrap_or_default()
    }

    fn is_cancelled(&self) -> bool {
        Self::token().is_cancelled()
    }

    async fn cancelled(&self) {
        Self::token().cancelled().await;
    }
}

mod alone {
    use super::{NaiveDateTime, Result, WAITS, exclusively, idempotent, send_report};

    #[idempotent(name = "reports.daily", key = tick, skip_all, retention = "7d", policy = WAITS)]
    pub(super) async fn report(tick: NaiveDateTime) -> Result<()> {
        exclusively("reports", || send_report(tick)).await
    }

    #[idempotent(name = "reports.weekly", key = tick, skip_all, retention = "7d", policy = WAITS)]
    pub(super) async fn summary(tick: NaiveDateTime) -> Result<()> {
        exclusively("reports", || send_report(tick)).await
    }
}

async fn fire_on_three_replicas(tick: NaiveDateTime) {
    join_all([(); 3].map(|()| try_tick(report, tick))).await;
}

#[tokio::test(start_paused = true)]
async fn a_run_that_times_out_starts_again_at_once() {
    idem::test_engine!();
    PLAN.set([HANGS].into());
    let tick = time("2027-03-01T02:30:00");
    report(tick).await.unwrap_err();
    report(tick).await.unwrap();
    assert_eq!(minutes_until_second_run(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_always_fails_runs_nine_times_on_three_replicas() {
    idem::test_engine!();
    PLAN.set([FAILS; 20].into());
    fire_on_three_replicas(time("2027-03-01T02:30:00")).await;
    assert_eq!(ticks().len(), 9);
}

#[tokio::test(start_paused = true)]
async fn neither_the_failure_nor_the_result_of_one_tick_affects_the_next() {
    idem::test_engine!();
    let days = ["2027-03-01T02:30:00", "2027-03-02T02:30:00", "2027-03-03T02:30:00"].map(time);
    PLAN.set([FAILS].into());
    alone::report(days[0]).await.unwrap_err();
    alone::report(days[1]).await.unwrap();
    // The previous result is still stored, and the job must not take it for its own.
    PLAN.set([Some(Duration::ZERO)].into());
    alone::report(days[2]).await.unwrap();
    assert_eq!(ticks(), days);
}

#[tokio::test(start_paused = true)]
async fn a_job_does_not_take_the_result_of_another_one_with_the_same_tick() {
    idem::test_engine!();
    let tick = time("2027-03-01T02:30:00");
    alone::report(tick).await.unwrap();
    alone::summary(tick).await.unwrap();
    assert_eq!(ticks(), [tick; 2]);
}

/// A schedule and the variant of the recipe that runs on it, for the test of the alerts.
#[derive(Clone, Copy)]
pub(super) enum Schedule {
    Daily,
    EveryMinute,
    EveryMinuteAlone,
    /// The control, whose other replicas fail with `InFlight`.
    EveryMinuteWithoutWait,
}

#[idempotent(name = "reports.daily", key = tick, retention = "7d")]
async fn job_without_wait(tick: NaiveDateTime) -> Result<()> {
    send_report(tick).await
}

impl Schedule {
    /// Does what a replica does in this minute of the day, if it `has_just_started` or its scheduler fires.
    pub(super) async fn fire(self, minute: u32, has_just_started: bool, stop: CancellationToken) {
        let now = time("2027-03-01T00:00:00") + TimeDelta::minutes(minute.into());
        let daily = time("2027-03-01T02:30:00");
        // The first start is the only one that is not within `CATCH_UP` of the daily tick.
        let fires_daily = now == daily || (has_just_started && now > daily);
        let firing = async {
            match self {
                Self::Daily if fires_daily => report(daily).await,
                Self::Daily => Ok(()),
                Self::EveryMinute => report(now).await,
                Self::EveryMinuteAlone => alone::report(now).await,
                Self::EveryMinuteWithoutWait => job_without_wait(now).await,
            }
        };
        let result = REPLICAS_STOP.scope(stop, firing).await;
        // The metrics record any error.
        drop(result);
    }
}

/// Sets how long the next few runs take.
pub(super) fn plan_runs(length: Duration) {
    PLAN.set([Some(length); 4].into());
}

pub(super) fn runs_started() -> usize {
    STARTED.with_borrow(Vec::len)
}
