//! Runs calls at both levels through the same failover, then duplicates each one.
#![expect(clippy::print_stdout, reason = "`--nocapture` shows the losses")]

use test_support::{Direction, MASTER_NAME, Proxy, Sentinels};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::*;

/// The keys whose results were reported as durable, at `Acknowledged` and at `Replicated`.
type Keys = [Vec<String>; 2];

/// Starts up to 300 calls per second at each level until `fault` ends.
async fn call_during(engine: &Engine, replicas: u8, fault: impl Future<Output = ()>) -> Keys {
    run(engine, replicated(replicas, LONG), "warm-up").await.expect("the replicas are healthy");
    let mut calls = JoinSet::new();
    let load = async {
        let mut ticks = interval(Duration::from_secs(1) / 300);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            for (level, policy) in [POLICY, replicated(replicas, Duration::from_secs(1))].into_iter().enumerate() {
                let engine = engine.clone();
                let key = calls.len().to_string();
                calls.spawn(async move {
                    run(&engine, policy, &key).await.is_ok_and(|outcome| outcome.is_durable()).then_some((level, key))
                });
            }
        }
    };
    let fault = async {
        sleep(Duration::from_secs(1)).await;
        fault.await;
    };
    tokio::select! { () = load => {}, () = fault => {} }
    let mut keys = [Vec::new(), vec!["warm-up".to_owned()]];
    for (level, key) in calls.join_all().await.into_iter().flatten() {
        keys[level].push(key);
    }
    keys
}

async fn assert_only_acknowledged_results_are_lost(name: &str, promoted: &RedisServer, keys: Keys) {
    let engine = engine_at(&promoted.url());
    let mut lost = [0, 0];
    for (keys, lost) in keys.iter().zip(&mut lost) {
        for key in keys {
            *lost += u32::from(!run(&engine, POLICY, key).await.is_ok_and(|outcome| outcome.is_replayed()));
        }
    }
    let [acknowledged, replicated] = lost;
    println!(
        "{name}: Acknowledged lost {acknowledged} of {}, Replicated {replicated} of {}",
        keys[0].len(),
        keys[1].len()
    );
    assert!(acknowledged > 0);
    assert_eq!(replicated, 0);
}

#[tokio::test]
async fn promoting_a_lagging_replica_loses_no_durable_result() {
    let primary = primary();
    let link = Proxy::start(primary.port()).unwrap();
    let replica = replica_of(link.port());
    let cut = async {
        link.black_hole(Direction::ToClient, true);
        sleep(Duration::from_secs(4)).await;
    };
    let keys = call_during(&engine_at(&primary.url()), 1, cut).await;
    replica.accepts(&["REPLICAOF", "NO", "ONE"]).unwrap();
    assert_only_acknowledged_results_are_lost("lagging replica", &replica, keys).await;
}

#[tokio::test]
async fn a_sentinel_failover_loses_no_durable_result() {
    let servers = Sentinels::start(2).unwrap();
    let engine = engine_on(RedisStore::from_sentinels(servers.urls(), &format!("redis://{MASTER_NAME}")).unwrap());
    let promoted = || servers.replicas.iter().find(|replica| replica.info("replication").contains("role:master"));
    let failover = async {
        until(|| servers.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]).is_ok()).await;
        until(|| promoted().is_some()).await;
        sleep(Duration::from_secs(3)).await;
    };
    let keys = call_during(&engine, 2, failover).await;
    assert_only_acknowledged_results_are_lost("SENTINEL FAILOVER", promoted().unwrap(), keys).await;
}
