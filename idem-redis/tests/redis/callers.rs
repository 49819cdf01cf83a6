//! Helpers that make calls and record their outcomes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use idem_core::{Engine, Error, Outcome};
use idem_redis::RedisStore;

/// A generous timeout for conditions that are expected to hold eventually.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(30);

pub(crate) fn engine_at(url: &str) -> Engine {
    Engine::new(RedisStore::from_url(url).expect("a URL"))
}

/// Makes a call with `key`, and returns whether its body ran.
pub(crate) async fn call(engine: &Engine, key: &str) -> Result<bool, Error> {
    let operation = engine.operation("topology").key(key).fingerprint(&());
    let outcome: Outcome<()> = operation.run(async |_| Ok::<_, Error>(().into())).await?;
    Ok(!outcome.is_replayed())
}

/// The Redis key of the record of [`call`].
pub(crate) fn record_of(key: &str) -> String {
    format!("idem:{{topology::{key}}}")
}

/// Retries the call until it succeeds.
pub(crate) async fn until_it_succeeds(engine: &Engine, key: &str) {
    let began = Instant::now();
    while call(engine, key).await.is_err() {
        assert!(began.elapsed() < MAX_WAIT, "the call for {key} never succeeded");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Background tasks that keep making calls, each with a new key.
pub(crate) struct Callers {
    should_stop: Arc<AtomicBool>,
    tasks: Vec<tokio::task::JoinHandle<Vec<FinishedCall>>>,
}

/// The outcome of one call with a new key.
pub(crate) struct FinishedCall {
    pub(crate) key: String,
    pub(crate) ended: Instant,
    pub(crate) result: Result<bool, Error>,
}

impl Callers {
    pub(crate) fn start(engine: &Engine, count: usize) -> Self {
        let should_stop = Arc::<AtomicBool>::default();
        let task = |caller| {
            let engine = engine.clone();
            let should_stop = Arc::clone(&should_stop);
            tokio::spawn(async move {
                let mut all = Vec::new();
                while !should_stop.load(Ordering::Relaxed) {
                    let key = format!("{caller}-{}", all.len());
                    let result = call(&engine, &key).await;
                    all.push(FinishedCall { key, ended: Instant::now(), result });
                    // Limits the call rate, because other tests share the machine.
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                all
            })
        };
        Self { tasks: (0..count).map(task).collect(), should_stop }
    }

    /// Stops the callers, and returns the calls of each.
    pub(crate) async fn stop(self) -> Vec<Vec<FinishedCall>> {
        self.should_stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for task in self.tasks {
            all.push(task.await.expect("no panic"));
        }
        all
    }
}
