//! An unreachable, failing or unresponsive server fails the call promptly, without a conflict or a run of its body.

use std::net::TcpListener;
use std::time::Duration;

use idem::metrics::{CALLS, CONFLICTS, CONNECTIONS, STORE_ERRORS};
use idem::{Engine, Error};
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Direction, Proxy, RedisServer, Reply, expect_within};

use crate::fault_support::{
    Counts, LONG_LEASE, MAX_WAIT, assign_all_slots, builder_at, call, cluster_without_slots, configure, demote,
    engine_at, eventually, impatient_at, result_of, set_full, store_error, warm, works_again,
};
use crate::support::{Runs, server};

const PASSWORD: &str = "hunter2-password";
const KEY: &str = "order-4711";
const ARGUMENT: &str = "4242-cents";

/// Makes a call that must fail with a store error, and returns the error's kind and full text.
async fn failed_call(engine: &Engine) -> (&'static str, String) {
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let runs = Runs::default();
    let call = engine.operation("shop.pay").key(KEY).fingerprint(ARGUMENT);
    let ended = call.run(async |_| Ok::<_, Error>(runs.add())).await;
    let (kind, message) = store_error(ended);

    assert_eq!(runs.count(), 0);
    for secret in [KEY, ARGUMENT, PASSWORD] {
        assert!(!message.contains(secret), "{message}");
    }
    let counted = counts.take();
    assert_eq!(counted.sum(CONFLICTS, &[]), 0);
    assert_eq!(counted.sum(STORE_ERRORS, &[("op", "claim"), ("kind", kind)]), 1, "{counted:?}");
    assert_eq!(counted.sum(STORE_ERRORS, &[("op", "claim")]), 1, "{counted:?}");
    assert_eq!(counted.sum(CALLS, &[]), 1, "{counted:?}");
    assert_eq!(counted.sum(CALLS, &[("outcome", "store_error")]), 1, "{counted:?}");
    (kind, message)
}

/// Asserts that fast and scripted claims fail with the given Redis error code, and succeed once the fault is fixed.
async fn assert_unavailable(url: &str, code: &str, fix: impl FnOnce()) {
    let engines = [true, false].map(|fast_claim| builder_at(url, fast_claim).build().expect("a valid policy"));
    for engine in &engines {
        let (kind, message) = failed_call(engine).await;
        assert_eq!(kind, "unavailable", "{message}");
        assert!(message.contains(&format!("the server refused: {code}")), "{message}");
    }
    fix();
    let runs = Runs::default();
    for engine in &engines {
        works_again(engine, "after", &runs).await;
    }
    assert_eq!(runs.count(), 1);
}

fn assert_command(server: &RedisServer, words: &[&str]) {
    let reply = server.command(words).expect("a reply");
    assert!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
}

#[tokio::test]
async fn a_closed_port_is_unavailable() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    drop(listener);
    let (kind, message) = failed_call(&engine_at(&format!("redis://127.0.0.1:{port}"), LONG_LEASE)).await;
    assert_eq!(kind, "unavailable");
    assert!(message.contains("connection refused"), "{message}");
}

#[tokio::test]
async fn a_host_that_cannot_be_found_is_unavailable() {
    // A DNS label has at most 63 bytes, so the resolver rejects this name without sending a query.
    let url = format!("redis://:{PASSWORD}@{}.invalid:6379", "x".repeat(64));
    let (kind, message) = failed_call(&engine_at(&url, LONG_LEASE)).await;
    assert_eq!(kind, "unavailable");
    assert!(message.contains("failed to lookup address"), "{message}");
}

#[tokio::test]
async fn a_wrong_password_or_none_is_unavailable() {
    let server = RedisServer::builder().option("requirepass", PASSWORD).start().expect("a private redis-server");
    let url = |password: &str| format!("redis://:{password}@127.0.0.1:{}", server.port());
    for (url, code) in [(server.url(), "NOAUTH"), (url("wrong"), "WRONGPASS")] {
        for fast_claim in [true, false] {
            let (kind, message) = failed_call(&builder_at(&url, fast_claim).build().unwrap()).await;
            assert_eq!(kind, "unavailable");
            assert!(message.contains(&format!("the server refused: {code}")), "{message}");
        }
    }
    let right = engine_at(&url(PASSWORD), LONG_LEASE);
    assert_eq!(call(&right, "k", &Runs::default()).await.expect("executed"), result_of("k"));
}

#[tokio::test]
async fn a_missing_acl_permission_to_write_is_unavailable() {
    let server = server();
    let password = format!(">{PASSWORD}");
    assert_command(&server, &["ACL", "SETUSER", "reader", "on", &password, "~*", "+@all", "-set"]);
    let url = format!("redis://reader:{PASSWORD}@127.0.0.1:{}", server.port());
    assert_unavailable(&url, "NOPERM", || assert_command(&server, &["ACL", "SETUSER", "reader", "+set"])).await;
}

#[tokio::test]
async fn a_busy_server_is_unavailable() {
    // The older name of `busy-reply-threshold`, which every version accepts.
    let server = RedisServer::builder().option("lua-time-limit", "100").start().expect("a private redis-server");
    let mut client = server.client().expect("a connection");
    client.send(&["EVAL", "while true do end", "0"]).expect("sent");
    let busy = || matches!(server.command(&["GET", "k"]), Ok(Reply::Error(text)) if text.starts_with("BUSY"));
    expect_within(MAX_WAIT, busy);
    assert_unavailable(&server.url(), "BUSY", || {
        assert_command(&server, &["SCRIPT", "KILL"]);
        expect_within(MAX_WAIT, || !busy());
    })
    .await;
}

#[tokio::test]
async fn a_read_only_server_is_unavailable() {
    let server = server();
    let _primary = demote(&server);
    assert_unavailable(&server.url(), "READONLY", || assert_command(&server, &["REPLICAOF", "NO", "ONE"])).await;
}

#[tokio::test]
async fn a_replica_without_its_primary_is_unavailable() {
    let stale = ["--replica-serve-stale-data", "no", "--replica-read-only", "no"];
    let server = RedisServer::builder().args(stale).start().expect("a private redis-server");
    let _primary = demote(&server);
    assert_unavailable(&server.url(), "MASTERDOWN", || assert_command(&server, &["REPLICAOF", "NO", "ONE"])).await;
}

#[tokio::test]
async fn a_cluster_that_is_down_is_unavailable() {
    let server = cluster_without_slots();
    assert_unavailable(&server.url(), "CLUSTERDOWN", || assign_all_slots(&server)).await;
}

#[tokio::test]
async fn a_server_without_memory_is_unavailable() {
    let server = server();
    set_full(&server, true);
    assert_unavailable(&server.url(), "OOM", || set_full(&server, false)).await;
}

/// The claim was never sent, so it cannot have been applied.
#[tokio::test]
async fn a_timeout_while_connecting_is_unavailable() {
    let server = server();
    let proxy = Proxy::start(server.port()).expect("a proxy");
    proxy.black_hole(Direction::ToClient, true);
    let engine = impatient_at(&proxy.url(), LONG_LEASE);
    let (kind, message) = failed_call(&engine).await;
    assert_eq!(kind, "unavailable");
    assert!(message.contains("timed out"), "{message}");
    proxy.black_hole(Direction::ToClient, false);
    works_again(&engine, "after", &Runs::default()).await;
}

/// A recorder that panics when a connection is counted. It simulates rustls, which panics while connecting if the
/// program has no crypto provider.
pub(crate) struct Panics(pub(crate) &'static str);

impl Recorder for Panics {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, _: &Key, _: &Metadata<'_>) -> Counter {
        Counter::noop()
    }

    fn register_gauge(&self, gauge: &Key, _: &Metadata<'_>) -> Gauge {
        assert!(gauge.name() != CONNECTIONS, "{}", self.0);
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[tokio::test]
async fn a_panic_while_connecting_is_unavailable_and_says_what_to_do() {
    let server = server();
    for (panics, reason) in [
        ("Could not automatically determine the process-level CryptoProvider", "install_default()"),
        ("something secret", "it panicked while connecting"),
    ] {
        let engine = engine_at(&server.url(), LONG_LEASE);
        let recorder = Panics(panics);
        let guard = metrics::set_default_local_recorder(&recorder);
        let (kind, message) = store_error(call(&engine, "k", &Runs::default()).await);
        assert_eq!(kind, "unavailable");
        assert!(message.contains(reason) && !message.contains("secret"), "{message}");
        drop(guard);
        works_again(&engine, "k", &Runs::default()).await;
    }
}

/// The claim may have reached the server.
#[tokio::test]
async fn a_timeout_on_an_open_connection_is_ambiguous() {
    let server = server();
    for direction in [Direction::ToServer, Direction::ToClient] {
        let proxy = Proxy::start(server.port()).expect("a proxy");
        let engine = impatient_at(&proxy.url(), LONG_LEASE);
        warm(&engine).await;
        server.command(&["FLUSHALL"]).expect("FLUSHALL");
        proxy.black_hole(direction, true);
        let (kind, message) = failed_call(&engine).await;
        assert_eq!(kind, "ambiguous");
        assert!(message.contains("deadline has elapsed"), "{message}");
        proxy.black_hole(direction, false);
        // Reset the connections, because TCP never loses bytes in mid-stream.
        proxy.cut();
        works_again(&engine, "after", &Runs::default()).await;
    }
}

#[tokio::test]
async fn a_loading_server_is_unavailable_and_replays_once_it_has_loaded() {
    let started = RedisServer::builder()
        .without_aof()
        .args(["--rdbcompression", "no", "--key-load-delay", "100000"])
        .args(["--loading-process-events-interval-bytes", "1024"])
        .start();
    if let Err(test_support::Error::Exited { log, .. }) = &started
        && log.contains("Bad directive")
    {
        test_support::skip::unsupported("Redis 7, to reply while it loads its data");
        return;
    }
    let server = started.expect("a private redis-server");
    let engine = engine_at(&server.url(), LONG_LEASE);
    let runs = Runs::default();
    call(&engine, "kept", &runs).await.expect("executed");
    let mut client = server.client().expect("a connection");
    for number in 0..300 {
        client.call(&["SET", &format!("filler {number}"), &"x".repeat(2048)]).expect("SET");
    }
    server.restart_while_loading().expect("a restart");

    // The first call may use a connection from before the restart, on which it gets no reply.
    let (kind, message) = store_error(call(&engine, "kept", &runs).await);
    assert!(kind == "ambiguous" || message.contains("LOADING"), "{message}");
    for _ in 0..5 {
        let (kind, message) = store_error(call(&engine, "kept", &runs).await);
        assert_eq!(kind, "unavailable");
        assert!(message.contains("the server refused: LOADING"), "{message}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    configure(&server, "key-load-delay", "0");
    eventually("the data are loaded", || server.command(&["DBSIZE"]).is_ok_and(|size| size.int() == Some(301))).await;
    assert_eq!(call(&engine, "kept", &runs).await.expect("replayed"), result_of("kept"));
    assert_eq!(runs.count(), 1);
}
