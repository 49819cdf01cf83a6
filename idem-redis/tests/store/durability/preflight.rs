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

fn set(server: &RedisServer, setting: &str, value: &str) {
    server.accepts(&["CONFIG", "SET", setting, value]).expect("CONFIG SET");
}

fn acl(server: &RedisServer, rule: &str) {
    server.accepts(&["ACL", "SETUSER", "default", rule]).expect("ACL SETUSER");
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
async fn fsynced_is_graded_by_a_trial_write() {
    let server = with_aof("everysec");
    let engine = &engine_at(&server.url());
    if has_waitaof(&server) {
        expect(engine, fsynced(LONG), HostCrash, Survives, "fsync").await;
        set(&server, "appendfsync", "no");
        expect(engine, fsynced(SHORT), HostCrash, Loses, "appendfsync always").await;
        acl(&server, "-waitaof");
        expect(engine, fsynced(SHORT), HostCrash, Unknown, "+waitaof").await;
    } else {
        expect(engine, fsynced(SHORT), HostCrash, Unknown, "Redis 7.2").await;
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
    expect(engine, replicated(1, SHORT), Failover, Unknown, "+wait").await;
}

#[tokio::test]
async fn sentinels_reveal_a_replica_that_is_down() {
    let servers = Sentinels::start(2).unwrap();
    let engine = &engine_on(RedisStore::from_sentinels(servers.urls(), &format!("redis://{MASTER_NAME}")).unwrap());
    expect(engine, replicated(2, LONG), Failover, Survives, "").await;
    servers.replicas[0].kill().unwrap();
    until(|| stat(&servers.primary, "connected_slaves:") == 1).await;
    expect(engine, replicated(1, LONG), Failover, Loses, "replicas: 2").await;
}

#[tokio::test]
async fn the_worst_shard_decides() {
    let cluster = Cluster::start(2, 2).unwrap();
    let (engine, other) = (&engine_at(&cluster.masters[0].url()), &cluster.masters[1]);
    assert!(!warns(&expect(engine, replicated(1, LONG), Failover, Survives, "").await, "full-coverage"));
    set(other, "maxmemory-policy", "allkeys-lru");
    set(other, "cluster-require-full-coverage", "yes");
    let address = format!("127.0.0.1:{}", other.port());
    assert!(warns(&expect(engine, POLICY, FullMemory, Loses, &address).await, "full-coverage"));
    cluster.replicas[1].kill().unwrap();
    expect(engine, replicated(1, SHORT), Failover, Loses, "timed out").await;
}
