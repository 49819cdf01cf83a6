//! A denied request retires its connection, but a permanent denial causes no reconnect storm.

use std::time::{Duration, Instant};

use idem_core::protocol::{Confirm, Written};
use idem_core::record::Fence;
use idem_core::store::StoreError;
use idem_core::{Durability, Store, conformance};
use idem_redis::RedisStore;
use test_support::{Cluster, Proxy, RedisServer};

use crate::callers::{MAX_WAIT, call};
use crate::servers::{PRIMARY, patient, patient_store, run, sentinel, server};

/// The minimum age of a connection that a denial retires.
const MIN_AGE: Duration = Duration::from_secs(1);

/// Adds a user with all permissions except `rules`. Returns a proxy that counts its connections, and a URL through it.
fn app(server: &RedisServer, rules: &str) -> (Proxy, String) {
    run(server, &format!("ACL SETUSER app on >password allkeys +@all {rules}"));
    let proxy = Proxy::start(server.port()).unwrap();
    let url = proxy.url().replace("//", "//app:password@");
    (proxy, url)
}

/// Repeats a denied request until its connection is replaced, which must not happen early.
async fn assert_reconnects(proxy: &Proxy, is_denied: impl AsyncFn() -> bool) {
    let started = Instant::now();
    assert!(is_denied().await);
    let before = proxy.connections().accepted;
    while proxy.connections().accepted == before {
        assert!(started.elapsed() < MAX_WAIT, "the connection was never replaced");
        assert!(is_denied().await);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert!(started.elapsed() >= MIN_AGE, "a new connection was replaced");
}

async fn confirm(store: &RedisStore) -> Result<(), StoreError> {
    let identity = conformance::Intent::new().identity;
    store.confirm(&Confirm::new(identity, Fence::new(1), Written::Released, Durability::Acknowledged)).await.map(drop)
}

#[tokio::test]
async fn a_denied_call_reconnects() {
    let server = server();
    let (proxy, url) = app(&server, "-set");
    let engine = patient(RedisStore::from_url(&url).unwrap());
    assert_reconnects(&proxy, async || call(&engine, "k").await.is_err()).await;
}

#[tokio::test]
async fn a_denied_confirmation_reconnects() {
    let server = server();
    let (proxy, url) = app(&server, "-evalsha");
    let store = patient_store(&url);
    assert_reconnects(&proxy, async || matches!(confirm(&store).await, Err(StoreError::Denied(_)))).await;
}

#[tokio::test]
async fn a_denied_wait_reconnects() {
    let server = server();
    let (proxy, url) = app(&server, "-wait");
    let store = RedisStore::from_url(&url).unwrap();
    let level = Durability::Replicated { replicas: 1, timeout: Duration::from_millis(1) };
    assert_reconnects(&proxy, async || store.preflight(level).await.is_err()).await;
}

#[tokio::test]
async fn a_denied_listing_reconnects() {
    let server = server();
    let (proxy, url) = app(&server, "-scan");
    let engine = patient(RedisStore::from_url(&url).unwrap());
    assert_reconnects(&proxy, async || engine.unresolved("pay", Duration::ZERO).await.is_err()).await;
}

#[tokio::test]
async fn a_denied_sentinel_query_reconnects() {
    let primary = server();
    let sentinel = sentinel(&primary, 1);
    let (proxy, url) = app(&sentinel, "-sentinel");
    let engine = patient(RedisStore::from_sentinels([url], PRIMARY).unwrap());
    assert_reconnects(&proxy, async || call(&engine, "k").await.is_err()).await;
}

#[tokio::test]
async fn a_denied_slot_map_query_reconnects() {
    let cluster = Cluster::start(1, 0).unwrap();
    let (proxy, url) = app(&cluster.masters[0], "-cluster");
    let store = RedisStore::from_url(&url).unwrap();
    assert_reconnects(&proxy, async || store.ready().await.is_err()).await;
}

#[tokio::test]
async fn denied_optional_commands_keep_the_connection() {
    let cluster = Cluster::start(1, 0).unwrap();
    let node = &cluster.masters[0];
    run(node, "ACL SETUSER app on >password allkeys +@all -info -config -asking -cluster +cluster|slots");
    let engine = patient(RedisStore::from_url(&node.url().replace("//", "//app:password@")).unwrap());
    engine.ready().await.unwrap();
    // Open connections stay logged in, but any replacement would be rejected.
    run(node, "ACL SETUSER app <password");
    tokio::time::sleep(MIN_AGE).await;
    engine.preflight().await.unwrap();
    engine.unresolved("pay", Duration::ZERO).await.unwrap();
    assert!(call(&engine, "k").await.unwrap());
}

#[tokio::test]
async fn confirmations_back_off_after_a_rejected_login() {
    let server = server();
    let (proxy, url) = app(&server, "+wait");
    let store = RedisStore::from_url(&url).unwrap();
    store.ready().await.unwrap();
    run(&server, "ACL SETUSER app <password");
    let started = Instant::now();
    let before = proxy.connections().accepted;
    for _ in 0..200 {
        assert!(matches!(confirm(&store).await, Err(StoreError::Denied(_))));
    }
    // The shortest backoff is 25 ms.
    let attempts = proxy.connections().accepted - before;
    let allowed = 1 + started.elapsed().as_millis() / 25;
    assert!(u128::from(attempts) <= allowed, "{attempts} connections, but the backoff allows {allowed}");
    run(&server, "ACL SETUSER app >password");
    while confirm(&store).await.is_err() {
        assert!(started.elapsed() < MAX_WAIT, "confirmations never recovered");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}
