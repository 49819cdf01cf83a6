//! A day of a scheduled job on several replicas.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use idem::{Engine, MemoryStore};
use support::traffic::day::{Day, MINUTE, MINUTES, Scrapes, paused_runtime};
use support::traffic::exporter::Exporter;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::schedule::{RUN_LENGTH, RUNS_STARTED, Schedule};

const GRACE: Duration = Duration::from_secs(15);
/// The minutes in which a deploy replaces one replica each. The daily run of eight minutes is in flight then.
const DEPLOY: std::ops::Range<u32> = 152..155;

/// Returns how many ticks run in a day.
fn ticks(schedule: Schedule) -> usize {
    if matches!(schedule, Schedule::Daily) { 1 } else { 24 * 60 }
}

/// Runs the job all day. The replicas share an exporter, which is cheaper, and the rules add up their series anyway.
pub(super) fn steady(schedule: Schedule, replicas: usize, length: Duration) -> Day {
    let day = Day::of(async |minute| {
        RUN_LENGTH.set(length);
        for _ in 0..replicas {
            tokio::spawn(Box::pin(schedule.fire(minute, minute == 0, CancellationToken::new())));
        }
    });
    assert_eq!(RUNS_STARTED.get(), ticks(schedule));
    day
}

/// Runs the job on three replicas, each with its own engine and exporter, and replaces them during a run.
pub(super) fn rolling_deploy(schedule: Schedule, length: Duration) -> Day {
    let store = MemoryStore::new();
    let mut processes = Vec::new();
    paused_runtime().block_on(async {
        let mut replicas: Vec<_> = (0..3).map(|_| Replica::start(&store, 0)).collect();
        for minute in 0..MINUTES {
            let end_of_minute = sleep(MINUTE);
            let is_deploying = DEPLOY.contains(&minute);
            RUN_LENGTH.set(if is_deploying { length.max(GRACE * 2) } else { length });
            for replica in &mut replicas {
                replica.spawn(schedule, minute, minute == 0);
            }
            if is_deploying {
                // The oldest replica fires first, so it wins each tick.
                processes.push(replicas.remove(0).stop().await);
                let mut replacement = Replica::start(&store, minute);
                replacement.spawn(schedule, minute, true);
                replicas.push(replacement);
            }
            end_of_minute.await;
            for replica in &mut replicas {
                replica.scrapes.push(replica.exporter.scrape());
            }
        }
        for replica in replicas {
            processes.push(replica.stop().await);
        }
    });
    let restarted = RUNS_STARTED.get() - ticks(schedule);
    assert!((1..=DEPLOY.len()).contains(&restarted), "{restarted} runs started again");
    Day(processes)
}

struct Replica {
    engine: Engine,
    exporter: Arc<Exporter>,
    scrapes: Scrapes,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl Replica {
    fn start(store: &MemoryStore, minute: u32) -> Self {
        Self {
            engine: Engine::new(store.clone()),
            exporter: Arc::default(),
            scrapes: Scrapes::starting_in(minute),
            stop: CancellationToken::new(),
            tasks: JoinSet::new(),
        }
    }

    fn spawn(&mut self, schedule: Schedule, minute: u32, has_just_started: bool) {
        let firing = Box::pin(schedule.fire(minute, has_just_started, self.stop.clone()));
        let mut task = Box::pin(idem::with_engine(self.engine.clone(), firing));
        let exporter = Arc::clone(&self.exporter);
        self.tasks.spawn(poll_fn(move |cx| metrics::with_local_recorder(&*exporter, || task.as_mut().poll(cx))));
    }

    /// Shuts down as the page's `main` does, shortly after the tick.
    async fn stop(self) -> Scrapes {
        sleep(Duration::from_secs(1)).await;
        self.stop.cancel();
        self.engine.shutdown(GRACE + Duration::from_secs(5)).await;
        self.exporter.assert_no_faults();
        self.scrapes
    }
}
