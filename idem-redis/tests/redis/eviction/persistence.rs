//! A call that must not repeat does not start a new key on a server that has neither an AOF nor a replica.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use idem_core::preflight::{Fault, Grade};
use idem_core::{Engine, Error};
use idem_redis::{RedisStore, RedisStoreBuilder};
use test_support::{Cluster, MASTER_NAME, Monitor, RedisServer, Rewrites, Sentinels, expect_within, relay};

use super::topologies::{pay_after_failover, ready_for_payments};
use super::{EVICTION, allowing, assert_refused_with, evict, next_poll, pay, payment, store};
use crate::callers::{MAX_WAIT, call};
use crate::servers::{Monitors, has_record, patient, promote, reply, run, server};

/// The server's cure and the option, which a refusal names in this order.
pub(super) const PERSISTENCE: [&str; 2] = ["CONFIG SET appendonly yes", "allow_data_loss"];
const WAIT: [&str; 2] = ["still creating its AOF", "wait until"];

pub(super) fn volatile_server() -> RedisServer {
    RedisServer::builder().without_aof().option("repl-diskless-sync-delay", "0").start().unwrap()
}

fn builder(server: &RedisServer) -> RedisStoreBuilder {
    RedisStoreBuilder::from_url(&server.url()).unwrap()
}

fn replica_of(primary: &RedisServer) -> RedisServer {
    let replica = volatile_server();
    run(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    expect_within(MAX_WAIT, || replica.is_in_sync());
    replica
}

/// Lets a server that has no replica free its backlog, which by default takes an hour.
fn expire_backlog(server: &RedisServer) {
    run(server, "CONFIG SET repl-backlog-ttl 1");
    expect_within(MAX_WAIT, || server.info("replication").contains("repl_backlog_active:0"));
}

#[tokio::test]
async fn a_crash_repeats_no_charge() {
    for (server, expected) in [(volatile_server(), 0), (server(), 20)] {
        let charges = AtomicU32::new(0);
        for _ in 0..2 {
            let engine = patient(store(&server));
            for order in 0..20 {
                let charge = async |_| Ok::<_, Error>(charges.fetch_add(1, SeqCst));
                payment(&engine, &order.to_string()).run(charge).await.ok();
            }
            server.kill().unwrap();
            server.restart().unwrap();
        }
        assert_eq!(charges.load(SeqCst), expected);
    }
}

#[tokio::test]
async fn only_a_new_key_of_a_call_that_must_not_repeat_is_refused() {
    let server = volatile_server();
    let engine = patient(store(&server));
    engine.ready().await.unwrap();
    assert_eq!(call(&engine, "finished").await, Ok(true));
    assert_eq!(pay(&engine, "finished").await, Ok(false));
    assert_refused_with(PERSISTENCE, pay(&engine, "new").await);
    assert!(!has_record(&server, "new"));
    let message = ready_for_payments(store(&server)).await.unwrap_err();
    assert!(message.contains("allow_data_loss"), "{message}");
}

/// From Redis 7.0, dropping an expired key at startup raises `master_repl_offset`.
#[tokio::test]
async fn a_restart_from_a_snapshot_with_an_expired_key_does_not_count_as_replication() {
    let server = volatile_server();
    run(&server, "SET expiring value PX 500");
    run(&server, "SAVE");
    expect_within(MAX_WAIT, || server.command(&["EXISTS", "expiring"]).unwrap().int() == Some(0));
    server.kill().unwrap();
    server.restart().unwrap();
    assert_refused_with(PERSISTENCE, pay(&patient(store(&server)), "k").await);
}

/// Sends `SYNC` as `redis-cli --rdb` does, and waits until the snapshot begins. The backup ends with the connection.
fn begin_backup(server: &RedisServer) -> TcpStream {
    let mut backup = TcpStream::connect(("127.0.0.1", server.port())).unwrap();
    backup.write_all(b"SYNC\r\n").unwrap();
    BufReader::new(&backup).skip_until(b'$').unwrap();
    backup
}

#[tokio::test]
async fn a_backup_does_not_lift_the_refusal() {
    let server = volatile_server();
    let engine = patient(store(&server));
    let assert_both_refuse = async || {
        assert_refused_with(PERSISTENCE, pay(&engine, "k").await);
        assert_refused_with(PERSISTENCE, pay(&patient(store(&server)), "k").await);
    };
    let backup = begin_backup(&server);
    assert_both_refuse().await;
    assert_eq!(call(&engine, "a write").await, Ok(true));
    drop(backup);
    expect_within(MAX_WAIT, || server.info("replication").contains("connected_slaves:0"));
    assert_both_refuse().await;

    // The snapshot now has a replication offset.
    expect_within(MAX_WAIT, || server.accepts(&["SAVE"]).is_ok());
    server.kill().unwrap();
    server.restart().unwrap();
    assert_refused_with(PERSISTENCE, pay(&patient(store(&server)), "k").await);
}

#[tokio::test]
async fn a_backup_does_not_stop_the_payments_of_a_pair_that_has_split() {
    let primary = volatile_server();
    let replica = replica_of(&primary);
    run(&replica, "REPLICAOF NO ONE");
    for server in [&primary, &replica] {
        drop(begin_backup(server));
        expect_within(MAX_WAIT, || server.info("replication").contains("connected_slaves:0"));
        assert_eq!(pay(&patient(store(server)), "k").await, Ok(true));
    }
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn an_aof_whose_first_rewrite_fails_does_not_lift_the_refusal() {
    let server = volatile_server();
    let engine = patient(store(&server));
    assert_eq!(call(&engine, "a write").await, Ok(true));
    // The rewrite takes long enough for a call to see it in progress, and then for the test to end it.
    run(&server, "CONFIG SET rdb-key-save-delay 60000000");
    run(&server, PERSISTENCE[0]);
    assert_refused_with(WAIT, pay(&engine, "during the rewrite").await);
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", server.pid().unwrap())).unwrap();
    assert!(Command::new("kill").args(["-KILL", children.trim()]).status().unwrap().success());
    expect_within(MAX_WAIT, || server.info("persistence").contains("aof_last_bgrewrite_status:err"));
    assert_refused_with(["failed to create its AOF", "BGREWRITEAOF"], pay(&engine, "k").await);
    assert!(ready_for_payments(store(&server)).await.unwrap_err().contains("failed to create its AOF"));
}

#[tokio::test]
async fn a_refusal_says_to_load_an_earlier_aof_before_it_says_to_overwrite_it() {
    let server = volatile_server();
    let refusal = pay(&patient(store(&server)), "k").await;
    assert_refused_with(["restart it with appendonly yes", PERSISTENCE[0]], refusal);
}

#[tokio::test]
async fn a_refusal_without_info_says_that_its_option_vouches_for_persistence_too() {
    let server = volatile_server();
    run(&server, "ACL SETUSER default -info");
    assert_refused_with(["has an AOF or a replica", "allow_eviction"], pay(&patient(store(&server)), "k").await);
}

#[tokio::test]
async fn the_next_call_notices_an_aof_or_a_replica() {
    for adds_replica in [false, true] {
        let server = volatile_server();
        let engine = patient(store(&server));
        assert_refused_with(PERSISTENCE, pay(&engine, "k").await);
        let _replica = adds_replica.then(|| replica_of(&server));
        if adds_replica {
            // Until then, payments keep looking for the replica, and the first one to wait for it opens a connection.
            await_acknowledgement(&server);
        } else {
            run(&server, PERSISTENCE[0]);
            await_rewrite(&server);
        }
        assert_eq!(pay(&engine, "k").await, Ok(true));
        assert_reads_no_settings(&engine, &server).await;
    }
}

fn await_acknowledgement(primary: &RedisServer) {
    run(primary, "SET replicated 1");
    expect_within(MAX_WAIT, || {
        let info = primary.info("replication");
        info.contains("state=online") && !info.contains(",offset=0,")
    });
}

fn await_rewrite(server: &RedisServer) {
    let fields = ["aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
    expect_within(MAX_WAIT, || {
        let info = server.info("persistence");
        fields.iter().all(|field| info.contains(field))
    });
}

/// Enables the AOF, whose rewrite then lasts a minute for each key.
fn begin_slow_rewrite(server: &RedisServer) {
    run(server, "SET ballast value");
    run(server, "CONFIG SET rdb-key-save-delay 60000000");
    run(server, PERSISTENCE[0]);
}

#[tokio::test]
async fn payments_are_refused_until_the_first_rewrite_has_created_the_aof() {
    let server = volatile_server();
    let engine = patient(store(&server));
    assert_eq!(call(&engine, "finished").await, Ok(true));
    begin_slow_rewrite(&server);
    for engine in [&engine, &patient(store(&server))] {
        assert_refused_with(WAIT, pay(engine, "k").await);
        assert_eq!(pay(engine, "finished").await, Ok(false));
    }
    assert_eq!(call(&engine, "plain").await, Ok(true));
    assert!(ready_for_payments(store(&server)).await.unwrap_err().contains(WAIT[0]));
    assert_eq!(pay(&patient(builder(&server).allow_data_loss().build().unwrap()), "allowed").await, Ok(true));

    for command in ["CONFIG SET appendonly no", "CONFIG SET rdb-key-save-delay 0", PERSISTENCE[0]] {
        run(&server, command);
    }
    await_rewrite(&server);
    assert_eq!(pay(&engine, "k").await, Ok(true));
    server.accepts(&["CONFIG", "SET", "rdb-key-save-delay", "60000000"]).unwrap();
    run(&server, "BGREWRITEAOF");
    let during_later_rewrite = pay(&patient(store(&server)), "later").await;
    run(&server, "CONFIG SET appendonly no");
    assert_eq!(during_later_rewrite, Ok(true));
}

#[tokio::test]
async fn a_process_that_saw_the_aof_turned_off_waits_for_the_new_one() {
    let server = server();
    run(&server, "BGREWRITEAOF");
    await_rewrite(&server);
    run(&server, "CONFIG SET appendonly no");
    let engine = patient(store(&server));
    assert_refused_with(PERSISTENCE, pay(&engine, "k").await);
    begin_slow_rewrite(&server);
    let result = pay(&engine, "k").await;
    run(&server, "CONFIG SET appendonly no");
    assert_refused_with(WAIT, result);
}

#[tokio::test]
async fn a_server_with_a_replica_is_accepted_during_its_first_rewrite() {
    let primary = volatile_server();
    let _replica = replica_of(&primary);
    begin_slow_rewrite(&primary);
    let result = pay(&patient(store(&primary)), "k").await;
    run(&primary, "CONFIG SET appendonly no");
    assert_eq!(result, Ok(true));
}

/// Imitates what Redis 8.12 reports after `BACKUP START`.
#[tokio::test]
async fn the_file_of_a_running_backup_does_not_lift_the_refusal() {
    let backup: Rewrites =
        &[("aof_enabled:0", "aof_enabled:1"), ("rdb_bgsave_in_progress:0", "x:\r\nbackup_in_progress:1")];
    let backing_up = |server| RedisStoreBuilder::from_url(&format!("redis://127.0.0.1:{}", relay(server, backup)));
    let [volatile, persistent] = [volatile_server(), server()];
    let engine = patient(backing_up(&volatile).unwrap().build().unwrap());
    assert_refused_with(PERSISTENCE, pay(&engine, "k").await);
    assert_eq!(call(&engine, "finished").await, Ok(true));
    assert_eq!(pay(&engine, "finished").await, Ok(false));
    assert_eq!(engine.preflight().await.unwrap().grade(Fault::ServerCrash), Grade::Loses);
    for sound in [backing_up(&volatile).unwrap().allow_data_loss(), backing_up(&persistent).unwrap()] {
        assert_eq!(pay(&patient(sound.build().unwrap()), "k").await, Ok(true));
    }
}

async fn assert_reads_no_settings(engine: &Engine, server: &RedisServer) {
    let monitor = Monitor::start(server).unwrap();
    assert_eq!(pay(engine, "another").await, Ok(true));
    // A wait for replicas lists them.
    let reads_settings =
        |command: &test_support::Command| command.name() == "INFO" && command.word(1).unwrap() != "replication";
    assert!(!monitor.take().unwrap().iter().any(reads_settings));
}

#[tokio::test]
async fn the_periodic_check_notices_that_the_aof_was_disabled() {
    let server = server();
    let engine = patient(store(&server));
    assert_eq!(pay(&engine, "before").await, Ok(true));
    run(&server, "CONFIG SET appendonly no");
    next_poll().await;
    let refusal = async {
        let mut order = 0;
        while pay(&engine, &order.to_string()).await.is_ok() {
            order += 1;
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(MAX_WAIT / 2, refusal).await.expect("a refusal");
    assert_refused_with(PERSISTENCE, pay(&engine, "after").await);
}

#[tokio::test]
async fn each_option_lifts_only_its_own_refusal() {
    let server = volatile_server();
    let accepts_loss = || patient(builder(&server).allow_data_loss().build().unwrap());
    let engine = accepts_loss();
    assert_eq!(pay(&engine, "first").await, Ok(true));
    assert_reads_no_settings(&engine, &server).await;

    evict(&server);
    let both = pay(&patient(store(&server)), "k").await;
    assert_refused_with(EVICTION, both.clone());
    assert_refused_with(PERSISTENCE, both);
    for (engine, left, lifted) in
        [(accepts_loss(), EVICTION, PERSISTENCE), (patient(allowing(&server)), PERSISTENCE, EVICTION)]
    {
        let result = pay(&engine, "k").await;
        assert_refused_with(left, result.clone());
        assert!(!result.unwrap_err().to_string().contains(lifted[1]));
    }
    assert_eq!(
        pay(&patient(builder(&server).allow_data_loss().allow_eviction().build().unwrap()), "k").await,
        Ok(true)
    );
}

#[tokio::test]
async fn a_server_that_omits_a_field_or_has_a_log_of_its_own_is_accepted() {
    let server = volatile_server();
    let cases: [Rewrites; 4] = [
        &[("aof_enabled:", "other_field:")],
        &[("connected_slaves:", "some_other_field:")],
        &[("master_repl_offset:", "yet_another_field_:")],
        &[("\nos:", "\nxx:"), ("process_supervised:no", "os:Amazon MemoryDB\r\nx")],
    ];
    for rewrites in cases {
        let store = RedisStore::from_url(&format!("redis://127.0.0.1:{}", relay(&server, rewrites))).unwrap();
        assert_eq!(pay(&patient(store), rewrites[0].1.trim()).await, Ok(true), "{rewrites:?}");
    }
}

#[tokio::test]
async fn a_pair_that_has_had_no_write_is_accepted_after_it_splits() {
    let primary = volatile_server();
    let replica = replica_of(&primary);
    run(&replica, "REPLICAOF NO ONE");
    expect_within(MAX_WAIT, || primary.info("replication").contains("connected_slaves:0"));
    for server in [&primary, &replica] {
        assert_eq!(pay(&patient(store(server)), "k").await, Ok(true));
    }
}

#[tokio::test]
async fn a_primary_whose_replica_stays_down_is_accepted() {
    let primary = volatile_server();
    let replica = replica_of(&primary);
    assert_eq!(pay(&patient(store(&primary)), "before").await, Ok(true));
    expect_within(MAX_WAIT, || has_record(&replica, "before"));
    replica.kill().unwrap();
    expire_backlog(&primary);
    assert_eq!(pay(&patient(store(&primary)), "after").await, Ok(true));
}

#[tokio::test]
async fn a_lone_primary_is_refused_under_sentinel_and_in_a_cluster() {
    let primary = volatile_server();
    let monitors = Monitors::of(&primary);
    assert_refused_with(PERSISTENCE, pay(&patient(monitors.store()), "k").await);

    let node = RedisServer::builder().without_aof().option("cluster-enabled", "yes").start().unwrap();
    let slots: Vec<_> = (0..16_384).map(|slot| slot.to_string()).collect();
    run(&node, &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
    expect_within(MAX_WAIT, || reply(&node, "CLUSTER INFO").contains("cluster_state:ok"));
    assert_refused_with(PERSISTENCE, pay(&patient(store(&node)), "k").await);
}

/// Checks that payments continue on `promoted`, in the process of `engine` and in those that start later.
async fn assert_payments_continue(engine: &Engine, promoted: &RedisServer, store: impl Fn() -> RedisStore) {
    assert_eq!(pay_after_failover(engine, "after").await, Ok(true));
    assert_eq!(pay(engine, "before").await, Ok(false));
    let info = promoted.info("default");
    assert!(["role:master", "aof_enabled:0", "connected_slaves:0"].iter().all(|field| info.contains(field)), "{info}");
    assert_eq!(pay_after_failover(&patient(store()), "in a new process").await, Ok(true));
    expire_backlog(promoted);
    assert_eq!(pay_after_failover(&patient(store()), "an hour later").await, Ok(true));
    ready_for_payments(store()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_continue_through_a_sentinel_failover() {
    let sentinels = Sentinels::start(1).unwrap();
    let replica = &sentinels.replicas[0];
    let store = || RedisStore::from_sentinels(sentinels.urls(), &format!("redis://{MASTER_NAME}")).unwrap();
    let engine = patient(store());
    assert_eq!(pay(&engine, "before").await, Ok(true));
    await_replica(&sentinels.primary, replica);
    sentinels.primary.kill().unwrap();
    assert_payments_continue(&engine, replica, store).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn payments_continue_through_a_cluster_failover() {
    let cluster = Cluster::start(1, 1).unwrap();
    let (primary, replica) = (&cluster.masters[0], &cluster.replicas[0]);
    let engine = patient(store(primary));
    engine.ready().await.unwrap();
    assert_eq!(pay(&engine, "before").await, Ok(true));
    await_replica(primary, replica);
    primary.kill().unwrap();
    promote(replica);
    assert_payments_continue(&engine, replica, || store(replica)).await;
}

/// Waits until `replica` has every write that `primary` has had so far.
fn await_replica(primary: &RedisServer, replica: &RedisServer) {
    let offset = |server: &RedisServer| {
        let info = server.info("replication");
        info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse::<u64>().ok()).unwrap()
    };
    let written = offset(primary);
    expect_within(MAX_WAIT, || offset(replica) >= written);
}
