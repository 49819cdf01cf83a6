//! Runs a service, and records its history.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::{join_all, ready};
use futures_util::{StreamExt as _, stream};
use idem_core::protocol::{InspectReply, List};
use idem_core::{Engine, Error, Fallback, Identity, Key, Store as _};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::history::{Body, Call, Ending, History, Role};
use super::service::{Batch, Endpoint, Faults, Migration, Protection, START, Service, Shutdown};
use super::store::RemoteStore;

/// Long enough for any batch that is drawn, but shorter than a lease.
const SHUTDOWN_LIMIT: Duration = Duration::from_secs(25);
/// The number of keys of each endpoint that the predecessor has finished.
const OLD_KEYS: u32 = 10;
const DUPLICATE_PERCENT: u32 = 20;
/// Half of the duplicates repeat one of this many latest keys, which may still be in flight.
const RECENT_KEYS: u32 = 3;
/// A caller that disconnects does so within this many milliseconds.
const DISCONNECT_MILLIS: u64 = 100;
/// How long calls keep arriving after the shutdown has begun.
const LATE_ARRIVALS: Duration = Duration::from_millis(200);
/// When a call that nobody cancels is cancelled.
const NEVER: Duration = Duration::from_secs(3600);

/// A process that makes calls and records them.
#[derive(Clone)]
struct Process {
    engine: Engine,
    origin: Instant,
    shutdown: Shutdown,
    history: Arc<Mutex<History>>,
}

#[derive(Clone, Copy)]
struct Request {
    name: &'static str,
    key: u32,
    role: Role,
    protection: Protection,
    deadline: Option<Duration>,
}

pub(super) fn simulate(service: &Service) -> History {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(run(service))
}

async fn run(service: &Service) -> History {
    let mut rng = StdRng::seed_from_u64(service.seed);
    let origin = Instant::now();
    let mut store = |is_old: bool| {
        let faults = if is_old == service.faults.are_in_old_store { service.faults.clone() } else { Faults::default() };
        RemoteStore::new(rng.random(), origin, service.link, faults)
    };
    let new = store(false);
    let old = store(true);

    let engine = engine(service.migration, &new, &old);
    let process = Process { engine, origin, shutdown: service.shutdown, history: Arc::default() };
    let previous_store = if service.migration.is_some() { &old } else { &new };
    let predecessor = Process { engine: Engine::new(previous_store.clone()), ..process.clone() };
    join_all(service.endpoints.iter().map(|endpoint| predecessor.finish_old_keys(*endpoint))).await;

    for endpoint in &service.endpoints {
        tokio::spawn(process.clone().serve(*endpoint, StdRng::seed_from_u64(rng.random())));
    }
    for batch in &service.batches {
        tokio::spawn(process.clone().run_batch(*batch));
    }
    // The extra millisecond lets the cancellations happen first.
    sleep_until(origin + service.shutdown.at + Duration::from_millis(1)).await;
    let unfinished = process.engine.shutdown(SHUTDOWN_LIMIT).await;

    let stores = [new, old];
    stores.iter().for_each(RemoteStore::on_client_exit);
    join_all(stores.iter().map(RemoteStore::drain)).await;
    for store in &stores {
        let page = store.list(&List::first(None)).await.expect("the in-memory store lists all records in one page");
        let mut history = process.history();
        history.traffic.push(store.traffic());
        for found in page.found {
            let InspectReply::Known(record) = found.reply else { panic!("unreadable record: {found:?}") };
            history.records.push((found.identity, record.status));
        }
    }
    // A copy, because the calls that an unclean shutdown has left still write to the original when they are dropped.
    History { unfinished, ..process.history().clone() }
}

fn engine(migration: Option<Migration>, new: &RemoteStore, old: &RemoteStore) -> Engine {
    let builder = Engine::builder(new.clone());
    let fallback = Fallback::new().store(old.clone());
    let builder = match migration {
        None => builder,
        Some(Migration::Overlap) => builder.fallback(fallback.overlap()),
        Some(Migration::Moved) => builder.fallback(fallback),
    };
    builder.build().expect("an engine")
}

impl Process {
    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no call panics")
    }

    /// Runs `work` until it is cancelled at `cancelled_at`, or by the shutdown.
    async fn until_cancelled(&self, cancelled_at: Option<Duration>, work: impl Future<Output = ()>) {
        let by_shutdown = if self.shutdown.cancels_calls { self.shutdown.at } else { NEVER };
        let at = cancelled_at.unwrap_or(NEVER).min(by_shutdown);
        let _ = timeout_at(self.origin + at, work).await;
    }

    async fn finish_old_keys(&self, endpoint: Endpoint) {
        let Endpoint { name, protection, .. } = endpoint;
        let request = |key| Request { name, key, role: Role::Predecessor, protection, deadline: None };
        join_all((0..OLD_KEYS).map(|key| self.call(request(key), ready(())))).await;
    }

    /// Starts an endpoint's calls at random intervals, each in its own task, until the shutdown.
    async fn serve(self, endpoint: Endpoint, mut rng: StdRng) {
        let Endpoint { name, protection, body, .. } = endpoint;
        let mean_interval = Duration::from_secs(1) / endpoint.rate;
        let mut keys = OLD_KEYS;
        sleep_until(self.origin + START).await;
        while self.now() < self.shutdown.at + LATE_ARRIVALS {
            let key = if rng.random_ratio(DUPLICATE_PERCENT, 100) {
                let oldest = if rng.random_bool(0.5) { keys - RECENT_KEYS } else { 0 };
                rng.random_range(oldest..keys)
            } else {
                keys += 1;
                keys - 1
            };
            let disconnects = rng.random_ratio(endpoint.disconnect_percent, 100);
            let patience = Duration::from_millis(rng.random_range(0..=DISCONNECT_MILLIS));
            let cancelled_at = disconnects.then_some(self.now() + patience);
            let request = Request { name, key, role: Role::Interactive, protection, deadline: Some(endpoint.deadline) };
            let process = self.clone();
            tokio::spawn(async move { process.until_cancelled(cancelled_at, process.call(request, work(body))).await });
            sleep(mean_interval.mul_f64(rng.random_range(0.0..2.0))).await;
        }
    }

    async fn run_batch(self, batch: Batch) {
        let Batch { name, protection, .. } = batch;
        let role = if batch.is_nested { Role::Nested } else { Role::Item };
        let request = |key| Request { name, key, role, protection, deadline: None };
        // A job runs to its end. Any other batch starts no calls after the shutdown.
        let keys = (0..batch.size).take_while(|_| batch.is_nested || self.now() <= self.shutdown.at);
        let concurrency = batch.concurrency.map(|calls| calls as usize);
        let items =
            stream::iter(keys).for_each_concurrent(concurrency, |key| self.call(request(key), work(batch.body)));

        sleep_until(self.origin + batch.start).await;
        if batch.is_nested {
            // The job takes the first key that its items leave unused.
            let job = Request { role: Role::Job, ..request(batch.size) };
            self.until_cancelled(batch.cancelled_at, self.call(job, items)).await;
        } else {
            self.until_cancelled(batch.cancelled_at, items).await;
        }
    }

    /// Makes one call, whose result is its index in the history.
    async fn call(&self, request: Request, body: impl Future<Output = ()>) {
        let entry = Entry::begin(self, request);
        let operation = self.engine.operation(request.name).policy(request.protection.policy());
        let call = operation.key(&request.key).run(async |attempt| {
            let started = Body { began: self.now(), finished: None, is_protected: attempt.is_protected() };
            entry.update(|call| call.body = Some(started));
            body.await;
            entry.update(|call| call.body = Some(Body { finished: Some(self.now()), ..started }));
            Ok::<_, Error>(entry.index)
        });
        let result = match request.deadline {
            Some(deadline) => timeout(deadline, call).await,
            None => Ok(call.await),
        };
        let ending = match result {
            Ok(Ok(result_of)) => Ending::Returned { result_of },
            Ok(Err(error)) => Ending::Failed(error),
            Err(_) => Ending::MissedDeadline,
        };
        entry.update(|call| call.ending = ending);
    }
}

async fn work(time: Duration) {
    if !time.is_zero() {
        sleep(time).await;
    }
}

/// A call's entry in the history. Dropping it records the end of the call, even if that is cancelled.
struct Entry<'a> {
    process: &'a Process,
    index: usize,
}

impl<'a> Entry<'a> {
    fn begin(process: &'a Process, request: Request) -> Self {
        let Request { name, key, role, protection, .. } = request;
        let identity = Identity::new(name, None, &Key::of(&key).expect("a valid key"));
        let began = process.now();
        let mut history = process.history();
        let index = history.calls.len();
        history.by_key.entry(identity.clone()).or_default().push(index);
        let ending = Ending::Cancelled;
        history.calls.push(Call { identity, role, protection, began, ended: began, body: None, ending });
        Self { process, index }
    }

    fn update(&self, change: impl FnOnce(&mut Call)) {
        change(&mut self.process.history().calls[self.index]);
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        self.update(|call| call.ended = self.process.now());
    }
}
