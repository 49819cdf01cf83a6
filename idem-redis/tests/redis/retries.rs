//! Retries get past stale connections, and don't multiply the load on a slow link or server.

use std::time::Duration;

use futures_util::future::join_all;
use idem_core::{Engine, Error, Outcome, Policy};
use test_support::{Direction, Proxy, RedisServer};
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

use crate::callers::{Callers, MAX_WAIT, call, engine_at, record_of};
use crate::servers::{reply, run, server};

async fn behind_a_proxy() -> (RedisServer, Proxy, Engine) {
    let server = server();
    let proxy = Proxy::start(server.port()).unwrap();
    let engine = engine_at(&proxy.url());
    engine.ready().await.unwrap();
    (server, proxy, engine)
}

/// Completes `count` calls at once, and returns how many results were stored.
async fn burst(engine: &Engine, count: usize, bytes: usize) -> usize {
    let claimed = Barrier::new(count);
    let one = async |number: usize| {
        let body = async |_| {
            timeout(MAX_WAIT, claimed.wait()).await.unwrap();
            Ok::<_, Error>(Outcome::from("x".repeat(bytes)))
        };
        engine.operation("burst").key(&number.to_string()).fingerprint(&()).run(body).await.unwrap().is_recorded()
    };
    join_all((0..count).map(one)).await.into_iter().filter(|is_stored| *is_stored).count()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_of_large_results_crosses_a_slow_link_without_a_retry_storm() {
    let (_server, proxy, engine) = behind_a_proxy().await;
    proxy.throttle(Direction::ToServer, 20_000_000);
    let small = Callers::start(&engine, 2);
    assert_eq!(burst(&engine, 64, 100_000).await, 64);
    let sent = proxy.received(Direction::ToServer);
    println!("sent {sent} bytes on {} connections", proxy.connections().accepted);
    assert!(sent <= 2 * 6_400_000, "{sent}");
    for called in small.stop().await.into_iter().flatten() {
        called.result.expect("small calls overtake large results");
    }
}

#[tokio::test]
async fn a_result_that_takes_longer_than_the_timeout_to_send_is_stored() {
    let (_server, proxy, engine) = behind_a_proxy().await;
    call(&engine, "loads the script").await.unwrap();
    proxy.throttle(Direction::ToServer, 8_000_000);
    assert_eq!(burst(&engine, 1, 800_000).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paused_server_gets_few_connections_and_retired_ones_are_closed() {
    let (server, proxy, engine) = behind_a_proxy().await;
    let callers = Callers::start(&engine, 32);
    run(&server, "CLIENT PAUSE 60000 WRITE");
    sleep(Duration::from_secs(7)).await;
    let connections = proxy.connections();
    run(&server, "CLIENT UNPAUSE");
    callers.stop().await;
    println!("{connections:?}");
    // The callers and the deferred releases run on separate runtimes.
    assert!(connections.accepted <= 12 && connections.open <= 6, "{connections:?}");
}

#[tokio::test]
async fn a_result_is_stored_through_a_stale_connection_after_its_lease_expired() {
    const LEASE: Duration = Duration::from_millis(300);
    for is_silent in [false, true] {
        let server = server();
        let inner = Proxy::start(server.port()).unwrap();
        let outer = Proxy::start(inner.port()).unwrap();
        let engine = engine_at(&outer.url());
        engine.ready().await.unwrap();
        let body = async |_| {
            sleep(LEASE * 4).await;
            outer.retarget(server.port());
            if is_silent {
                inner.black_hole(Direction::ToServer, true);
            } else {
                outer.cut();
            }
            Ok::<_, Error>(Outcome::from(()))
        };
        let operation = engine.operation("topology").policy(Policy::new().lease(LEASE).max_run(LEASE));
        assert!(operation.key("k").fingerprint(&()).run(body).await.unwrap().is_recorded());
        assert!(!call(&engine, "k").await.unwrap());
    }
}

#[tokio::test]
async fn a_failed_call_frees_its_key_through_a_closed_connection_before_it_returns() {
    let (server, proxy, engine) = behind_a_proxy().await;
    let body = async |_| {
        proxy.cut();
        Err::<(), Box<dyn std::error::Error>>("failed".into())
    };
    engine.operation("topology").key("k").fingerprint(&()).run(body).await.unwrap_err();
    assert!(reply(&server, &format!("GET {}", record_of("k"))).starts_with("1R"));
}
