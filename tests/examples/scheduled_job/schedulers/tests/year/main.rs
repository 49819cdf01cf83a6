//! The manual's scheduled job through a simulated year, with deploys at seeded times.

mod replica;

use chrono::{Datelike as _, NaiveDate, TimeDelta, Timelike as _, Weekday};
use chrono_tz::{Europe::Berlin, Tz, UTC};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::page::*;
use self::replica::{RUN_TIME, Replica, Run, World};

/// The page's listings, and the jobs that the tests run with them.
#[allow(unused_imports, reason = "`main` is left out")]
mod page {
    pub(crate) use std::time::Duration as StdDuration;

    use crate::replica::{Replica, STOP, now, send, send_report, spawn, tokio_cron_scheduler};

    include!(concat!(env!("OUT_DIR"), "/simulated.rs"));

    pub(crate) const STOP_GRACE: StdDuration = GRACE;

    #[idempotent(name = "first", key = tick, skip_all, retention = "7d", policy = WAITS)]
    async fn first(tick: NaiveDateTime) -> Result<()> {
        exclusively("reports", || send("first".to_owned(), tick)).await
    }

    #[idempotent(name = "second", key = tick, skip_all, retention = "7d", policy = WAITS)]
    async fn second(tick: NaiveDateTime) -> Result<()> {
        exclusively("reports", || send("second".to_owned(), tick)).await
    }

    pub(crate) fn start_report(replica: &Replica, expression: &str, zone: chrono_tz::Tz) {
        replica.spawn(follow(expression.parse().unwrap(), zone, report));
    }

    pub(crate) fn start_two_jobs(replica: &Replica, expression: &str, zone: chrono_tz::Tz) {
        replica.spawn(follow(expression.parse().unwrap(), zone, first));
        replica.spawn(follow(expression.parse().unwrap(), zone, second));
    }

    /// Does what the page says when tokio-cron-scheduler starts, and when it fires.
    pub(crate) fn fire(replica: &Replica, expression: &'static str, zone: chrono_tz::Tz) {
        replica.spawn(async move { start_scheduler(expression, zone).await.unwrap() });
    }
}

type Time = chrono::DateTime<chrono::Utc>;
type Tick = chrono::NaiveDateTime;

const SECOND: TimeDelta = TimeDelta::seconds(1);
const MINUTE: TimeDelta = TimeDelta::minutes(1);
const MAX_SKEW_MILLIS: i64 = 2000;
const DEPLOYS: usize = 100;

fn time(text: &str) -> Time {
    text.parse().unwrap()
}

/// Returns the ticks of 2028, which is a leap year, without the help of `cron`.
fn ticks_of_the_year(is_tick: fn(Tick) -> bool) -> Vec<Tick> {
    let first = NaiveDate::from_ymd_opt(2028, 1, 1).unwrap().and_hms_opt(0, 0, 0).unwrap();
    let quarter_hours = (0..366 * 96).map(|number| first + MINUTE * 15 * number);
    quarter_hours.filter(|tick| is_tick(*tick)).collect()
}

/// Returns when the clocks of `zone` first show `tick` or a later time.
fn due(tick: Tick, zone: Tz) -> Time {
    let shown = (0..).find_map(|minutes| (tick + MINUTE * minutes).and_local_timezone(zone).earliest());
    shown.unwrap().to_utc()
}

/// Runs two replicas for a year. Half of the deploys come just before or during the runs of a tick's `jobs`.
async fn run_for_a_year(
    start: fn(&Replica, &str, Tz),
    jobs: i32,
    expression: &str,
    zone: Tz,
    ticks: &[Tick],
) -> Vec<Run> {
    let mut rng = StdRng::seed_from_u64(ticks.len() as u64);
    let new_year = |year: i32| due(format!("{year}-01-01T00:00:00").parse().unwrap(), zone);
    let mut deploys: Vec<_> =
        (0..DEPLOYS / 2).map(|_| new_year(2028) + MINUTE * rng.random_range(0..365 * 1440)).collect();
    let run_seconds = i32::try_from(RUN_TIME.as_secs()).unwrap();
    for _ in 0..DEPLOYS / 2 {
        let tick = ticks[rng.random_range(0..ticks.len())];
        let offset = SECOND * rng.random_range(-run_seconds..run_seconds * jobs);
        deploys.push(due(tick, zone) + offset);
    }
    deploys.sort();

    let world = World::at(new_year(2028) - MINUTE);
    let start = |rng: &mut StdRng| {
        let replica = world.start(TimeDelta::milliseconds(rng.random_range(-MAX_SKEW_MILLIS..=MAX_SKEW_MILLIS)));
        start(&replica, expression, zone);
        replica
    };
    let mut replicas = vec![start(&mut rng), start(&mut rng)];
    let mut last_deploy = world.now();
    for deploy in deploys {
        // Outages in a row would add up to more than the catch-up.
        if deploy < last_deploy + MINUTE * 60 {
            continue;
        }
        last_deploy = deploy;
        world.sleep_until(deploy).await;
        let is_rolling = rng.random_bool(0.5);
        for old in std::mem::take(&mut replicas) {
            replicas.extend(is_rolling.then(|| start(&mut rng)));
            if rng.random_bool(0.2) { old.kill() } else { old.stop(STOP_GRACE).await }
        }
        if !is_rolling {
            world.sleep_until(world.now() + MINUTE * rng.random_range(0..50)).await;
            replicas = vec![start(&mut rng), start(&mut rng)];
        }
    }
    world.sleep_until(new_year(2029) - MINUTE).await;
    world.runs()
}

/// Asserts that each tick has finished once, and that no run has started before its tick or an hour after it.
fn check(runs: &[Run], job: &str, zone: Tz, ticks: &[Tick]) {
    let runs: Vec<_> = runs.iter().filter(|run| run.job == job).collect();
    let mut finished: Vec<_> = runs.iter().filter(|run| run.has_finished).map(|run| run.tick).collect();
    finished.sort();
    assert_eq!(finished, ticks);
    let is_late = |run: &&&Run| {
        let delay = run.started - due(run.tick, zone);
        assert!((-TimeDelta::milliseconds(MAX_SKEW_MILLIS)..MINUTE * 60).contains(&delay), "{run:?}");
        delay > MINUTE + SECOND * 5
    };
    let late = runs.iter().filter(is_late).count();
    assert!((1..=DEPLOYS).contains(&late), "{late} runs were caught up");
    assert!(runs.len() > ticks.len(), "no deploy has interrupted a run");
}

fn is_at(tick: Tick, hour: u32, minute: u32) -> bool {
    (tick.hour(), tick.minute()) == (hour, minute)
}

macro_rules! years {
    ($($name:ident: $expression:literal in $zone:ident, $is_tick:expr;)*) => {$(
        #[tokio::test(start_paused = true)]
        async fn $name() {
            let ticks = ticks_of_the_year($is_tick);
            let runs = run_for_a_year(start_report, 1, $expression, $zone, &ticks).await;
            check(&runs, "reports.daily", $zone, &ticks);
        }
    )*};
}

years! {
    daily: "0 30 2 * * *" in UTC, |tick| is_at(tick, 2, 30);
    every_seven_hours: "0 0 */7 * * *" in UTC, |tick| tick.minute() == 0 && tick.hour() % 7 == 0;
    on_weekdays: "0 15 9,17 * * Mon-Fri" in UTC,
        |tick| (is_at(tick, 9, 15) || is_at(tick, 17, 15)) && tick.weekday().number_from_monday() <= 5;
    weekly: "0 0 3 * * Sun" in UTC, |tick| is_at(tick, 3, 0) && tick.weekday() == Weekday::Sun;
    monthly: "0 0 0 1 * *" in UTC, |tick| is_at(tick, 0, 0) && tick.day() == 1;
    at_the_end_of_long_months: "0 45 22 29,31 * *" in UTC, |tick| is_at(tick, 22, 45) && [29, 31].contains(&tick.day());
    day_one_is_sunday_and_both_days_must_match: "0 0 12 1-7 * 1" in UTC,
        |tick| is_at(tick, 12, 0) && tick.day() <= 7 && tick.weekday() == Weekday::Sun;
    around_the_hour_in_which_the_clocks_change: "0 0,30 1-3 * * Sun" in Berlin,
        |tick| (1..=3).contains(&tick.hour()) && tick.minute() % 30 == 0 && tick.weekday() == Weekday::Sun;
}

#[tokio::test(start_paused = true)]
async fn two_jobs_that_share_a_resource_and_are_due_together_both_run() {
    let ticks = ticks_of_the_year(|tick| is_at(tick, 2, 30));
    let runs = run_for_a_year(start_two_jobs, 2, "0 30 2 * * *", UTC, &ticks).await;
    check(&runs, "first", UTC, &ticks);
    check(&runs, "second", UTC, &ticks);
    for (run, next) in runs.iter().zip(&runs[1..]).filter(|(run, _)| run.has_finished) {
        assert!(next.started >= run.started + RUN_TIME, "{run:?} overlaps {next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn moving_a_daily_job_in_the_afternoon_repeats_no_day() {
    let world = World::at(time("2028-03-01T00:00:00Z"));
    for (expression, until) in [("0 30 2 * * *", "2028-03-01T14:00:00Z"), ("0 0 3 * * *", "2028-03-02T14:00:00Z")] {
        let replica = world.start(TimeDelta::zero());
        start_report(&replica, expression, UTC);
        world.sleep_until(time(until)).await;
        replica.stop(STOP_GRACE).await;
    }
    let started: Vec<_> = world.runs().iter().map(|run| run.started).collect();
    assert_eq!(started, ["2028-03-01T02:30:00Z", "2028-03-02T03:00:00Z"].map(time));
}

#[tokio::test(start_paused = true)]
async fn a_scheduler_that_fires_early_or_late_gets_the_nearest_tick() {
    type IsTick = fn(Tick) -> bool;
    let schedules: [(&str, IsTick); 5] = [
        ("0 0 9 * * 1-5", |tick| is_at(tick, 9, 0) && tick.weekday().number_from_monday() <= 5),
        ("0 0 12 1-7 * 1", |tick| is_at(tick, 12, 0) && tick.day() <= 7 && tick.weekday() == Weekday::Mon),
        ("0 30 2 * * *", |tick| is_at(tick, 2, 30)),
        ("0 0 3 * * Sun", |tick| is_at(tick, 3, 0) && tick.weekday() == Weekday::Sun),
        ("0 0 0 1,31 * *", |tick| is_at(tick, 0, 0) && [1, 31].contains(&tick.day())),
    ];
    for (expression, is_tick) in schedules {
        let world = World::at(time("2027-12-31T00:00:00Z"));
        let replica = world.start(TimeDelta::zero());
        let ticks = ticks_of_the_year(is_tick);
        for &tick in &ticks {
            for error in [-MINUTE * 60, -SECOND / 1000, TimeDelta::zero(), SECOND / 2, MINUTE * 60] {
                world.sleep_until(due(tick, Berlin) + error).await;
                fire(&replica, expression, Berlin);
            }
        }
        assert_eq!(world.runs().iter().map(|run| run.tick).collect::<Vec<_>>(), ticks, "{expression}");
        replica.kill();
    }
}
