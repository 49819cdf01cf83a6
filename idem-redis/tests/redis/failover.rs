//! Failovers in which connections stay open, and the old primary becomes a read-only replica.

use std::cell::Cell;
use std::time::{Duration, Instant};

use idem::ErrorKind;
use test_support::{Proxy, RedisServer, expect_within};

use crate::fault_support::{
    LONG_LEASE, MAX_WAIT, SHORT_LEASE, call, call_around, engine_at, fails_after, result_of, store_error,
    until_it_runs, warm,
};
use crate::support::{Runs, kind, server};

/// A primary and its replica, behind one address.
struct Pair {
    primary: RedisServer,
    replica: RedisServer,
    proxy: Proxy,
}

impl Pair {
    fn start() -> Self {
        let primary =
            RedisServer::builder().option("repl-diskless-sync-delay", "0").start().expect("a private redis-server");
        let replica = server();
        replicate(&replica, &primary);
        expect_within(MAX_WAIT, || replica.is_in_sync());
        let proxy = Proxy::start(primary.port()).expect("a proxy");
        Self { primary, replica, proxy }
    }

    /// Waits for the replica to catch up, swaps the roles, and routes new connections to the new primary.
    fn fail_over(&self) {
        let mut client = self.primary.client().expect("a connection");
        client.call(&["SET", "marker", "x"]).expect("SET");
        assert_eq!(client.call(&["WAIT", "1", "10000"]).expect("WAIT").int(), Some(1));
        self.replica.command(&["REPLICAOF", "NO", "ONE"]).expect("REPLICAOF");
        replicate(&self.primary, &self.replica);
        self.proxy.retarget(self.replica.port());
    }
}

fn replicate(replica: &RedisServer, primary: &RedisServer) {
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).expect("REPLICAOF");
}

#[tokio::test]
async fn the_store_reconnects_after_the_first_readonly_error_from_a_demoted_server() {
    let pair = Pair::start();
    let engine = engine_at(&pair.proxy.url(), LONG_LEASE);
    warm(&engine).await;
    let runs = Runs::default();
    call(&engine, "before", &runs).await.expect("executed");
    pair.fail_over();

    let mut failures = 0;
    for number in 0..20 {
        match call(&engine, &format!("after {number}"), &runs).await {
            Ok(_) => {}
            failed => {
                let (kind, message) = store_error(failed);
                assert_eq!(kind, "unavailable");
                assert!(message.contains("the server refused: READONLY"), "{message}");
                assert_eq!(number, failures, "a call failed after a success");
                failures += 1;
            }
        }
    }
    assert!(failures <= 1, "the next call finds the new primary: {failures}");
    assert_eq!(call(&engine, "before", &runs).await.expect("replayed"), result_of("before"));
    assert_eq!(runs.count(), 21 - failures);
}

/// A running call sends its renewals and its completion to the new primary.
#[tokio::test]
async fn an_owner_keeps_its_lease_and_stores_its_result_across_a_failover() {
    let pair = Pair::start();
    let owner = engine_at(&pair.proxy.url(), SHORT_LEASE);
    let other = engine_at(&pair.replica.url(), SHORT_LEASE);
    warm(&owner).await;
    let runs = Runs::default();
    let conflicts = Cell::new(0);
    let ended = call_around(&owner, "k", &runs, async || {
        pair.fail_over();
        let began = Instant::now();
        while began.elapsed() < SHORT_LEASE * 3 {
            assert_eq!(kind(call(&other, "k", &runs).await), ErrorKind::InFlight);
            conflicts.set(conflicts.get() + 1);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    let outcome = ended.await.expect("executed");
    assert!(outcome.is_recorded() && !outcome.is_replayed());
    assert!(conflicts.get() > 5);
    let again = call_around(&other, "k", &runs, async || {}).await.expect("replayed");
    assert!(again.is_replayed());
    assert_eq!(runs.count(), 1);
}

/// A result must not be reported as recorded unless it was stored.
#[tokio::test]
async fn a_completion_that_a_demoted_server_refuses_reaches_the_new_one() {
    let pair = Pair::start();
    let engine = engine_at(&pair.proxy.url(), LONG_LEASE);
    warm(&engine).await;
    let runs = Runs::default();
    let outcome = call_around(&engine, "k", &runs, async || pair.fail_over()).await.expect("executed");
    assert!(outcome.is_recorded());
    let direct = engine_at(&pair.replica.url(), LONG_LEASE);
    let again = call_around(&direct, "k", &runs, async || {}).await.expect("replayed");
    assert!(again.is_replayed());
    assert_eq!(runs.count(), 1);
}

#[tokio::test]
async fn a_release_that_a_demoted_server_refuses_reaches_the_new_one() {
    let pair = Pair::start();
    let engine = engine_at(&pair.proxy.url(), LONG_LEASE);
    let direct = engine_at(&pair.replica.url(), LONG_LEASE);
    warm(&engine).await;
    fails_after(&engine, "k", async || pair.fail_over()).await;
    // The key is free long before the lease would expire.
    assert_eq!(until_it_runs(&direct, "k").await, (2, false));
}
