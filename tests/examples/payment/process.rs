//! Runs one call as a process of its own would, and pauses it at a chosen await point.
//!
//! The points are before each use of the example's pool, and before and after each request to the mock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use futures_util::future::LocalBoxFuture;
use idem::postgres::PostgresStore;
use idem::{Engine, RedisStore, with_engine};
use sqlx::PgPool;
use sqlx::postgres::PgPoolOptions;
use tokio::runtime::Builder;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::clients::Client;
use crate::shop::{LIMIT, Shop};
use crate::store::Store;

#[derive(Debug, Clone)]
pub(crate) enum Call {
    Pay { tenant: i64, order: String, card: &'static str },
    Webhook { reference: String },
    Job,
}

/// The `call` function of a variant, which returns the `Debug` output of an error.
pub(crate) type Code = fn(PgPool, Client, Call) -> LocalBoxFuture<'static, Result<(), String>>;

#[derive(Default)]
pub(crate) struct Breakpoint {
    position: usize,
    passed: AtomicUsize,
    reached: Notify,
    resumed: Notify,
    killed: Notify,
}

impl Breakpoint {
    pub(crate) async fn pass(&self) {
        if self.passed.fetch_add(1, SeqCst) == self.position {
            self.reached.notify_one();
            self.resumed.notified().await;
        }
    }
}

/// A call that waits at its breakpoint.
pub(crate) struct Paused {
    breakpoint: Arc<Breakpoint>,
    thread: JoinHandle<()>,
}

impl Paused {
    pub(crate) async fn resume(mut self) {
        self.breakpoint.resumed.notify_one();
        (&mut self.thread).await.unwrap();
    }

    /// Ends the call's runtime, so that idem gets no chance to write anything.
    pub(crate) async fn kill(mut self) {
        self.breakpoint.killed.notify_one();
        (&mut self.thread).await.unwrap();
    }
}

impl Drop for Paused {
    /// A failing test would otherwise wait for the thread.
    fn drop(&mut self) {
        self.breakpoint.killed.notify_one();
    }
}

impl Shop {
    pub(crate) async fn call(&self, code: Code, call: Call) -> Result<(), String> {
        self.on_engine(code(self.db.clone(), self.client(), call)).await
    }

    /// Runs `call` up to its await point number `position`. Returns `None` if it ends before that.
    pub(crate) async fn pause(&self, code: Code, call: Call, position: usize) -> Option<Paused> {
        let breakpoint = Arc::new(Breakpoint { position, ..Breakpoint::default() });
        let client = Client { breakpoint: Some(Arc::clone(&breakpoint)), ..self.client() };
        let (url, shared) = (self.server.url(), Arc::clone(&breakpoint));
        let redis = if let Store::Redis(server) = &self.store { Some(server.url()) } else { None };
        let process = async move || {
            let builder = match redis {
                Some(url) => Engine::builder(RedisStore::from_url(&url).unwrap()),
                None => Engine::builder(PostgresStore::new(&PgPool::connect_lazy(&url).unwrap())),
            };
            let engine = builder.store_timeout(LIMIT / 6).build().unwrap();
            let db = pausing_pool(&url, &shared);
            tokio::select! {
                _ = with_engine(engine.clone(), code(db, client, call)) => assert_eq!(engine.shutdown(LIMIT).await, 0),
                () = shared.killed.notified() => {}
            }
        };
        let thread = spawn_blocking(|| Builder::new_current_thread().enable_all().build().unwrap().block_on(process()));
        let mut paused = Paused { breakpoint, thread };
        let is_paused = tokio::select! {
            () = paused.breakpoint.reached.notified() => true,
            result = &mut paused.thread => result.map(|()| false).unwrap(),
        };
        is_paused.then_some(paused)
    }
}

/// Each use of this pool passes the breakpoint, whether it opens the only connection or reuses it.
fn pausing_pool(url: &str, breakpoint: &Arc<Breakpoint>) -> PgPool {
    let (opened, reused) = (Arc::clone(breakpoint), Arc::clone(breakpoint));
    let options = PgPoolOptions::new().max_connections(1).acquire_timeout(LIMIT).after_connect(move |_, _| {
        let breakpoint = Arc::clone(&opened);
        Box::pin(async move {
            breakpoint.pass().await;
            Ok(())
        })
    });
    let options = options.before_acquire(move |_, _| {
        let breakpoint = Arc::clone(&reused);
        Box::pin(async move {
            breakpoint.pass().await;
            Ok(true)
        })
    });
    options.connect_lazy(url).unwrap()
}
