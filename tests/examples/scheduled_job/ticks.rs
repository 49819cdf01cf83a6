//! What happens to one tick, and to the ticks that follow it.
#![expect(dead_code, reason = "these tests do not start the program's `main`")]

job!();

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use futures_util::future::join_all;
use idem::redis::RedisStoreBuilder;
use idem::{OnUnrecorded, with_engine};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use test_support::{RedisServer, expect_within};

const MINUTE: Duration = Duration::from_mins(1);
const HANGS: Option<Duration> = Some(Duration::from_hours(24));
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

/// Returns an engine as the production checklist sets it up.
fn production_engine(primary: &RedisServer) -> Engine {
    let store = RedisStoreBuilder::from_url(&primary.url()).expect("a URL").prefix("shop").build().expect("a prefix");
    let level = idem::Durability::Replicated { replicas: 1, timeout: Duration::from_secs(7) };
    let policy = Policy::new().durability(level).on_unrecorded(OnUnrecorded::Fail);
    Engine::builder(store).policy(policy).store_timeout(Duration::from_secs(7)).build().expect("valid settings")
}

#[tokio::test]
async fn a_healthy_job_under_a_durability_level_runs_each_tick_once_and_counts_no_fault() {
    let primary = RedisServer::builder().option("repl-diskless-sync-delay", "0").start().unwrap();
    let replica = RedisServer::start().unwrap();
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    expect_within(MINUTE, || replica.is_in_sync());
    let recorder = DebuggingRecorder::new();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let engines = [(); 2].map(|()| production_engine(&primary));
    let days = [1, 2, 3, 4, 5, 6].map(|day| time(&format!("2027-03-0{day}T02:30:00")));

    for is_exclusive in [false, true] {
        PLAN.set([Some(Duration::from_millis(20)); 20].into());
        let job = async |tick| if is_exclusive { alone::summary(tick).await } else { report(tick).await };
        // All ticks fire at once, so they compete for the resource too.
        let fired = engines.iter().flat_map(|engine| days.map(|tick| with_engine(engine.clone(), job(tick))));
        for result in join_all(fired).await {
            result.unwrap();
        }
        let mut runs = ticks();
        runs.sort();
        assert_eq!(runs, days, "exclusive: {is_exclusive}");
        STARTED.take();
    }

    let series = recorder.snapshotter().snapshot().into_vec();
    let raised = series.iter().filter(|(.., value)| matches!(value, DebugValue::Counter(1..)));
    let mut counters: BTreeSet<_> = raised.map(|(key, ..)| key.key().name()).collect();
    counters.remove(idem::metrics::LATE_DUPLICATES);
    assert_eq!(counters, [idem::metrics::CALLS, idem::metrics::DUPLICATES_SUPPRESSED].into());
}
