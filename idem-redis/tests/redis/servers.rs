//! Sets up and reconfigures private servers.

use std::time::Duration;

use idem_core::{Engine, Store};
use idem_redis::RedisStore;
use tempfile::NamedTempFile;
use test_support::{RedisServer, expect_within};

use crate::callers::{MAX_WAIT, record_of};

/// The URL of the primary that [`Monitors`] report.
pub(crate) const PRIMARY: &str = "redis://main";
/// A store timeout that does not expire on a busy machine.
pub(crate) const PATIENT_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn server() -> RedisServer {
    RedisServer::builder().option("repl-diskless-sync-delay", "0").start().expect("a private redis-server")
}

/// Runs a command that must succeed.
#[track_caller]
pub(crate) fn run(server: &RedisServer, command: &str) {
    server.accepts(&command.split(' ').collect::<Vec<_>>()).expect(command);
}

/// Returns the reply to a command as text, or else in its `Debug` form.
pub(crate) fn reply(server: &RedisServer, command: &str) -> String {
    let reply = server.command(&command.split(' ').collect::<Vec<_>>()).expect(command);
    reply.text().unwrap_or_else(|| format!("{reply:?}"))
}

pub(crate) fn has_record(server: &RedisServer, key: &str) -> bool {
    server.command(&["EXISTS", &record_of(key)]).expect("EXISTS").int() == Some(1)
}

pub(crate) fn is_redis_6(server: &RedisServer) -> bool {
    server.info("server").contains("redis_version:6.")
}

/// An engine whose timeouts don't expire on a busy machine.
pub(crate) fn patient(store: RedisStore) -> Engine {
    Engine::builder(store).store_timeout(PATIENT_TIMEOUT).build().expect("a valid timeout")
}

/// Like [`patient`], for a store that is used without an engine. By default, it would have only 400 ms to connect.
pub(crate) fn patient_store(url: &str) -> RedisStore {
    let mut store = RedisStore::from_url(url).expect("a URL");
    store.set_timeout(PATIENT_TIMEOUT);
    store
}

/// An engine whose timeouts outlast the test, so that a call hangs if it waits for an unresponsive server.
pub(crate) fn without_timeouts(store: RedisStore) -> Engine {
    Engine::builder(store).store_timeout(Duration::from_hours(1)).build().expect("a valid timeout")
}

/// Returns how many lines that contain `text` are logged during `work`.
pub(crate) async fn count_logged(text: &str, work: impl Future<Output = ()>) -> usize {
    let file = NamedTempFile::new().unwrap();
    // With a single subscriber, tracing lets a thread that has none disable a call site for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _log = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish());
    work.await;
    std::fs::read_to_string(file).unwrap().matches(text).count()
}

/// Promotes a cluster replica without an election.
pub(crate) fn promote(replica: &RedisServer) {
    run(replica, "CLUSTER FAILOVER TAKEOVER");
    expect_within(MAX_WAIT, || reply(replica, "CLUSTER INFO").contains("cluster_state:ok"));
}

/// Three sentinels with an unreachable quorum, so that only the test changes the primary.
pub(crate) struct Monitors(pub(crate) [RedisServer; 3]);

impl Monitors {
    /// Starts them with the epoch of several earlier failovers.
    pub(crate) fn of(primary: &RedisServer) -> Self {
        Self([(); 3].map(|()| sentinel(primary, 5)))
    }

    pub(crate) fn urls(&self) -> [String; 3] {
        self.0.each_ref().map(RedisServer::url)
    }

    pub(crate) fn store(&self) -> RedisStore {
        RedisStore::from_sentinels(self.urls(), PRIMARY).expect("URLs")
    }

    pub(crate) fn run(&self, command: &str) {
        for sentinel in &self.0 {
            run(sentinel, command);
        }
    }

    /// Monitors another primary, which resets the epoch.
    pub(crate) fn switch_to(&self, primary: &RedisServer) {
        self.run("SENTINEL REMOVE main");
        self.run(&format!("SENTINEL MONITOR main 127.0.0.1 {} 9", primary.port()));
    }
}

pub(crate) fn sentinel(primary: &RedisServer, epoch: u64) -> RedisServer {
    let config = format!("sentinel monitor main 127.0.0.1 {} 9\nsentinel config-epoch main {epoch}\n", primary.port());
    RedisServer::builder().config_file(config).args(["--sentinel"]).start().expect("a private sentinel")
}
