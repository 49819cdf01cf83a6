//! A queue in SQLite, its worker process, and the worker's output.

use std::fs::{self, File};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use apalis::prelude::TaskSink as _;
use apalis_sqlite::{Config, SqliteConnectOptions, SqlitePool, SqliteStorage};
use tempfile::TempDir;
use test_support::{RedisServer, Signal};
use tokio::time::{Instant, sleep};

/// A limit that only a stuck worker exceeds.
const LIMIT: Duration = Duration::from_mins(5);

const UNFINISHED: &str = "SELECT count(*) FROM Jobs WHERE status NOT IN ('Done', 'Killed') AND attempts < max_attempts";
const GIVEN_UP: &str = "SELECT count(*) FROM Jobs WHERE status != 'Done' AND attempts >= max_attempts";

#[derive(serde::Serialize, serde::Deserialize)]
struct Receipt {
    order: u64,
}

pub(crate) struct Service {
    handler: &'static str,
    redis_url: String,
    worker: Option<Child>,
    pool: SqlitePool,
    directory: TempDir,
}

impl Service {
    pub(crate) async fn new(handler: &'static str, redis: &RedisServer) -> Self {
        let directory = TempDir::new().unwrap();
        let options = SqliteConnectOptions::new().filename(directory.path().join("jobs.db")).create_if_missing(true);
        let pool = SqlitePool::connect_with(options).await.unwrap();
        SqliteStorage::setup(&pool).await.unwrap();
        Self { handler, redis_url: redis.url(), worker: None, pool, directory }
    }

    pub(crate) fn start_worker(&mut self) {
        let ledger = File::options().create(true).append(true).open(self.directory.path().join("ledger")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_worker"));
        command.arg(self.handler).current_dir(&self.directory).env("REDIS_URL", &self.redis_url);
        self.worker = Some(command.stdin(Stdio::piped()).stdout(ledger).spawn().unwrap());
    }

    pub(crate) async fn enqueue(&self, orders: Range<u64>) {
        let mut storage = SqliteStorage::new(&self.pool).with_config(Config::default());
        for order in orders {
            storage.push(Receipt { order }).await.unwrap();
        }
    }

    /// Enqueues a job, and kills the worker while that job is running.
    pub(crate) async fn crash_during(&mut self, order: u64) {
        let hang = self.directory.path().join("hang");
        fs::write(&hang, "").unwrap();
        self.enqueue(order..order + 1).await;
        until("the job starts", async || self.orders("hung") == [order]).await;
        self.kill_worker();
        fs::remove_file(hang).unwrap();
    }

    pub(crate) async fn wait_for_a_lost_job(&self) {
        until("apalis gives up on a job", async || self.count(GIVEN_UP).await > 0).await;
    }

    /// Stops the worker once apalis has nothing left to run, and returns the orders that were delivered.
    pub(crate) async fn finish(&mut self) -> Vec<u64> {
        until("the queue is empty", async || self.count(UNFINISHED).await == 0).await;
        test_support::stop(self.worker.as_mut().unwrap(), Signal::TERM).unwrap();
        self.orders("delivered")
    }

    async fn count(&self, query: &'static str) -> i64 {
        sqlx::query_scalar(query).fetch_one(&self.pool).await.unwrap()
    }

    /// Returns the orders for which a worker has printed `event`, sorted.
    fn orders(&self, event: &str) -> Vec<u64> {
        let ledger = fs::read_to_string(self.directory.path().join("ledger")).unwrap();
        let mut orders: Vec<u64> =
            ledger.lines().filter_map(|line| line.strip_prefix(event)?.trim().parse().ok()).collect();
        orders.sort_unstable();
        orders
    }

    fn kill_worker(&mut self) {
        if let Some(mut worker) = self.worker.take() {
            let _ = worker.kill();
            let _ = worker.wait();
        }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.kill_worker();
    }
}

async fn until(event: &str, has_happened: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + LIMIT;
    while !has_happened().await {
        assert!(Instant::now() < deadline, "timed out waiting until {event}");
        sleep(Duration::from_millis(50)).await;
    }
}
