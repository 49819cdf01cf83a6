//! A server that has returned a running call's record is slow, and not down, so the duplicate never runs unprotected.

use std::time::Duration;

use idem::{Engine, ErrorKind, OnOutage, Policy, RedisStore};
use test_support::{Direction, Proxy, RedisServer};

use crate::fault_support::{LONG_LEASE, call, crash, eventually};
use crate::support::{Runs, kind, server};

/// Four times the default, so that a busy machine does not change the order of events.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Returns an engine whose key `k` is in flight, and for which one reply fits into a try, but two do not.
async fn behind_a_slow_link(server: &RedisServer) -> (Engine, Proxy) {
    let proxy = Proxy::start(server.port()).expect("a proxy");
    let policy = Policy::new().lease(LONG_LEASE).on_outage(OnOutage::RunUnprotected);
    let builder = Engine::builder(RedisStore::from_url(&proxy.url()).expect("a URL"));
    let engine = builder.store_timeout(TIMEOUT).policy(policy).build().expect("a valid policy");
    engine.ready().await.expect("a connection");
    crash(&engine, "k").await;
    proxy.delay(Direction::ToClient, TIMEOUT * 32 / 100);
    (engine, proxy)
}

#[tokio::test]
async fn a_duplicate_whose_two_round_trips_outlast_a_try_fails_with_in_flight() {
    let server = server();
    let (engine, _proxy) = behind_a_slow_link(&server).await;
    let runs = Runs::default();
    assert_eq!(kind(call(&engine, "k", &runs).await), ErrorKind::InFlight);
    assert_eq!(runs.count(), 0);
}

#[tokio::test]
async fn a_duplicate_whose_server_falls_silent_after_returning_the_record_does_not_run() {
    let server = server();
    let (engine, proxy) = behind_a_slow_link(&server).await;
    let runs = Runs::default();
    server.accepts(&["CONFIG", "RESETSTAT"]).unwrap();
    let fall_silent = async {
        eventually("the claim arrives", || server.info("commandstats").contains("cmdstat_set:")).await;
        proxy.black_hole(Direction::ToServer, true);
    };
    let (result, ()) = tokio::join!(call(&engine, "k", &runs), fall_silent);
    assert!(result.unwrap_err().is_retryable());
    assert_eq!(runs.count(), 0);
}

#[tokio::test]
async fn a_duplicate_whose_server_stops_after_returning_the_record_does_not_run() {
    let server = server();
    let (engine, proxy) = behind_a_slow_link(&server).await;
    let runs = Runs::default();
    server.accepts(&["CONFIG", "RESETSTAT"]).unwrap();
    let stop = async {
        eventually("the second request arrives", || server.info("commandstats").contains("cmdstat_pttl:")).await;
        proxy.refuse(true);
        proxy.cut();
    };
    let (result, ()) = tokio::join!(call(&engine, "k", &runs), stop);
    assert!(result.unwrap_err().is_retryable());
    assert_eq!(runs.count(), 0);
}
