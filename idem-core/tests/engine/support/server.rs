//! A simulated server with a limited capacity, and the calls that load it.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use idem_core::protocol::{List, Page, Step, Stored};
use idem_core::store::{Busy, RecordStore, Store, StoreError};
use idem_core::{Engine, Error, Fallback, Identity, MemoryStore, OnOutage, Outcome, Policy};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const FAILS_OPEN: Policy = Policy::new().on_outage(OnOutage::RunUnprotected);

/// A store that serves a limited number of requests at a time. Like a real server, it also serves those that were
/// cancelled.
#[derive(Debug, Clone)]
pub(crate) struct Server(pub(crate) Arc<Inner>);

pub(crate) type Refusal = fn(&Identity) -> Option<StoreError>;

#[derive(Debug)]
pub(crate) struct Inner {
    memory: MemoryStore,
    workers: Arc<Semaphore>,
    seen: Mutex<HashSet<Identity>>,
    pub(crate) millis: AtomicU64,
    /// The additional time for each request for a key after its first. On a slow link, a result takes longer than a
    /// claim.
    pub(crate) result_millis: AtomicU64,
    /// The additional time for each request of the operation that [`call`] uses.
    pub(crate) job_millis: AtomicU64,
    /// Whether every tenth request takes only a third of the time.
    pub(crate) has_jitter: AtomicBool,
    /// Whether a request gives up after waiting a third of a second for a worker, as on Postgres.
    pub(crate) sheds: AtomicBool,
    pub(crate) is_down: AtomicBool,
    pub(crate) is_silent: AtomicBool,
    /// Whether the requests about every tenth key get no reply, as on a connection that is slow to open.
    pub(crate) ignores_some_keys: AtomicBool,
    /// Returns the error with which the server replies to a request about a key, if any.
    pub(crate) refusal: Mutex<Refusal>,
    pub(crate) requests: AtomicUsize,
}

impl Server {
    pub(crate) fn new(workers: usize, millis: u64) -> Self {
        Self(Arc::new(Inner {
            memory: MemoryStore::new(),
            workers: Semaphore::new(workers).into(),
            millis: millis.into(),
            result_millis: 0.into(),
            job_millis: 0.into(),
            seen: Mutex::default(),
            has_jitter: false.into(),
            sheds: false.into(),
            is_down: false.into(),
            is_silent: false.into(),
            ignores_some_keys: false.into(),
            refusal: Mutex::new(|_| None),
            requests: 0.into(),
        }))
    }

    pub(crate) fn refuse(&self, refusal: Refusal) {
        *self.0.refusal.lock().expect("no request panics") = refusal;
    }

    pub(crate) fn engine(&self, policy: Policy) -> Engine {
        engine(self, policy, false)
    }

    pub(crate) async fn records(&self) -> usize {
        let engine = self.engine(Policy::new());
        let mut listing = engine.list(None);
        let mut records = 0;
        while let Some(page) = listing.next_page().await.expect("a page") {
            records += page.len();
        }
        records
    }
}

impl RecordStore for Server {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        let is_fast = self.0.requests.fetch_add(1, SeqCst).is_multiple_of(10) && self.0.has_jitter.load(SeqCst);
        if self.0.is_down.load(SeqCst) {
            return Err(StoreError::Unavailable("refused".into()));
        }
        if self.0.is_silent.load(SeqCst) || (self.0.ignores_some_keys.load(SeqCst) && identity.text().ends_with('7')) {
            std::future::pending::<()>().await;
        }
        let is_later = !self.0.seen.lock().expect("no request panics").insert(identity.clone());
        let millis = self.0.millis.load(SeqCst) + u64::from(is_later) * self.0.result_millis.load(SeqCst);
        let millis = millis + u64::from(identity.name() == "job") * self.0.job_millis.load(SeqCst);
        let workers = Arc::clone(&self.0.workers);
        let latency = Duration::from_millis(millis) / if is_fast { 3 } else { 1 };
        let patience = if self.0.sheds.load(SeqCst) { SECOND / 3 } else { 3600 * SECOND };
        let served = tokio::spawn(async move {
            let _worker = timeout(patience, workers.acquire()).await.ok()?;
            sleep(latency).await;
            Some(())
        });
        served.await.expect("the worker").ok_or(StoreError::Unavailable(Busy("no worker").into()))?;
        let refusal = *self.0.refusal.lock().expect("no request panics");
        match refusal(identity) {
            Some(error) => Err(error),
            None => self.0.memory.update(identity, decide).await,
        }
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.0.memory.page(request).await
    }
}

/// Returns an engine on `store`, or one that is moving away from it.
pub(crate) fn engine(store: &(impl Store + Clone), policy: Policy, is_moving: bool) -> Engine {
    let builder = if is_moving {
        Engine::builder(MemoryStore::new()).fallback(Fallback::new().store(store.clone()))
    } else {
        Engine::builder(store.clone())
    };
    builder.policy(policy).build().expect("an engine")
}

/// Returns the attempt number, which is 0 for an unprotected call.
pub(crate) async fn call(engine: Engine, key: usize, busy: Duration) -> Result<Outcome<u32>, Error> {
    let call = engine.operation("job").key(&key).run(async |attempt| {
        sleep(busy).await;
        Ok(attempt.number().into())
    });
    call.await
}

pub(crate) fn burst(
    engine: &Engine,
    keys: std::ops::Range<usize>,
    busy: Duration,
) -> Vec<JoinHandle<Result<Outcome<u32>, Error>>> {
    keys.map(|key| tokio::spawn(call(engine.clone(), key, busy))).collect()
}

pub(crate) async fn results<T>(calls: Vec<JoinHandle<T>>) -> Vec<T> {
    join_all(calls).await.into_iter().map(Result::unwrap).collect()
}

pub(crate) fn ran_once(result: &Result<Outcome<u32>, Error>) -> bool {
    result.as_ref().is_ok_and(|outcome| **outcome == 1 && outcome.is_recorded())
}
