//! Redis-compatible servers and proxies whose `INFO` does not match their behavior.

use idem_core::{Error, ErrorKind, OnOutage, Outcome, Policy};
use idem_redis::RedisStore;
use test_support::{Cluster, expect_within, relay};

use crate::callers::{MAX_WAIT, call};
use crate::cluster::calls::key_on;
use crate::servers::{is_redis_6, patient, reply, run, server};

#[tokio::test]
async fn a_server_that_overstates_its_version_is_sent_ifeq_only_once() {
    let server = server();
    let port = relay(&server, &[("_version:6", "_version:9"), ("_version:7", "_version:9"), ("\nIFEQ\r", "\nWHAT\r")]);
    let engine = patient(RedisStore::from_url(&format!("redis://127.0.0.1:{port}")).unwrap());
    for key in ["a", "b", "c"] {
        assert!(call(&engine, key).await.unwrap());
        assert!(!call(&engine, key).await.unwrap());
    }
    let stats = server.info("commandstats");
    let sets = stats.lines().find(|line| line.starts_with("cmdstat_set:")).unwrap();
    // Redis 6.2 also rejects the first claim's `SET … NX GET`.
    assert!(sets.contains(&format!("failed_calls={}", 1 + u8::from(is_redis_6(&server)))), "{sets}");
}

#[tokio::test]
async fn a_cluster_node_that_reports_standalone_mode_is_used() {
    let cluster = Cluster::start(2, 0).unwrap();
    let seed = &cluster.masters[0];
    let other = &cluster.masters[1];
    let port = relay(other, &[("_mode:cluster\r\nos:", "_mode:standalone\r\n")]);
    run(other, &format!("CONFIG SET cluster-announce-port {port}"));
    expect_within(MAX_WAIT, || reply(seed, "CLUSTER NODES").contains(&format!(":{port}@")));
    let engine = patient(RedisStore::from_url(&seed.url()).unwrap());
    let key = key_on(&cluster, 1, "k");
    assert!(call(&engine, &key).await.unwrap());
    assert!(!call(&engine, &key).await.unwrap());
    engine.ready().await.unwrap();
}

#[tokio::test]
async fn a_server_over_its_capacity_quota_still_replays_and_is_ready() {
    let server = server();
    let port = relay(&server, &[("OOM command not allowed when us", "ERR DB capacity quota exceeded.")]);
    let engine = patient(RedisStore::from_url(&format!("redis://127.0.0.1:{port}")).unwrap());
    assert!(call(&engine, "finished").await.unwrap());
    run(&server, "CONFIG SET maxmemory 1");

    let policy = Policy::new().on_outage(OnOutage::RunUnprotected);
    let duplicate = engine.operation("topology").policy(policy).key("finished").fingerprint(&());
    assert!(duplicate.run(async |_| Ok::<_, Error>(Outcome::from(()))).await.unwrap().is_replayed());
    engine.ready().await.unwrap();
    assert!(matches!(call(&engine, "new").await.unwrap_err().kind(), ErrorKind::Store(_)));
}
