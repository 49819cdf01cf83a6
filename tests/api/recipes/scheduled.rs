//! Scheduled jobs, without a scheduler. `tests/jobs` runs the whole program.
#![allow(clippy::print_stdout, reason = "the recipe prints its progress")]

use std::time::Duration;

use anyhow::Context as _;
use chrono::{DurationRound as _, NaiveDateTime, TimeDelta};
use idem::idempotent;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

const PERIOD: TimeDelta = TimeDelta::days(1);
/// The time from the start of a period to its tick.
const OFFSET: TimeDelta = TimeDelta::minutes(150);

const TIME_LIMIT: Duration = Duration::from_secs(600);
const RETRY_DELAY: Duration = Duration::from_secs(30);

#[idempotent(name = "reports.daily", key = tick, skip_all, retention = "7d", wait = "1h")]
async fn job(tick: NaiveDateTime, stop: &CancellationToken) -> anyhow::Result<()> {
    run(tick, stop).await
}

/// Ends with an error instead of being cancelled, so that the next try can start at once.
async fn run(tick: NaiveDateTime, stop: &CancellationToken) -> anyhow::Result<()> {
    let work = timeout(TIME_LIMIT, send_report(tick)); // your code
    let finished = stop.run_until_cancelled(work).await;
    finished.context("the process is stopping")?.context("the run timed out")?
}

/// Runs the job for the tick that is nearest to `time`.
async fn on_tick(time: NaiveDateTime, stop: CancellationToken) {
    let start = (time - OFFSET).duration_round(PERIOD).expect("the period is positive");
    let tick = start + OFFSET;
    for delay in [Duration::ZERO, RETRY_DELAY, RETRY_DELAY] {
        sleep(delay).await;
        match job(tick, &stop).await {
            Ok(()) => return println!("tick {tick} is done"),
            Err(error) => eprintln!("tick {tick} failed: {error:#}"),
        }
    }
}

mod exclusive {
    use super::{CancellationToken, Duration, NaiveDateTime, idempotent, run, sleep};

    #[idempotent(name = "reports.daily", key = tick, skip_all, retention = "7d", wait = "2h")]
    pub(super) async fn job(tick: NaiveDateTime, stop: &CancellationToken) -> anyhow::Result<()> {
        // A call that arrives just as another run ends receives that run's result.
        while run_alone("reports", tick, stop).await? != tick.to_string() {
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    #[idempotent(
    name = "reports.resource",
    key = resource,
    skip_all,
    retention = "1ms",
    wait = "1h",
    policy = idem::Policy::inherit().cancel_on(idem::Loss::Expired),
)]
    async fn run_alone(resource: &str, tick: NaiveDateTime, stop: &CancellationToken) -> anyhow::Result<String> {
        run(tick, stop).await?;
        Ok(tick.to_string())
    }
}

// The rest tests the recipe.

use std::cell::RefCell;
use std::collections::VecDeque;

use futures_util::future::{join, join_all};
use tokio::time::Instant;

const MINUTE: Duration = Duration::from_secs(60);
const HANGS: Option<Duration> = Some(Duration::from_secs(86_400));
const FAILS: Option<Duration> = None;

thread_local! {
    /// How long each of the next runs takes. Further ones take a minute.
    static PLAN: RefCell<VecDeque<Option<Duration>>> = RefCell::default();
    /// The tick and the start of each run.
    static STARTED: RefCell<Vec<(NaiveDateTime, Instant)>> = RefCell::default();
}

async fn send_report(tick: NaiveDateTime) -> anyhow::Result<()> {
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

async fn fire_on_three_replicas(at: NaiveDateTime) {
    join_all([(); 3].map(|()| on_tick(at, CancellationToken::new()))).await;
}

#[tokio::test(start_paused = true)]
async fn replicas_that_fire_early_or_late_share_one_run() {
    idem::test_engine!();
    let times = ["2027-03-01T02:29:59.999", "2027-03-01T02:30:00.4", "2027-03-01T03:30:00", "2027-03-02T02:29:59.999"];
    for at in times {
        fire_on_three_replicas(time(at)).await;
    }
    assert_eq!(ticks(), [time("2027-03-01T02:30:00"), time("2027-03-02T02:30:00")]);
}

#[tokio::test(start_paused = true)]
async fn a_restart_catches_up_on_the_latest_tick_once() {
    idem::test_engine!();
    for now in ["2027-03-01T02:30:01", "2027-03-01T14:31:00", "2027-03-02T02:29:59"] {
        on_tick(time(now) - PERIOD / 2, CancellationToken::new()).await;
        sleep(12 * 60 * MINUTE).await;
    }
    assert_eq!(ticks(), [time("2027-03-01T02:30:00")]);
}

#[tokio::test(start_paused = true)]
async fn a_run_that_times_out_starts_again_at_once() {
    idem::test_engine!();
    PLAN.set([HANGS].into());
    let tick = time("2027-03-01T02:30:00");
    let stop = CancellationToken::new();
    job(tick, &stop).await.unwrap_err();
    job(tick, &stop).await.unwrap();
    assert_eq!(minutes_until_second_run(), 10);
}

#[tokio::test(start_paused = true)]
async fn a_waiting_replica_takes_over_from_one_that_is_stopped() {
    idem::test_engine!();
    PLAN.set([HANGS].into());
    let tick = time("2027-03-01T02:30:00");
    let stop = CancellationToken::new();
    let deploy = async {
        sleep(5 * MINUTE).await;
        stop.cancel();
    };
    tokio::join!(biased; on_tick(tick, stop.clone()), on_tick(tick, CancellationToken::new()), deploy);
    assert_eq!(ticks(), [tick; 2]);
    assert_eq!(minutes_until_second_run(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_job_that_always_fails_runs_nine_times_on_three_replicas() {
    idem::test_engine!();
    PLAN.set([FAILS; 20].into());
    fire_on_three_replicas(time("2027-03-01T02:30:00")).await;
    assert_eq!(ticks().len(), 9);
}

#[tokio::test(start_paused = true)]
async fn a_tick_waits_for_the_previous_one_and_runs_once() {
    idem::test_engine!();
    let [first, second] = [time("2027-03-01T02:30:00"), time("2027-03-02T02:30:00")];
    let stop = CancellationToken::new();
    PLAN.set([Some(5 * MINUTE)].into());
    let (one, other) = join(exclusive::job(first, &stop), exclusive::job(second, &stop)).await;
    one.and(other).unwrap();
    exclusive::job(second, &stop).await.unwrap();
    assert_eq!(ticks(), [first, second]);
    assert_eq!(minutes_until_second_run(), 5);
}

#[tokio::test(start_paused = true)]
async fn neither_the_failure_nor_the_result_of_one_tick_affects_the_next() {
    idem::test_engine!();
    let days = ["2027-03-01T02:30:00", "2027-03-02T02:30:00", "2027-03-03T02:30:00"].map(time);
    let stop = CancellationToken::new();
    PLAN.set([FAILS].into());
    exclusive::job(days[0], &stop).await.unwrap_err();
    exclusive::job(days[1], &stop).await.unwrap();
    // The previous result is still stored, and `job` must not take it for its own.
    PLAN.set([Some(Duration::ZERO)].into());
    exclusive::job(days[2], &stop).await.unwrap();
    assert_eq!(ticks(), days);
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
async fn job_without_wait(tick: NaiveDateTime) -> anyhow::Result<()> {
    send_report(tick).await
}

impl Schedule {
    /// Does what a replica does in this minute of the day, if it `has_just_started` or its scheduler fires.
    pub(super) async fn fire(self, minute: u32, has_just_started: bool, stop: CancellationToken) {
        let now = time("2027-03-01T00:00:00") + TimeDelta::minutes(minute.into());
        let result = match self {
            Self::Daily if has_just_started => return on_tick(now + TimeDelta::seconds(1) - PERIOD / 2, stop).await,
            Self::Daily if TimeDelta::minutes(minute.into()) == OFFSET => return on_tick(now, stop).await,
            Self::Daily => return,
            Self::EveryMinute => job(now, &stop).await,
            Self::EveryMinuteAlone => exclusive::job(now, &stop).await,
            Self::EveryMinuteWithoutWait => job_without_wait(now).await,
        };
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
