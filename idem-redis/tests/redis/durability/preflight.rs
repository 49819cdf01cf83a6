//! Each fault is graded on a good server, a bad one, and one that denies the query.

use idem_core::preflight::Fault::{Failover, FullMemory, HostCrash, ServerCrash};
use idem_core::preflight::Grade::{Loses, Survives, Unknown};
use idem_core::preflight::{Fault, Grade, Preflight};
use test_support::{Cluster, MASTER_NAME, Sentinels};

use super::*;

async fn expect(engine: &Engine, policy: Policy, fault: Fault, grade: Grade, mentions: &str) -> Preflight {
    let preflight = engine.preflight_for(policy).await.expect("a report");
    assert_eq!(preflight.grade(fault), grade, "{fault} in\n{preflight}");
    assert!(preflight.reason(fault).contains(mentions), "{mentions} in\n{preflight}");
    assert_eq!(preflight.require(fault).is_ok(), grade == Survives);
    preflight
}

fn warns(preflight: &Preflight, about: &str) -> bool {
    preflight.warnings().iter().any(|warning| warning.contains(about))
}

pub(super) fn set(server: &RedisServer, setting: &str, value: &str) {
    server.accepts(&["CONFIG", "SET", setting, value]).expect("CONFIG SET");
}

pub(super) fn acl(server: &RedisServer, rule: &str) {
    server.accepts(&["ACL", "SETUSER", "default", rule]).expect("ACL SETUSER");
}

/// Makes a rewrite last a minute, unless `appendonly no` ends it.
pub(super) fn slow_down_saves(server: &RedisServer) {
    server.accepts(&["SET", "ballast", ""]).expect("SET");
    set(server, "rdb-key-save-delay", "60000000");
}

async fn until_rewritten(server: &RedisServer) {
    until(|| stat(server, "aof_rewrite_scheduled:") + stat(server, "aof_rewrite_in_progress:") == 0).await;
}

fn engine_with(server: &RedisServer, policy: Policy) -> Engine {
    let store = RedisStore::from_url(&server.url()).expect("a URL");
    Engine::builder(store).store_timeout(Duration::from_secs(10)).policy(policy).build().expect("a valid engine")
}

async fn assert_cannot_start(server: &RedisServer, policy: Policy, mentions: &str) {
    let engine = engine_with(server, policy);
    for error in [engine.ready().await.expect_err(mentions), engine.preflight().await.expect_err(mentions)] {
        assert!(error.to_string().contains(mentions), "{error}");
    }
    engine.preflight_for(POLICY.durability(Durability::Acknowledged)).await.expect("another policy");
    let results_only = engine_with(server, policy.claim_durability(Durability::Acknowledged));
    results_only.ready().await.expect("calls still run");
    results_only.preflight().await.expect_err(mentions);
}

#[tokio::test]
async fn a_missing_replica_does_not_fail_ready() {
    engine_with(&primary(), replicated(1, LONG)).ready().await.unwrap();
}

#[tokio::test]
async fn an_old_store_without_the_level_is_still_graded() {
    let old = primary();
    let (new, _replica) = pair();
    acl(&old, "-wait");
    let [old, new] = [&old, &new].map(|server| RedisStore::from_url(&server.url()).unwrap());
    let fallback = idem_core::Fallback::new().store(old).overlap();
    let engine = Engine::builder(new).store_timeout(LONG).fallback(fallback).build().unwrap();
    assert_eq!(expect(&engine, replicated(1, LONG), FullMemory, Survives, "").await.grade(Failover), Loses);
}

#[tokio::test]
async fn aof_advice_keeps_existing_records() {
    let server = primary();
    for fault in [ServerCrash, HostCrash] {
        expect(&engine_at(&server.url()), POLICY, fault, Loses, "CONFIG SET appendonly yes").await;
    }
}

#[tokio::test]
async fn the_aof_counts_once_its_first_rewrite_has_finished() {
    let server = with_aof("always");
    let engine = &engine_at(&server.url());
    slow_down_saves(&server);
    if has_waitaof(&server) {
        server.accepts(&["BGREWRITEAOF"]).unwrap();
        expect(engine, POLICY, ServerCrash, Survives, "").await;
    }
    set(&server, "appendonly", "no");
    set(&server, "appendonly", "yes");
    let report = engine.preflight().await.unwrap();
    set(&server, "appendonly", "no");
    assert_eq!([ServerCrash, HostCrash].map(|fault| report.grade(fault)), [Unknown; 2], "{report}");
}

#[tokio::test]
async fn replicas_that_can_be_promoted_are_graded() {
    let primary = with_aof("always");
    set(&primary, "repl-diskless-sync-delay", "0");
    let replica = replica_of(primary.port());
    let engine = &engine_at(&primary.url());
    expect(engine, replicated(1, LONG), ServerCrash, Loses, &format!("replica 127.0.0.1:{}", replica.port())).await;
    set(&replica, "appendonly", "yes");
    until_rewritten(&replica).await;
    expect(engine, POLICY, ServerCrash, Survives, "").await;
    expect(engine, POLICY, HostCrash, Loses, "appendfsync always").await;
    set(&replica, "replica-priority", "0");
    expect(engine, POLICY, HostCrash, Survives, "").await;
    acl(&replica, "-info");
    assert!(warns(&engine.preflight().await.unwrap(), "cannot be read"));
}

#[tokio::test]
async fn memory_and_persistence_settings_are_graded() {
    let server = with_aof("always");
    let engine = &engine_at(&server.url());
    for (fault, setting, bad, good) in [
        (FullMemory, "maxmemory-policy", "volatile-lru", "noeviction"),
        (HostCrash, "appendfsync", "everysec", "always"),
        (HostCrash, "no-appendfsync-on-rewrite", "yes", "no"),
        (HostCrash, "appendonly", "no", "yes"),
        (ServerCrash, "appendonly", "no", "yes"),
    ] {
        expect(engine, POLICY, fault, Survives, "").await;
        set(&server, setting, bad);
        expect(engine, POLICY, fault, Loses, &format!("{setting} {good}")).await;
        set(&server, setting, good);
        until_rewritten(&server).await;
    }
    assert!(warns(&expect(engine, POLICY, Failover, Loses, "no replica").await, "no replica"));
    acl(&server, "-config");
    expect(engine, POLICY, HostCrash, Unknown, "CONFIG GET").await;
    acl(&server, "-info");
    for &fault in Fault::ALL {
        expect(engine, POLICY, fault, Unknown, "").await;
    }
    acl(&server, "-pexpire");
    assert!(engine.preflight().await.unwrap_err().to_string().contains("PEXPIRE"));
}

#[tokio::test]
async fn an_unreadable_fsync_policy_is_a_warning() {
    let server = with_aof("everysec");
    let engine = &engine_at(&server.url());
    let readable = expect(engine, POLICY, ServerCrash, Survives, "").await;
    assert!(warns(&readable, "slow fsync") && !warns(&readable, "cannot be read"), "{readable}");
    acl(&server, "-config");
    let denied = expect(engine, POLICY, ServerCrash, Survives, "").await;
    assert!(warns(&denied, "`appendfsync` cannot be read") && warns(&denied, "slow fsync"), "{denied}");
    expect(engine, POLICY, HostCrash, Unknown, "no-appendfsync-on-rewrite no").await;
}

#[tokio::test]
async fn unreadable_settings_of_a_replica_are_warnings() {
    let primary = with_aof("always");
    let replica = with_aof("always");
    set(&primary, "repl-diskless-sync-delay", "0");
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    until(|| replica.is_in_sync()).await;
    until_rewritten(&replica).await;
    acl(&replica, "-config");
    let engine = &engine_at(&primary.url());
    let report = expect(engine, POLICY, ServerCrash, Survives, "").await;
    assert!(warns(&report, "`appendfsync` cannot be read") && warns(&report, "on replica"), "{report}");
    if has_waitaof(&primary) {
        let report = expect(engine, fsynced(LONG), HostCrash, Survives, "").await;
        assert!(warns(&report, "`appendfsync` cannot be read"), "{report}");
        assert!(warns(&report, "`no-appendfsync-on-rewrite` cannot be read"), "{report}");
    }
}

#[tokio::test]
async fn unreadable_cluster_settings_are_warnings() {
    let cluster = Cluster::start(1, 1).unwrap();
    let engine = &engine_at(&cluster.masters[0].url());
    acl(&cluster.masters[0], "-config");
    let report = engine.preflight().await.unwrap();
    assert!(warns(&report, "`cluster-require-full-coverage` cannot be read"), "{report}");
    assert!(!warns(&report, "appendfsync"), "the AOF is disabled:\n{report}");
    acl(&cluster.masters[0], "-info");
    let report = expect(engine, replicated(1, LONG), Failover, Survives, "").await;
    assert!(warns(&report, "`min-replicas-to-write` cannot be read"), "{report}");
}

#[tokio::test]
async fn fsynced_is_graded_by_a_trial_write() {
    let server = with_aof("everysec");
    let engine = &engine_at(&server.url());
    if has_waitaof(&server) {
        expect(engine, fsynced(LONG), HostCrash, Survives, "fsync").await;
        set(&server, "appendfsync", "no");
        assert_cannot_start(&server, fsynced(SHORT), "appendfsync always").await;
        assert_cannot_start(&primary(), fsynced(SHORT), "CONFIG SET appendonly yes").await;
        acl(&server, "-config");
        expect(engine, fsynced(SHORT), HostCrash, Loses, "appendfsync always").await;
        acl(&server, "-waitaof");
        assert_cannot_start(&server, fsynced(SHORT), "+waitaof").await;
    } else {
        assert_cannot_start(&server, fsynced(SHORT), "Redis 7.2").await;
    }
    assert_eq!(server.command(&["DBSIZE"]).unwrap().int(), Some(0));
}

#[tokio::test]
async fn replicated_is_graded_by_a_trial_write() {
    let (primary, _replica) = pair();
    let engine = &engine_at(&primary.url());
    assert!(warns(&expect(engine, replicated(1, LONG), Failover, Survives, "").await, "min-replicas-to-write"));
    set(&primary, "min-replicas-to-write", "1");
    assert!(!warns(&expect(engine, POLICY, Failover, Loses, "replicas: 1").await, "min-replicas-to-write"));
    expect(engine, replicated(2, SHORT), Failover, Loses, "timed out").await;
    acl(&primary, "-wait");
    assert_cannot_start(&primary, replicated(1, SHORT), "+wait").await;
}

#[tokio::test]
async fn sentinels_reveal_a_replica_that_is_down() {
    let servers = Sentinels::start(2).unwrap();
    let engine = &engine_on(RedisStore::from_sentinels(servers.urls(), &format!("redis://{MASTER_NAME}")).unwrap());
    expect(engine, replicated(2, LONG), Failover, Survives, "").await;
    set(&servers.primary, "appendonly", "yes");
    until_rewritten(&servers.primary).await;
    servers.replicas[0].kill().unwrap();
    until(|| stat(&servers.primary, "connected_slaves:") == 1).await;
    expect(engine, replicated(1, LONG), Failover, Loses, "SENTINEL RESET").await;
    expect(engine, POLICY, Failover, Loses, "replicas: 1").await;
    expect(engine, POLICY, ServerCrash, Loses, "replica").await;
    acl(&servers.replicas[1], "-info");
    expect(engine, POLICY, ServerCrash, Unknown, "replica").await;
}

#[tokio::test]
async fn a_cluster_is_graded_by_its_worst_shard() {
    let cluster = Cluster::start(2, 2).unwrap();
    let engine = &engine_at(&cluster.masters[0].url());
    let other = &cluster.masters[1];
    assert!(!warns(&expect(engine, replicated(1, LONG), Failover, Survives, "").await, "full-coverage"));
    set(&cluster.replicas[1], "maxmemory-policy", "allkeys-lru");
    expect(engine, POLICY, FullMemory, Loses, "replica").await;
    set(other, "maxmemory-policy", "allkeys-lru");
    set(other, "cluster-require-full-coverage", "yes");
    let address = format!("127.0.0.1:{}", other.port());
    assert!(warns(&expect(engine, POLICY, FullMemory, Loses, &address).await, "full-coverage"));
    cluster.replicas[1].kill().unwrap();
    expect(engine, replicated(1, SHORT), Failover, Loses, "timed out").await;
}
