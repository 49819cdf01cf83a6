//! A replica of the page's program on paused time, with its own engine, wall clock and tasks.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use chrono::{DateTime, NaiveDateTime, TimeDelta, Utc};
use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, StoreError};
use idem::{Attempt, Engine, Identity, MemoryStore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

/// Longer than the page's `GRACE`, so that a deploy can interrupt a run.
pub(crate) const RUN_TIME: Duration = Duration::from_secs(20);

/// A run of a job's body.
#[derive(Debug, Clone)]
pub(crate) struct Run {
    pub(crate) job: String,
    pub(crate) tick: NaiveDateTime,
    pub(crate) started: DateTime<Utc>,
    pub(crate) has_finished: bool,
}

thread_local! {
    static RUNS: RefCell<Vec<Run>> = RefCell::default();
}

tokio::task_local! {
    static CURRENT: Replica;
}

/// The true time, and the store that all replicas share.
#[derive(Debug, Clone)]
pub(crate) struct World {
    epoch: DateTime<Utc>,
    began: Instant,
    store: Arc<MemoryStore>,
}

impl World {
    pub(crate) fn at(epoch: DateTime<Utc>) -> Self {
        Self { epoch, began: Instant::now(), store: Arc::default() }
    }

    pub(crate) fn now(&self) -> DateTime<Utc> {
        self.epoch + self.began.elapsed()
    }

    pub(crate) async fn sleep_until(&self, time: DateTime<Utc>) {
        sleep_until(self.began + (time - self.epoch).to_std().unwrap_or_default()).await;
    }

    /// Starts a replica whose wall clock is ahead by `skew`.
    pub(crate) fn start(&self, skew: TimeDelta) -> Replica {
        let engine = Engine::new(self.clone());
        Replica { world: self.clone(), skew, engine, stop: CancellationToken::new(), tasks: Arc::default() }
    }

    pub(crate) fn runs(&self) -> Vec<Run> {
        RUNS.take()
    }
}

impl RecordStore for World {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        self.store.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.store.page(request).await
    }
}

#[derive(Clone)]
pub(crate) struct Replica {
    world: World,
    skew: TimeDelta,
    engine: Engine,
    stop: CancellationToken,
    tasks: Arc<Mutex<JoinSet<()>>>,
}

impl Replica {
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let task = CURRENT.scope(self.clone(), idem::with_engine(self.engine.clone(), task));
        self.tasks.lock().unwrap().spawn(task);
    }

    /// Shuts down as the page's `main` does.
    pub(crate) async fn stop(self, grace: Duration) {
        self.stop.cancel();
        self.engine.shutdown(grace + Duration::from_secs(5)).await;
        self.kill();
    }

    pub(crate) fn kill(self) {
        self.tasks.lock().unwrap().abort_all();
    }
}

// The page's code uses the items below instead of those of its process.

pub(crate) struct Stop;

pub(crate) static STOP: Stop = Stop;

impl Stop {
    fn token() -> CancellationToken {
        CURRENT.with(|replica| replica.stop.clone())
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        Self::token().is_cancelled()
    }

    pub(crate) async fn cancelled(&self) {
        Self::token().cancelled().await;
    }
}

pub(crate) fn now() -> DateTime<Utc> {
    CURRENT.with(|replica| replica.world.now() + replica.skew)
}

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    CURRENT.get().spawn(task);
}

/// A scheduler that fires its job once, immediately.
pub(crate) mod tokio_cron_scheduler {
    use anyhow::Result;
    use futures_util::future::BoxFuture;

    type Firing = BoxFuture<'static, ()>;

    pub(crate) struct Job(Firing);

    impl Job {
        pub(crate) fn new_async_tz(_: &str, _: chrono_tz::Tz, fire: impl Fn((), ()) -> Firing) -> Result<Self> {
            Ok(Self(fire((), ())))
        }
    }

    pub(crate) struct JobScheduler;

    impl JobScheduler {
        pub(crate) async fn new() -> Result<Self> {
            Ok(Self)
        }

        pub(crate) async fn add(&self, job: Job) -> Result<()> {
            super::spawn(job.0);
            Ok(())
        }

        pub(crate) async fn start(&self) -> Result<()> {
            Ok(())
        }
    }
}

pub(crate) async fn send_report(tick: NaiveDateTime) -> anyhow::Result<()> {
    send(Attempt::current().identity().name().to_owned(), tick).await
}

pub(crate) async fn send(job: String, tick: NaiveDateTime) -> anyhow::Result<()> {
    let started = CURRENT.with(|replica| replica.world.now());
    let index = RUNS.with_borrow_mut(|runs| {
        runs.push(Run { job, tick, started, has_finished: false });
        runs.len() - 1
    });
    sleep(RUN_TIME).await;
    RUNS.with_borrow_mut(|runs| runs[index].has_finished = true);
    Ok(())
}
