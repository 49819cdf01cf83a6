//! The long-lived components, each with work that shows whether it runs.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};
use std::future::ready;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use idem::Engine;
use idem_queue::outbox::{Relay, enqueue};
use idem_queue::{Consumer, Message, Publisher, QueueError, Source, json};
use tokio::sync::SetOnce;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::drill::{CONSUMER_GAUGES, Component, ENGINE_GAUGES, Expected, Faulty, Gauges, RELAY_GAUGES, drill};
use super::{postgres, redis};
use crate::redis_streams::Streams;
use crate::suite::Broker;
use crate::{AppError, app_rules, ms, until};

/// A store, as a component reaches it.
pub(super) trait Store: Faulty {
    fn engine(&self) -> Engine;
}

/// A queue, as a component reaches it.
pub(super) trait Queue: Faulty {
    async fn source(&self) -> impl Source;
    async fn publisher(&self) -> impl Publisher;
    /// Returns the test's own access, which bypasses the proxy and has every permission.
    fn direct(&self) -> &impl Broker;

    fn name(&self) -> &'static str {
        "q"
    }
}

type Jobs = RefCell<BTreeSet<u32>>;

/// An idempotent function that takes time, and must run once for each job.
#[derive(Default)]
struct Work {
    started: Jobs,
    finished: Jobs,
}

impl Work {
    async fn call(&self, engine: &Engine, job: u32) -> Result<(), AppError> {
        let body = async |_| {
            assert!(self.started.borrow_mut().insert(job), "job {job} ran twice");
            sleep(ms(200)).await;
            Ok::<_, AppError>(())
        };
        engine.operation("work").key_only(&job).run(body).await?;
        self.finished.borrow_mut().insert(job);
        Ok(())
    }

    fn unfinished(&self, jobs: impl Iterator<Item = u32>) -> usize {
        jobs.filter(|job| !self.finished.borrow().contains(job)).count()
    }

    /// Checks that each result was stored, because its call would otherwise run again.
    async fn replay(&self, engine: &Engine, jobs: u32) {
        for job in 0..jobs {
            until(async || self.call(engine, job).await.is_ok()).await;
        }
    }
}

fn message(job: u32) -> Message {
    Message::new(job.to_string())
}

/// Consumes `source` until all of `jobs` have arrived, and checks that no others did.
async fn assert_holds(source: impl Source, jobs: BTreeSet<u32>) {
    let found = Jobs::default();
    let handler = json(|job| ready(Ok::<_, AppError>(found.borrow_mut().insert(job))));
    Consumer::new(source).run(handler, until(async || found.borrow().is_superset(&jobs))).await.unwrap();
    assert_eq!(found.take(), jobs);
}

/// An engine and its sampler, with eight clients that retry until their calls succeed.
pub(super) async fn calls(store: &impl Store, expected: Expected) {
    drill(&Calls { store, work: Work::default(), waiting: RefCell::default() }, store, expected).await;
}

struct Calls<'a, S> {
    store: &'a S,
    work: Work,
    waiting: RefCell<VecDeque<u32>>,
}

impl<S: Store> Component for Calls<'_, S> {
    const GAUGES: Gauges = ENGINE_GAUGES;
    const JOBS: u32 = 100;

    async fn run(&self, shutdown: &SetOnce<()>) -> Result<(), QueueError> {
        let engine = self.store.engine();
        let _sampler = engine.sample(ms(1000));
        let attempt = async |job| {
            if self.work.call(&engine, job).await.is_err() {
                self.submit(job).await;
            }
        };
        let mut running = FuturesUnordered::new();
        let mut ticks = interval(ms(20));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        while !shutdown.initialized() {
            tokio::select! {
                _ = ticks.tick(), if running.len() < 8 => {
                    running.extend(self.waiting.borrow_mut().pop_front().map(&attempt));
                }
                Some(()) = running.next() => {}
            }
        }
        engine.shutdown(ms(20_000)).await;
        Ok(())
    }

    async fn submit(&self, job: u32) {
        self.waiting.borrow_mut().push_back(job);
    }

    async fn unfinished(&self, jobs: u32, _: &str) -> usize {
        self.work.unfinished(0..jobs)
    }

    async fn audit(&self, jobs: u32) {
        self.work.replay(&self.store.engine(), jobs).await;
    }
}

/// Six consumers that share five messages, so that one of them gets no message after the repair of their store.
pub(super) async fn workers(store: &impl Store, expected: Expected) {
    drill(&Workers { store, queue: Streams::start().await, work: Work::default() }, store, expected).await;
}

struct Workers<'a, S> {
    store: &'a S,
    queue: Streams,
    work: Work,
}

impl<S: Store> Component for Workers<'_, S> {
    const GAUGES: Gauges = CONSUMER_GAUGES;
    const GAUGE_DELAY: Duration = Duration::from_mins(2);
    const JOBS: u32 = 5;

    async fn run(&self, shutdown: &SetOnce<()>) -> Result<(), QueueError> {
        let engine = self.store.engine();
        let worker = async |_| {
            let consumer = crate::suite::consumer(self.queue.source().await).pause_after(2);
            consumer.run(json(|job| self.work.call(&engine, job)), shutdown.wait()).await
        };
        try_join_all((0..6).map(worker)).await.map(drop)
    }

    async fn submit(&self, job: u32) {
        self.queue.publish(&[message(job)]).await;
    }

    async fn unfinished(&self, jobs: u32, _: &str) -> usize {
        self.work.unfinished(0..jobs)
    }

    async fn audit(&self, jobs: u32) {
        self.work.replay(&self.store.engine(), jobs).await;
    }
}

/// A consumer that dead-letters every fifth message, and retries each of the others once.
pub(super) async fn consumer(queue: &impl Queue, expected: Expected) {
    let engine = Engine::in_memory();
    drill(&Consuming { queue, engine, work: Work::default(), tried: Jobs::default() }, queue, expected).await;
}

struct Consuming<'a, Q> {
    queue: &'a Q,
    engine: Engine,
    work: Work,
    tried: Jobs,
}

fn is_invalid(job: u32) -> bool {
    job % 5 == 4
}

impl<Q: Queue> Component for Consuming<'_, Q> {
    const GAUGES: Gauges = CONSUMER_GAUGES;
    const JOBS: u32 = 150;

    async fn run(&self, shutdown: &SetOnce<()>) -> Result<(), QueueError> {
        let handler = json(|job| async move {
            if is_invalid(job) {
                return Err(AppError::Invalid);
            }
            if self.tried.borrow_mut().insert(job) {
                return Err(AppError::Failed);
            }
            self.work.call(&self.engine, job).await
        });
        let consumer = Consumer::new(self.queue.source().await).retry_budget(1.0);
        consumer.rules(app_rules().backoff(ms(50), ms(2000))).run(handler, shutdown.wait()).await
    }

    async fn submit(&self, job: u32) {
        self.queue.direct().publish(&[message(job)]).await;
    }

    async fn unfinished(&self, jobs: u32, metrics: &str) -> usize {
        let counter = metrics.lines().find(|line| line.contains(r#"disposition="dead_letter""#));
        let dead_letters = counter.map_or(0, |line| line.rsplit(' ').next().unwrap().parse().unwrap());
        let (invalid, valid): (Vec<_>, Vec<_>) = (0..jobs).partition(|job| is_invalid(*job));
        invalid.len().saturating_sub(dead_letters) + self.work.unfinished(valid.into_iter())
    }

    async fn audit(&self, jobs: u32) {
        let invalid = (0..jobs).filter(|job| is_invalid(*job)).collect();
        assert_holds(self.queue.direct().dead_letter_source().await, invalid).await;
    }
}

/// An outbox relay whose broker has the fault.
pub(super) async fn relay(queue: &impl Queue, expected: Expected) {
    let database = &postgres::Fault::None.start().await;
    drill(&Relaying { database, queue }, queue, expected).await;
}

/// An outbox relay whose database has the fault.
pub(super) async fn relay_from(database: &postgres::Server, expected: Expected) {
    let queue = &redis::Fault::None.start().await;
    drill(&Relaying { database, queue }, database, expected).await;
}

struct Relaying<'a, Q> {
    database: &'a postgres::Server,
    queue: &'a Q,
}

impl<Q: Queue> Component for Relaying<'_, Q> {
    const GAUGES: Gauges = RELAY_GAUGES;
    const BACKOFF: Duration = Duration::from_mins(1);

    async fn run(&self, shutdown: &SetOnce<()>) -> Result<(), QueueError> {
        Relay::new(self.database.pool(), self.queue.publisher().await).run(shutdown.wait()).await
    }

    async fn submit(&self, job: u32) {
        let mut tx = self.database.direct.begin().await.unwrap();
        enqueue(&mut tx, self.queue.name(), &message(job)).await.unwrap();
        tx.commit().await.unwrap();
    }

    async fn unfinished(&self, _: u32, _: &str) -> usize {
        let count = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM idem_outbox");
        count.fetch_one(&self.database.direct).await.unwrap().try_into().unwrap()
    }

    async fn audit(&self, jobs: u32) {
        assert_holds(self.queue.direct().source().await, (0..jobs).collect()).await;
    }
}
