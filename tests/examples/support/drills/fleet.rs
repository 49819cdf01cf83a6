//! The replicas of a service, which share a store.
//!
//! Each replica has a runtime with a paused clock, so a crash also ends its detached calls. The runtimes take turns on
//! one thread, and each turn advances one of them by `STEP`.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::store::protocol::{List, Page, Step, Stored};
use idem::store::{RecordStore, StoreError};
use idem::{Engine, Identity, MemoryStore};
use idem_core::macros::RuntimeEngine;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

const STEP: Duration = Duration::from_millis(500);
/// How long the orchestrator waits between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

thread_local! {
    /// The start of the drill. A new runtime's clock starts at the real time, so this must be later.
    static EPOCH: Instant = Instant::now() + Duration::from_hours(24);
    /// The replicas that receive requests.
    static SERVING: RefCell<Vec<Handle>> = RefCell::default();
    static REQUESTS: RefCell<Vec<AbortHandle>> = RefCell::default();
    /// The tokens of the replica whose turn it is.
    static CURRENT: RefCell<Option<Tokens>> = RefCell::default();
    pub static IS_STORE_DOWN: Cell<bool> = const { Cell::new(false) };
}

pub type Main = fn() -> BoxFuture<'static, ()>;

#[derive(Clone, Default)]
struct Tokens {
    sigterm: CancellationToken,
    stop: CancellationToken,
    tasks: TaskTracker,
}

struct Replica {
    runtime: Runtime,
    main: JoinHandle<()>,
    tokens: Tokens,
    _engine: RuntimeEngine,
}

pub(crate) struct Fleet {
    main: Main,
    store: Store,
    /// The oldest replica comes first.
    replicas: Vec<Replica>,
    pub(crate) callers: Runtime,
    now: Instant,
}

impl Fleet {
    pub(crate) fn new(main: Main) -> Self {
        let now = EPOCH.with(Clone::clone);
        let callers = runtime_at(now);
        callers.block_on(async { idem_core::seeded::seed_thread(1, Duration::from_hours(500_000)) });
        Self { main, store: Store::default(), replicas: Vec::new(), callers, now }
    }

    pub(crate) fn start_replica(&mut self) {
        let runtime = runtime_at(self.now);
        let engine = RuntimeEngine::new(runtime.handle(), Engine::new(self.store.clone()));
        SERVING.with_borrow_mut(|serving| serving.push(runtime.handle().clone()));
        let main = runtime.spawn((self.main)());
        self.replicas.push(Replica { runtime, main, tokens: Tokens::default(), _engine: engine });
    }

    pub(crate) fn kill(&mut self, index: usize) {
        SERVING.with_borrow_mut(|serving| serving.remove(index));
        self.replicas.remove(index);
    }

    /// Sends SIGTERM, and waits until the replica's `main` has returned or the grace period has passed.
    pub(crate) fn stop_oldest(&mut self) {
        SERVING.with_borrow_mut(|serving| serving.remove(0));
        self.replicas[0].tokens.sigterm.cancel();
        self.run_until(GRACE_PERIOD, |fleet| fleet.replicas[0].main.is_finished());
        self.replicas.remove(0);
    }

    pub(crate) fn run_for(&mut self, time: Duration) {
        self.run_until(time, |_| false);
    }

    pub(crate) fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) {
        let end = self.now + limit;
        while self.now < end && !is_done(self) {
            self.now += STEP;
            advance(&self.callers, self.now);
            for replica in &self.replicas {
                CURRENT.set(Some(replica.tokens.clone()));
                advance(&replica.runtime, self.now);
            }
            CURRENT.set(None);
        }
    }
}

fn runtime_at(now: Instant) -> Runtime {
    let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().expect("a runtime");
    advance(&runtime, now);
    runtime
}

fn advance(runtime: &Runtime, until: Instant) {
    runtime.block_on(async { sleep_until(until).await });
}

/// Returns the time since the start of the drill.
pub fn elapsed() -> Duration {
    EPOCH.with(Instant::elapsed)
}

/// Returns `false` in the destructors that run because a replica has ended.
pub(crate) fn is_alive() -> bool {
    CURRENT.with_borrow(Option::is_some)
}

fn tokens() -> Tokens {
    CURRENT.with_borrow(Clone::clone).expect("a replica is running")
}

pub fn sigterm() -> impl Future<Output = ()> {
    tokens().sigterm.cancelled_owned()
}

/// Stands in for the scheduled job's static token.
pub fn stop_token() -> CancellationToken {
    tokens().stop
}

/// Returns the tracker that the replica waits for at shutdown.
pub fn tracker() -> TaskTracker {
    tokens().tasks
}

/// Runs `handler` on one of the replicas, and drops it if its caller hangs up. Returns `false` unless it has succeeded.
pub(crate) async fn request(replica: usize, limit: Duration, handler: BoxFuture<'static, bool>) -> bool {
    let runtime = SERVING.with_borrow(|serving| serving.iter().cycle().nth(replica).cloned());
    let Some(runtime) = runtime else { return false };
    let mut task = runtime.spawn(handler);
    REQUESTS.with_borrow_mut(|requests| requests.push(task.abort_handle()));
    let response = timeout(limit, &mut task).await;
    task.abort();
    matches!(response, Ok(Ok(true)))
}

pub(crate) fn hang_up() {
    REQUESTS.take().iter().for_each(AbortHandle::abort);
}

#[derive(Debug, Clone, Default)]
struct Store(Arc<MemoryStore>);

impl RecordStore for Store {
    async fn update<R: Send>(
        &self,
        identity: &Identity,
        decide: impl Fn(Option<Stored<'_>>) -> Step<R> + Send + Sync,
    ) -> Result<R, StoreError> {
        if IS_STORE_DOWN.get() {
            return Err(StoreError::Unavailable("connection refused".into()));
        }
        self.0.update(identity, decide).await
    }

    async fn page(&self, request: &List) -> Result<Page, StoreError> {
        self.0.page(request).await
    }
}
