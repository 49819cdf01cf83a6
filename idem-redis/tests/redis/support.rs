//! Shared helpers that start servers, build engines and read raw records.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use deadpool_redis::{Config, Pool, PoolConfig, Runtime};
use idem::store::Store;
use idem::{Engine, EngineBuilder, Error, ErrorKind, Policy, RedisStore};
use test_support::{RedisServer, Reply};

/// For tests that wait for a renewal or an expiry. A claim must get its reply within two thirds of it.
pub(crate) const LEASE: Duration = Duration::from_secs(1);
/// The store timeout of tests that are not about timeouts.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) fn server() -> RedisServer {
    RedisServer::start().expect("a private redis-server")
}

/// Creates a pool of `size` connections, as an application would.
pub(crate) fn pool(server: &RedisServer, size: usize) -> Pool {
    let mut config = Config::from_url(server.url());
    config.pool = Some(PoolConfig::new(size));
    config.create_pool(Some(Runtime::Tokio1)).expect("a pool")
}

/// Starts building an engine whose requests don't time out on a busy machine.
pub(crate) fn patient(store: impl Store) -> EngineBuilder {
    Engine::builder(store).store_timeout(STORE_TIMEOUT)
}

/// An engine with a pool of its own, and leases that don't expire during a test.
pub(crate) fn engine(server: &RedisServer) -> Engine {
    engine_with(server, Policy::new().lease(Duration::from_secs(30)).retention(Duration::from_mins(1)))
}

pub(crate) fn engine_with(server: &RedisServer, policy: Policy) -> Engine {
    patient(RedisStore::new(pool(server, 8))).policy(policy).build().expect("a valid policy")
}

/// Returns a command that runs only `test` in a child process, with the environment `variable` set to `task`.
pub(crate) fn child(test: &str, variable: &str, task: &str) -> Command {
    let mut child = Command::new(std::env::current_exe().expect("the test binary's path"));
    child.args(["--exact", test, "--nocapture"]).env(variable, task).stdout(Stdio::piped());
    child
}

/// Counts how often a body ran, independently of what idem reports.
#[derive(Debug, Default)]
pub(crate) struct Runs(AtomicU32);

impl Runs {
    pub(crate) fn add(&self) -> u32 {
        self.0.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(crate) fn count(&self) -> u32 {
        self.0.load(Ordering::SeqCst)
    }
}

pub(crate) fn kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    result.expect_err("an error").kind()
}

/// The stored value of `key`, or `None`.
pub(crate) fn value(server: &RedisServer, key: &str) -> Option<Vec<u8>> {
    match server.command(&["GET", key]).expect("GET") {
        Reply::Bulk(value) => value,
        other => panic!("not a string: {other:?}"),
    }
}

/// Returns the remaining TTL of `key` in milliseconds.
pub(crate) fn pttl(server: &RedisServer, key: &str) -> i64 {
    server.command(&["PTTL", key]).expect("PTTL").int().expect("an integer")
}

pub(crate) fn keys(server: &RedisServer) -> i64 {
    server.command(&["DBSIZE"]).expect("DBSIZE").int().expect("an integer")
}
