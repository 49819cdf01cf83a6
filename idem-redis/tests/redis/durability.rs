//! Durability levels and preflight. `WAIT` differs between server versions, so the server matrix runs these too.

mod failover;
mod fallback;
mod fsynced;
mod preflight;
mod replica_wait;
mod replicated;
mod rewrites;

use std::time::Duration;

use idem_core::{Call, Durability, Engine, Error, ErrorKind, OnOutage, Outcome, Policy, Store};
use idem_redis::RedisStore;
use test_support::{RedisServer, expect_within};

use crate::callers::MAX_WAIT;

/// The timeout of a wait that is expected to time out.
const SHORT: Duration = Duration::from_millis(200);
/// The timeout of a wait that is expected to succeed.
const LONG: Duration = Duration::from_secs(20);
const POLICY: Policy = Policy::new().lease(Duration::from_mins(2));

const fn replicated(replicas: u8, timeout: Duration) -> Policy {
    POLICY.durability(Durability::Replicated { replicas, timeout })
}

const fn fsynced(timeout: Duration) -> Policy {
    POLICY.durability(Durability::Fsynced { timeout })
}

fn engine_on(store: impl Store) -> Engine {
    Engine::builder(store).store_timeout(Duration::from_secs(10)).build().expect("a valid engine")
}

fn engine_at(url: &str) -> Engine {
    engine_on(RedisStore::from_url(url).expect("a URL"))
}

fn job(engine: &Engine, policy: Policy, key: &str) -> Call {
    engine.operation("topology").policy(policy).key(key)
}

async fn run(engine: &Engine, policy: Policy, key: &str) -> Result<Outcome<()>, Error> {
    job(engine, policy, key).run(async |_| Ok(().into())).await
}

/// Asserts that the call fails with `kind` before its body, even with `RunUnprotected`, and leaves its key free.
async fn assert_never_runs(engine: &Engine, policy: Policy, key: &str, kind: ErrorKind) {
    let call = job(engine, policy.on_outage(OnOutage::RunUnprotected), key);
    let error = call.run(async |_| -> Result<(), Error> { unreachable!("{key} ran") }).await.expect_err(key);
    assert_eq!(error.kind(), kind, "{error:?}");
    assert!(!run(engine, POLICY, key).await.expect("the key is free").is_replayed());
}

fn primary() -> RedisServer {
    RedisServer::builder().without_aof().option("repl-diskless-sync-delay", "0").start().expect("a server")
}

fn replica_of(port: u16) -> RedisServer {
    let replica = RedisServer::builder().without_aof().start().expect("a server");
    replica.accepts(&["REPLICAOF", "127.0.0.1", &port.to_string()]).expect("REPLICAOF");
    expect_within(MAX_WAIT, || replica.is_in_sync());
    replica
}

fn pair() -> (RedisServer, RedisServer) {
    let primary = primary();
    let replica = replica_of(primary.port());
    (primary, replica)
}

fn with_aof(appendfsync: &str) -> RedisServer {
    RedisServer::builder().option("appendonly", "yes").option("appendfsync", appendfsync).start().expect("a server")
}

fn has_waitaof(server: &RedisServer) -> bool {
    server.accepts(&["WAITAOF", "0", "0", "1"]).is_ok()
}

/// Returns the number that follows `label` in `INFO`, or 0 if the label is missing.
fn stat(server: &RedisServer, label: &str) -> u64 {
    let info = server.info("all");
    info.split_once(label)
        .map_or(0, |(_, rest)| rest.split([',', '\r']).next().and_then(|n| n.parse().ok()).expect(label))
}

async fn until(mut condition: impl FnMut() -> bool) {
    let polling = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(2 * MAX_WAIT, polling).await.expect("the condition holds eventually");
}
