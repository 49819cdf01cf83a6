//! Replies that are lost, late, or addressed to a cancelled call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use idem::metrics::{CALLS, STORE_ERRORS};
use idem::{ErrorKind, Policy};
use metrics_util::debugging::DebuggingRecorder;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use test_support::{Command, Direction, Monitor, Proxy, RedisServer};

use crate::fault_support::{
    Counts, LONG_LEASE, MAX_WAIT, SHORT_LEASE, builder_at, call, call_around, crash, end_lease, engine_at, error_text,
    eventually, impatient_at, record_of, result_of, store_error, times_completed, until_it_runs, warm,
};
use crate::lease_support::assert_expires_within;
use crate::support::{Runs, server};

fn behind_a_proxy() -> (RedisServer, Proxy) {
    let server = server();
    let proxy = Proxy::start(server.port()).expect("a proxy");
    (server, proxy)
}

/// Counts all commands that name the record of "k", because the choice of command depends on the server's version.
fn sent(monitor: &Monitor) -> usize {
    let record = record_of("k");
    let is_about = |command: &&Command| command.words().iter().any(|word| *word == record.as_bytes());
    monitor.client_commands().expect("the monitor").iter().filter(is_about).count()
}

/// Discards at least one reply, and then resets the connections.
async fn lose_a_reply(proxy: &Proxy) {
    proxy.black_hole(Direction::ToClient, true);
    eventually("a reply is lost", || proxy.swallowed(Direction::ToClient) > 0).await;
    proxy.black_hole(Direction::ToClient, false);
    proxy.cut();
}

/// The claim is retried with the same token.
#[tokio::test]
async fn a_claim_whose_reply_is_lost_is_retried_and_runs_once() {
    let (server, proxy) = behind_a_proxy();
    let engine = engine_at(&proxy.url(), LONG_LEASE);
    warm(&engine).await;
    let monitor = Monitor::start(&server).expect("a monitor");
    let runs = Runs::default();
    let ((), ended) = tokio::join!(lose_a_reply(&proxy), call_around(&engine, "k", &runs, async || {}));
    let outcome = ended.expect("executed");
    let seen = outcome;
    assert!(!seen.is_replayed() && seen.is_recorded());
    assert_eq!((seen.attempt(), runs.count()), (1, 1));
    assert!(sent(&monitor) > 2, "two claims and a completion");
}

#[tokio::test]
async fn a_takeover_whose_reply_is_lost_is_still_reported_as_a_takeover() {
    let (server, proxy) = behind_a_proxy();
    // Only the script can take over an expired lease, so skip the fast claim.
    let engine = builder_at(&proxy.url(), false).build().expect("a valid policy");
    warm(&engine).await;
    crash(&engine_at(&server.url(), LONG_LEASE), "k").await;
    end_lease(&server, &record_of("k"));
    let monitor = Monitor::start(&server).expect("a monitor");
    let ((), attempt) = tokio::join!(lose_a_reply(&proxy), until_it_runs(&engine, "k"));
    assert_eq!(attempt, (2, true));
    assert!(sent(&monitor) > 2, "two claims and a completion");
}

/// The replies arrive after the timeout. The body does not run, the key is freed, and one error is counted.
#[tokio::test]
async fn a_claim_that_gets_no_reply_is_released() {
    let (server, proxy) = behind_a_proxy();
    let engine = impatient_at(&proxy.url(), LONG_LEASE);
    let other = engine_at(&server.url(), LONG_LEASE);
    warm(&engine).await;
    let recorder = DebuggingRecorder::new();
    let counts = Counts::of(&recorder);
    let _guard = metrics::set_default_local_recorder(&recorder);
    let runs = Runs::default();
    proxy.hold(Direction::ToClient, true);
    let (kind, message) = store_error(call(&engine, "k", &runs).await);
    assert_eq!(kind, "ambiguous", "{message}");
    assert_eq!(runs.count(), 0);
    let counted = counts.take();
    assert_eq!(counted.sum(STORE_ERRORS, &[]), 1, "{counted:?}");
    assert_eq!(counted.sum(STORE_ERRORS, &[("op", "claim"), ("kind", "ambiguous")]), 1, "{counted:?}");
    assert_eq!(counted.sum(CALLS, &[("outcome", "store_error")]), 1, "{counted:?}");

    proxy.hold(Direction::ToClient, false);
    // The key is free long before the lease would expire. No body ran, so this is not a takeover.
    assert_eq!(until_it_runs(&other, "k").await, (1, false));
    for key in ["a", "b", "c", "d", "e", "f"] {
        assert_eq!(call(&engine, key, &runs).await.expect("executed"), result_of(key));
    }
}

/// The claim reaches the server after its call has timed out.
#[tokio::test]
async fn a_claim_that_arrives_late_holds_for_one_lease_at_most() {
    let (server, proxy) = behind_a_proxy();
    let engine = impatient_at(&proxy.url(), SHORT_LEASE);
    let other = engine_at(&server.url(), SHORT_LEASE);
    warm(&engine).await;
    proxy.hold(Direction::ToServer, true);
    let runs = Runs::default();
    let (kind, message) = store_error(call(&engine, "k", &runs).await);
    assert_eq!(kind, "ambiguous", "{message}");
    proxy.hold(Direction::ToServer, false);
    eventually("it arrives", || proxy.held(Direction::ToServer) == 0).await;
    assert_expires_within(&server, &record_of("k"), SHORT_LEASE);
    until_it_runs(&other, "k").await;
    assert_eq!(runs.count(), 0);
}

/// The completion is applied, but its reply is lost. Covers both a connection reset and a timeout.
#[tokio::test]
async fn a_completion_whose_reply_is_lost_is_retried_and_stored_once() {
    for reset in [true, false] {
        let (server, proxy) = behind_a_proxy();
        let engine = impatient_at(&proxy.url(), LONG_LEASE);
        warm(&engine).await;
        let monitor = Monitor::start(&server).expect("a monitor");
        let runs = Runs::default();
        let (begun, body) = tokio::sync::oneshot::channel();
        let completes = call_around(&engine, "k", &runs, async || {
            proxy.black_hole(Direction::ToClient, true);
            begun.send((sent(&monitor), proxy.connections().accepted)).expect("the receiver is alive");
        });
        let recovers = async {
            let (before, connections) = body.await.expect("begun");
            eventually("it is sent", || sent(&monitor) > before).await;
            if !reset {
                // A retry on a new connection does not get past its handshake.
                let is_retried = || sent(&monitor) > before + 1 || proxy.connections().accepted > connections;
                eventually("it times out", is_retried).await;
            }
            lose_a_reply(&proxy).await;
        };
        let (ended, ()) = tokio::join!(completes, recovers);
        let outcome = ended.expect("executed");
        assert!(!outcome.is_replayed() && outcome.is_recorded());
        assert!(sent(&monitor) > 2, "a claim and two completions");
        assert_eq!(times_completed(&monitor, "k"), 1);
        let again = call_around(&engine, "k", &runs, async || {}).await.expect("replayed");
        assert!(again.is_replayed());
        assert_eq!((again.into_inner(), runs.count()), (1, 1));
    }
}

/// The retention is so short that keys are claimed, completed and replayed throughout the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_calls_never_cause_a_reply_to_reach_the_wrong_call() {
    const CALLS: u64 = 2000;
    const KEYS: u64 = 50;
    let (_server, proxy) = behind_a_proxy();
    let policy = Policy::new().lease(SHORT_LEASE * 2).retention(Duration::from_millis(100));
    let engine = builder_at(&proxy.url(), true).store_timeout(MAX_WAIT).policy(policy).build().unwrap();
    let runs = Arc::new(Runs::default());
    let mut random = StdRng::seed_from_u64(22);
    let mut succeeded = 0_u64;
    let mut dropped = 0;
    let mut conflicts = 0;
    let began = Instant::now();
    // How many calls end in each way depends on the machine's speed.
    while succeeded + dropped + conflicts < CALLS || (succeeded.min(dropped) <= 200 && began.elapsed() < MAX_WAIT * 3) {
        proxy.delay(Direction::ToClient, Duration::from_millis(random.random_range(1..=3)));
        let calls: Vec<_> = (0..KEYS)
            .map(|_| {
                let engine = engine.clone();
                let runs = Arc::clone(&runs);
                let key = format!("key {}", random.random_range(0..KEYS));
                let limit = random.random_bool(0.5).then(|| Duration::from_micros(random.random_range(0..5000)));
                tokio::spawn(async move {
                    let ended = tokio::time::timeout(limit.unwrap_or(MAX_WAIT), call(&engine, &key, &runs)).await;
                    (result_of(&key), ended)
                })
            })
            .collect();
        for ended in calls {
            match ended.await.expect("no panic") {
                (expected, Ok(Ok(value))) => {
                    assert_eq!(value, expected);
                    succeeded += 1;
                }
                (_, Ok(Err(error))) => {
                    assert_eq!(error.kind(), ErrorKind::InFlight, "{}", error_text(&error));
                    conflicts += 1;
                }
                (_, Err(_)) => dropped += 1,
            }
        }
    }
    // The test is only meaningful if many calls were cancelled and many succeeded.
    assert!(succeeded > 200 && dropped > 200, "{succeeded} succeeded, {dropped} dropped, {conflicts} conflicts");

    for key in (0..KEYS).map(|number| format!("key {number}")) {
        let began = Instant::now();
        loop {
            match call(&engine, &key, &runs).await {
                Ok(value) => break assert_eq!(value, result_of(&key)),
                Err(error) => assert_eq!(error.kind(), ErrorKind::InFlight, "{}", error_text(&error)),
            }
            assert!(began.elapsed() < MAX_WAIT, "a dropped call holds {key}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
