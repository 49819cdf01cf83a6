//! Calls through Redis Sentinel.

use std::time::{Duration, Instant};

use idem_core::Engine;
use idem_redis::RedisStore;
use test_support::{MASTER_NAME, RedisServer, Sentinels, expect_within, wait_until};
use tokio::time::timeout;

use crate::callers::{Callers, MAX_WAIT, call, until_it_succeeds};
use crate::servers::{patient, reply, run, server, without_timeouts};

fn store(sentinels: &Sentinels) -> RedisStore {
    RedisStore::from_sentinels(sentinels.urls(), &format!("redis://{MASTER_NAME}")).expect("URLs")
}

fn start(replicas: usize) -> (Sentinels, Engine) {
    let sentinels = Sentinels::start(replicas).expect("private sentinels");
    let engine = Engine::new(store(&sentinels));
    (sentinels, engine)
}

/// The old primary keeps accepting writes for several seconds, and only the sentinels reveal that they will be lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_planned_failover_loses_no_result_stored_over_two_seconds_after_the_promotion() {
    let (sentinels, engine) = start(2);
    let callers = Callers::start(&engine, 8);
    sentinels.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]).expect("accepted");
    let is_promoted = || sentinels.replicas.iter().any(|replica| replica.info("replication").contains("role:master"));
    expect_within(MAX_WAIT, is_promoted);
    let promoted = Instant::now();
    expect_within(MAX_WAIT, || sentinels.primary.info("replication").contains("role:slave"));
    expect_within(MAX_WAIT, || sentinels.primary.is_in_sync());

    let mut later = 0;
    for called in callers.stop().await.into_iter().flatten() {
        if called.ended > promoted + Duration::from_secs(2) {
            assert!(called.result.expect("executed"));
            assert!(!call(&engine, &called.key).await.expect("replayed"), "{} was lost", called.key);
            later += 1;
        }
    }
    assert!(later > 100, "{later}");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_follow_a_failover_while_one_sentinel_is_frozen() {
    let sentinels = Sentinels::start(1).expect("private sentinels");
    let engine = without_timeouts(store(&sentinels));
    call(&engine, "before").await.expect("executed");
    sentinels.sentinels[0].freeze().expect("a freeze");
    for number in 0..3 {
        // After this pause, the next call has to query the sentinels again.
        tokio::time::sleep(Duration::from_millis(1100)).await;
        let called = timeout(MAX_WAIT, call(&engine, &format!("{number}"))).await;
        called.expect("the call does not wait for the frozen sentinel").expect("executed");
    }
    sentinels.primary.kill().expect("a kill");
    until_it_succeeds(&engine, "after").await;
    assert!(!call(&engine, "before").await.expect("replayed"));
}

/// Runs `procedure` under load, and checks that every result survives on the new primary.
async fn assert_lossless(procedure: impl Fn(&Sentinels)) {
    let (sentinels, engine) = start(2);
    for sentinel in &sentinels.sentinels {
        // Prevents an unplanned failover on a busy machine.
        run(sentinel, "SENTINEL SET mymaster down-after-milliseconds 10000");
    }
    let callers = Callers::start(&engine, 4);
    expect_within(MAX_WAIT, || sentinels.replicas.iter().all(|replica| replica.info("keyspace").contains("keys=")));
    let old = format!(":{},", sentinels.primary.port());
    let has_switched = |sentinel| !reply(sentinel, "INFO sentinel").contains(&old);
    // A sentinel rejects or abandons a failover if it or its peers have stalled, so an operator has to retry.
    let has_failed_over = (0..4).any(|_| {
        if !sentinels.sentinels.iter().any(has_switched) {
            procedure(&sentinels);
        }
        wait_until(MAX_WAIT, || sentinels.sentinels.iter().all(has_switched))
    });
    assert!(has_failed_over, "{}", sentinels.sentinels[0].log().expect("a log"));
    until_it_succeeds(&engine, "after").await;
    let stored: Vec<_> = callers.stop().await.into_iter().flatten().filter(|called| called.result.is_ok()).collect();
    assert!(!stored.is_empty());
    let fresh = patient(store(&sentinels));
    for called in stored {
        assert!(!call(&fresh, &called.key).await.expect("replayed"), "{} was lost", called.key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_after_pausing_writes_loses_no_result() {
    assert_lossless(|all| {
        run(&all.primary, "CLIENT PAUSE 15000 WRITE");
        let offset = |server: &RedisServer| {
            server.info("replication").lines().find(|line| line.starts_with("master_repl_offset")).map(str::to_owned)
        };
        expect_within(MAX_WAIT, || all.replicas.iter().all(|replica| offset(replica) == offset(&all.primary)));
        reply(&all.sentinels[0], "SENTINEL FAILOVER mymaster");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinated_failover_loses_no_result() {
    let info = server().info("server");
    let major = info.lines().find_map(|line| line.strip_prefix("valkey_version:")?.split('.').next()?.parse().ok());
    if major < Some(9_u32) {
        test_support::skip::unsupported("Valkey 9");
        return;
    }
    assert_lossless(|all| drop(reply(&all.sentinels[0], "SENTINEL FAILOVER mymaster COORDINATED"))).await;
}
