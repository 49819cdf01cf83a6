//! Broken connections, server restarts, and pools that are shared with the application.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use idem::metrics::{LOST_RECORDS, STORE_ERRORS};
use idem::{Engine, RedisStore};
use metrics_util::debugging::DebuggingRecorder;
use test_support::{Direction, Monitor, Proxy, RedisServer};

use crate::fault_support::{
    Counts, DEFAULT_TIMEOUT, LONG_LEASE, MAX_WAIT, SHORT_LEASE, builder_at, call, call_around, configure, demote,
    engine_at, impatient_at, record_of, result_of, store_error, times_completed, warm, works_again,
};
use crate::support::{Runs, patient, pool, server, value};

fn durable() -> RedisServer {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    RedisServer::builder().args(options).start().expect("a private redis-server")
}

/// Closes every connection except the one that sends the command.
fn kill_connections(server: &RedisServer) {
    let killed = server.command(&["CLIENT", "KILL", "TYPE", "normal"]).expect("CLIENT KILL").int();
    assert!(killed.expect("a count") >= 2, "both connections were open: {killed:?}");
}

/// The next calls find dead connections, and replace them silently.
#[tokio::test]
async fn killed_connections_are_replaced_and_no_call_fails() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let runs = Runs::default();
    for round in 0..3 {
        warm(&engine).await;
        kill_connections(&server);
        for number in 0..20 {
            let key = format!("{round} {number}");
            assert_eq!(call(&engine, &key, &runs).await.expect("executed"), result_of(&key));
        }
        server.command(&["DEL", "idem:{warm::k}"]).expect("DEL");
    }
    assert_eq!(runs.count(), 60);
    let counted = counts.take();
    for verb in ["claim", "complete", "release"] {
        assert_eq!(counted.sum(STORE_ERRORS, &[("op", verb)]), 0, "{counted:?}");
    }
}

/// For example, a nightly job finds that its idle connections have been closed.
#[tokio::test]
async fn the_administrative_api_survives_killed_connections() {
    let server = server();
    let engine = engine_at(&server.url(), LONG_LEASE);
    warm(&engine).await;
    for _ in 0..3 {
        kill_connections(&server);
        assert_eq!(engine.unresolved("scenario", Duration::ZERO).await.expect("a list"), []);
        server.command(&["DEL", "idem:{warm::k}"]).expect("DEL");
        warm(&engine).await;
    }
}

/// Connecting takes several round trips, and so does the initial check of the server.
#[tokio::test]
async fn calls_succeed_on_a_high_latency_link() {
    let server = server();
    let proxy = Proxy::start(server.port()).expect("a proxy");
    for direction in [Direction::ToServer, Direction::ToClient] {
        proxy.delay(direction, Duration::from_millis(110));
    }
    let store = RedisStore::from_url(&proxy.url()).expect("a URL");
    let engine = Engine::builder(store).store_timeout(Duration::from_secs(20)).build().expect("a valid policy");
    for key in ["a", "b", "c"] {
        call(&engine, key, &Runs::default()).await.expect("executed");
    }
}

fn connections_made(server: &RedisServer) -> u64 {
    let stats = server.info("stats");
    let made = stats.lines().find_map(|line| line.trim().strip_prefix("total_connections_received:"));
    made.and_then(|made| made.parse().ok()).expect("a number")
}

/// A demoted server rejects every call, and each new connection may reach the same server.
#[tokio::test]
async fn a_demoted_server_does_not_cause_a_reconnect_per_call() {
    let server = server();
    let _primary = demote(&server);
    let engine = engine_at(&server.url(), LONG_LEASE);
    let before = connections_made(&server);
    let began = Instant::now();
    let mut failed = 0;
    while failed <= 200 || began.elapsed() < Duration::from_secs(1) {
        assert_eq!(store_error(call(&engine, "k", &Runs::default()).await).0, "unavailable");
        failed += 1;
    }
    let made = connections_made(&server) - before;
    // The store limits reconnects by time, so allow fewer than 50 per second.
    let took = began.elapsed();
    assert!(u128::from(made) < took.as_millis() / 20, "{made} connections for {failed} calls in {took:?}");
}

/// A primary that was partitioned from its replicas does not know that it was replaced, and reports `NOREPLICAS`.
#[tokio::test]
async fn the_store_reconnects_to_the_new_primary_after_noreplicas() {
    let old = server();
    let new = server();
    let proxy = Proxy::start(old.port()).expect("a proxy");
    let engine = engine_at(&proxy.url(), LONG_LEASE);
    warm(&engine).await;
    configure(&old, "min-replicas-to-write", "1");
    proxy.retarget(new.port());
    let runs = Runs::default();
    let began = Instant::now();
    while call(&engine, "k", &runs).await.is_err() {
        assert!(began.elapsed() < MAX_WAIT, "the store still uses the old primary");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(value(&new, &record_of("k")).is_some());
}

/// Calls that are cancelled before a reply could arrive are no evidence of a dead connection, however many there are.
#[tokio::test]
async fn cancelled_calls_do_not_cause_reconnects() {
    /// The store is right to replace a connection on which cancelled calls have waited this long.
    const SILENCE_LIMIT: Duration = Duration::from_millis(250);

    let server = server();
    let proxy = Proxy::start(server.port()).expect("a proxy");
    let engine = engine_at(&proxy.url(), LONG_LEASE);
    warm(&engine).await;
    proxy.delay(Direction::ToClient, Duration::from_millis(40));
    for burst in 0..5 {
        let before = proxy.connections().accepted;
        let began = Instant::now();
        let calls = (0..50).map(|number| {
            let engine = engine.clone();
            let key = format!("{burst} {number}");
            async move {
                let runs = Runs::default();
                let _ = tokio::time::timeout(Duration::from_millis(20), call(&engine, &key, &runs)).await;
            }
        });
        futures_util::future::join_all(calls).await;
        let waited = began.elapsed();
        // A call that waits for its reply still succeeds.
        call(&engine, "patient", &Runs::default()).await.expect("a result");
        let made = proxy.connections().accepted - before;
        assert!(made == 0 || (made == 1 && waited >= SILENCE_LIMIT), "{made} connections after {waited:?}");
    }
}

/// The call still renews its lease and stores its result.
#[tokio::test]
async fn a_running_call_survives_its_connections() {
    let server = server();
    let engine = engine_at(&server.url(), SHORT_LEASE);
    let other = engine_at(&server.url(), SHORT_LEASE);
    warm(&engine).await;
    let runs = Runs::default();
    let ended = call_around(&engine, "k", &runs, async || {
        kill_connections(&server);
        let began = Instant::now();
        while began.elapsed() < SHORT_LEASE * 2 {
            call(&other, "k", &runs).await.expect_err("in flight");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        kill_connections(&server);
    });
    let outcome = ended.await.expect("executed");
    assert!(outcome.is_recorded());
    assert_eq!((outcome.attempt(), runs.count()), (1, 1));
}

#[tokio::test]
async fn the_same_engine_reconnects_to_a_restarted_server() {
    let server = durable();
    let engine = impatient_at(&server.url(), LONG_LEASE);
    warm(&engine).await;
    let runs = Runs::default();
    call(&engine, "before", &runs).await.expect("executed");
    server.stop().expect("a stop");
    for _ in 0..3 {
        store_error(call(&engine, "meanwhile", &runs).await);
    }
    server.restart().expect("a restart");
    for key in ["before", "meanwhile", "a", "b", "c"] {
        works_again(&engine, key, &runs).await;
    }
    assert_eq!(runs.count(), 5);
}

/// The server is down when the body returns, and restarts before the lease expires.
#[tokio::test]
async fn a_result_is_stored_if_the_server_restarts_before_the_lease_expires() {
    let server = durable();
    let engine = engine_at(&server.url(), LONG_LEASE);
    warm(&engine).await;
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let runs = Runs::default();
    let (stopped, is_stopped) = tokio::sync::oneshot::channel();
    let completes = call_around(&engine, "k", &runs, async || {
        server.kill().expect("a kill");
        stopped.send(()).expect("the receiver is alive");
    });
    let restarts = async {
        is_stopped.await.expect("stopped");
        tokio::time::sleep(Duration::from_millis(300)).await;
        server.restart().expect("a restart");
    };
    let (ended, ()) = tokio::join!(completes, restarts);
    let outcome = ended.expect("executed");
    assert!(outcome.is_recorded());
    let again = call_around(&engine, "k", &runs, async || {}).await.expect("replayed");
    assert!(again.is_replayed());
    assert_eq!(runs.count(), 1);
    assert_eq!(counts.take().sum(LOST_RECORDS, &[]), 0);
}

#[tokio::test]
async fn calls_time_out_on_a_frozen_server_and_succeed_once_it_thaws() {
    let server = server();
    let engine = impatient_at(&server.url(), LONG_LEASE);
    warm(&engine).await;
    let runs = Runs::default();
    server.freeze().expect("a freeze");
    // The first calls time out on open connections, and later ones while connecting.
    for number in 0..4 {
        let (kind, message) = store_error(call(&engine, &format!("frozen {number}"), &runs).await);
        assert!(["ambiguous", "unavailable"].contains(&kind), "{message}");
    }
    assert_eq!(runs.count(), 0);
    server.thaw().expect("a thaw");
    for key in ["a", "b", "c", "d"] {
        works_again(&engine, key, &runs).await;
    }
    assert_eq!(runs.count(), 4);
}

/// Covers a freeze that is shorter than the store timeout, and one that causes retries. When the server resumes, it
/// executes every command that was sent in the meantime.
#[tokio::test]
async fn a_completion_during_a_freeze_is_recorded_once() {
    for timeout in [MAX_WAIT, DEFAULT_TIMEOUT] {
        let server = server();
        let engine = builder_at(&server.url(), true).store_timeout(timeout).build().expect("a valid policy");
        warm(&engine).await;
        let monitor = Monitor::start(&server).expect("a monitor");
        let runs = Runs::default();
        let (frozen, is_frozen) = tokio::sync::oneshot::channel();
        let completes = call_around(&engine, "k", &runs, async || {
            server.freeze().expect("a freeze");
            frozen.send(()).expect("the receiver is alive");
        });
        let thaws = async {
            is_frozen.await.expect("frozen");
            tokio::time::sleep(DEFAULT_TIMEOUT * 5 / 4).await;
            server.thaw().expect("a thaw");
        };
        let (ended, ()) = tokio::join!(completes, thaws);
        let outcome = ended.expect("executed");
        assert!(outcome.is_recorded());
        assert_eq!(times_completed(&monitor, "k"), 1);
        let again = call_around(&engine, "k", &runs, async || {}).await.expect("replayed");
        assert!(again.is_replayed());
        assert_eq!(runs.count(), 1);
    }
}

/// A call that is cancelled while connecting must not leave an unusable connection for later calls.
#[tokio::test]
async fn calls_that_are_dropped_while_connecting_do_not_break_later_calls() {
    let server = server();
    let engines = [(); 2].map(|()| engine_at(&server.url(), LONG_LEASE));
    let runs = Runs::default();
    for (gone, engine) in engines.iter().enumerate() {
        for _ in 0..=gone {
            assert!(call(engine, "gone", &runs).now_or_never().is_none(), "it takes more than one poll");
        }
    }
    // Wait for longer than the connect timeout.
    tokio::time::sleep(DEFAULT_TIMEOUT).await;
    for engine in &engines {
        for key in ["a", "b", "c", "d"] {
            assert_eq!(call(engine, key, &runs).await.expect("a result"), result_of(key));
        }
    }
    assert_eq!(runs.count(), 4);
}

/// The pool has no free connection and no wait timeout.
#[tokio::test]
async fn an_exhausted_pool_stops_no_call() {
    let server = server();
    let pool = pool(&server, 1);
    let _taken = pool.get().await.expect("its only connection");
    let engine = patient(RedisStore::new(pool.clone())).build().expect("an engine");
    let runs = Runs::default();
    for key in ["a", "b", "a"] {
        let call = call(&engine, key, &runs);
        let result = tokio::time::timeout(MAX_WAIT, call).await.expect("it does not hang");
        assert_eq!(result.expect("a result"), result_of(key));
    }
    assert_eq!((runs.count(), pool.status().size), (2, 1));
}

#[tokio::test]
async fn multi_and_blpop_on_a_shared_pool_do_not_affect_calls() {
    let server = Arc::new(server());
    let pool = pool(&server, 2);
    let engine = patient(RedisStore::new(pool.clone())).build().expect("an engine");
    let runs = Runs::default();
    let mut transaction = pool.get().await.expect("a connection");
    let mut blocking = pool.get().await.expect("a connection");
    redis::cmd("MULTI").exec_async(&mut transaction).await.expect("MULTI");
    redis::cmd("SET").arg("theirs").arg(1).exec_async(&mut transaction).await.expect("queued");
    blocking.set_response_timeout(MAX_WAIT);
    let popped = tokio::spawn(async move {
        let mut pop = redis::cmd("BLPOP");
        pop.arg("list").arg(0);
        pop.query_async::<(String, String)>(&mut blocking).await
    });
    while !server.info("clients").contains("blocked_clients:1") {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }

    let calls = async {
        for key in ["a", "b", "c", "d", "a"] {
            assert_eq!(call(&engine, key, &runs).await.expect("a result"), result_of(key));
        }
    };
    tokio::time::timeout(MAX_WAIT, calls).await.expect("no call waits for the application's commands");
    assert_eq!(runs.count(), 4);
    let theirs: Vec<String> = redis::cmd("EXEC").query_async(&mut transaction).await.expect("EXEC");
    assert_eq!(theirs, ["OK"], "idem queued no command in the transaction");
    server.command(&["RPUSH", "list", "x"]).expect("RPUSH");
    assert_eq!(popped.await.expect("no panic").expect("popped"), ("list".to_owned(), "x".to_owned()));
}
