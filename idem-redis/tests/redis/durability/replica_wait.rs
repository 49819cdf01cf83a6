//! A call that must not repeat starts only once the replicas have its claim, or once it is safe to go on without them.

mod departures;
mod failover;
mod faults;
mod followers;
mod promotions;
mod sequences;

use std::cell::Cell;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use idem_core::metrics::NOT_DURABLE;
use idem_core::preflight::{Fault, Grade};
use idem_core::timing::REPLICA_WAIT;
use idem_core::{CachedStore, OnCrash};
use idem_redis::RedisStoreBuilder;
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use test_support::{Command, Monitor, Proxy};
use tokio::time::{sleep, timeout};

use super::preflight::{acl, set};
use super::*;
use crate::eviction::next_poll;
use crate::servers::{count_logged, has_record, server};

const PAYMENT: Policy = POLICY.at_most_once();

/// Makes the first call of a payment.
async fn pay(engine: &Engine, key: &str) {
    assert!(!run(engine, PAYMENT, key).await.expect(key).is_replayed());
}

/// Returns whether the claim of `key` has been withdrawn.
fn is_withdrawn(server: &RedisServer, key: &str) -> bool {
    let record = server.command(&["GET", &crate::callers::record_of(key)]).unwrap();
    record.text().is_some_and(|record| record.starts_with("1R"))
}

/// Makes a payment as a client that honors `retry_after` would.
async fn pay_with_retries(engine: &Engine, key: &str) {
    for _ in 0..10 {
        match run(engine, PAYMENT, key).await {
            Ok(_) => return,
            Err(error) => sleep(error.retry_after().expect("a retryable error")).await,
        }
    }
    panic!("{key} was never paid");
}

#[track_caller]
fn assert_did_not_start<T: std::fmt::Debug>(result: Result<T, Error>) -> Error {
    let error = result.unwrap_err();
    assert!(error.kind() == ErrorKind::NotDurable && error.is_retryable() && !error.may_have_run(), "{error:?}");
    error
}

/// Returns how many calls start without a replica during `work`, which must run all of them on this thread.
async fn count_without_replica(work: impl Future<Output = ()>) -> u64 {
    let recorder = DebuggingRecorder::new();
    let _recorder = metrics::set_default_local_recorder(&recorder);
    work.await;
    let counts = recorder.snapshotter().snapshot().into_vec().into_iter().map(|(key, _, _, value)| {
        let is_selected =
            key.key().name() == NOT_DURABLE && key.key().labels().any(|label| label.value() == "without_replica");
        if let (true, DebugValue::Counter(count)) = (is_selected, value) { count } else { 0 }
    });
    counts.sum()
}

/// Starts a backup, as `redis-cli --rdb` does. The server lists it as a replica until the stream is dropped.
async fn start_backup(server: &RedisServer) -> TcpStream {
    let mut backup = TcpStream::connect(("127.0.0.1", server.port())).unwrap();
    backup.write_all(b"SYNC\r\n").unwrap();
    BufReader::new(&backup).skip_until(b'$').unwrap();
    until(|| server.info("replication").contains("port=0,state=online")).await;
    backup
}

async fn until_connected(primary: &RedisServer, replicas: u64) {
    until(|| stat(primary, "connected_slaves:") == replicas).await;
}

fn waits(server: &RedisServer) -> u64 {
    stat(server, "cmdstat_wait:calls=")
}

async fn until_blocked(primary: &RedisServer) {
    until(|| stat(primary, "\nblocked_clients:") > 0).await;
}

/// Returns whether `call` starts its body only after the frozen `replica` has been thawed.
async fn waits_for(replica: &RedisServer, primary: &RedisServer, call: impl AsyncFnOnce(&dyn Fn())) -> bool {
    let has_started = Cell::new(false);
    let before = waits(primary);
    replica.freeze().expect("a running replica");
    let thaw = async {
        // The first wait may only be a trial.
        until(|| has_started.get() || waits(primary) > before + 1).await;
        replica.thaw().expect("a running replica");
        !has_started.get()
    };
    let start = || has_started.set(true);
    tokio::join!(call(&start), thaw).1
}

async fn job_waits_for(replica: &RedisServer, primary: &RedisServer, job: Call) -> bool {
    waits_for(replica, primary, async |start| {
        let body = async |_| {
            start();
            Ok::<_, Error>(())
        };
        job.run(body).await.expect("the call succeeds");
    })
    .await
}

/// Makes payments until they wait for `replica`.
async fn assert_becomes_awaited(engine: &Engine, primary: &RedisServer, replica: &RedisServer) {
    for order in 0..30 {
        // After a trial, a replica has to pass further waits before it can miss one. The count varies, so that the
        // trials do not keep falling on the frozen replica.
        for pass in 0..2 + order % 7 {
            pay_with_retries(engine, &format!("healthy-{order}-{pass}")).await;
            sleep(Duration::from_millis(250)).await;
        }
        if job_waits_for(replica, primary, job(engine, PAYMENT, &format!("frozen-{order}"))).await {
            return;
        }
    }
    panic!("no payment waited for the replica");
}

/// Returns a pair whose replica is awaited from a store's first connection on.
async fn synced_pair() -> (RedisServer, RedisServer) {
    let (primary, replica) = pair();
    until_acknowledged(&primary, 1).await;
    (primary, replica)
}

/// Like [`synced_pair`], with two replicas.
async fn synced_trio() -> (RedisServer, [RedisServer; 2]) {
    let primary = primary();
    let replicas = [(); 2].map(|()| replica_of(primary.port()));
    until_acknowledged(&primary, 2).await;
    (primary, replicas)
}

async fn until_acknowledged(primary: &RedisServer, replicas: u8) {
    run(&engine_at(&primary.url()), replicated(replicas, LONG), "synced").await.expect("healthy replicas");
}

#[tokio::test]
async fn each_call_that_must_not_repeat_waits_and_no_other_does() {
    let (primary, replica) = synced_pair().await;
    // Each call has a store of its own, because the misses would add up and leave the replica out.
    let new_engine = async || {
        until_acknowledged(&primary, 1).await;
        engine_at(&primary.url())
    };
    for (key, policy, expected) in [
        ("plain", POLICY, false),
        ("explicit", PAYMENT.claim_durability(Durability::Acknowledged), false),
        ("short", PAYMENT.lease(Duration::from_millis(3999)), false),
        ("payment", PAYMENT, true),
        ("refusing", POLICY.on_crash(OnCrash::Refuse), true),
    ] {
        let job = job(&new_engine().await, policy, key);
        assert_eq!(job_waits_for(&replica, &primary, job).await, expected, "{key}");
    }
    let engine = new_engine().await;
    let recovering = async |start: &dyn Fn()| {
        let body = async |_| {
            start();
            Ok::<_, Error>(())
        };
        job(&engine, POLICY, "recovering").recover(async || Ok(None)).at_once().run(body).await.unwrap();
    };
    assert!(waits_for(&replica, &primary, recovering).await);
}

#[tokio::test]
async fn a_wrapped_store_waits_too() {
    let (primary, replica) = synced_pair().await;
    let store = CachedStore::new(RedisStore::from_url(&primary.url()).unwrap(), 1 << 20, MAX_WAIT);
    let store = idem::testing::FaultyStore::new(store);
    assert!(job_waits_for(&replica, &primary, job(&engine_on(store), PAYMENT, "k")).await);
}

#[tokio::test]
async fn a_first_payment_takes_three_round_trips_and_other_calls_take_no_more_than_without_a_replica() {
    let (primary, _replica) = synced_pair().await;
    let proxy = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&proxy.url());
    pay(&engine, "warm-up").await;
    let round_trips = async |policy, key: &str| {
        let before = proxy.round_trips();
        run(&engine, policy, key).await.unwrap();
        proxy.round_trips() - before
    };
    // On a busy machine, the replica can miss a wait, or the server can split its replies.
    for order in 0.. {
        // A payment after a pause does not read the replicas again either.
        sleep(Duration::from_millis(1100)).await;
        let key = order.to_string();
        let counts = [
            round_trips(PAYMENT, &key).await,
            round_trips(PAYMENT, &key).await,
            round_trips(POLICY, &format!("plain-{order}")).await,
        ];
        if counts == [3, 1, 2] {
            break;
        }
        assert!(order < 10, "{counts:?}");
    }
}

#[tokio::test]
async fn a_payment_sends_two_commands_to_a_server_without_a_replica_even_during_a_backup() {
    let server = server();
    let _backup = start_backup(&server).await;
    let engine = engine_at(&server.url());
    pay(&engine, "warm-up").await;
    let monitor = Monitor::start(&server).unwrap();
    pay(&engine, "k").await;
    let commands: Vec<_> = monitor.take().unwrap().iter().map(Command::name).collect();
    assert_eq!(commands.len(), 2, "{commands:?}");
    assert_eq!(waits(&server), 0);
}

#[tokio::test]
async fn the_periodic_check_finds_a_replica_that_is_added_later() {
    let primary = server();
    let engine = engine_at(&primary.url());
    pay(&engine, "alone").await;
    let replica = replica_of(primary.port());
    until_acknowledged(&primary, 1).await;
    next_poll().await;
    assert_becomes_awaited(&engine, &primary, &replica).await;
}

#[tokio::test]
async fn a_replica_is_awaited_only_once_it_has_received_its_snapshot() {
    let primary = server();
    set(&primary, "repl-diskless-sync", "yes");
    set(&primary, "repl-diskless-sync-delay", "600");
    let replica = server();
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).unwrap();
    until(|| primary.info("replication").contains("state=wait_bgsave")).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "syncing").await;
    assert_eq!(waits(&primary), 0);

    set(&primary, "repl-diskless-sync-delay", "0");
    until(|| has_record(&replica, "syncing")).await;
    assert_becomes_awaited(&engine, &primary, &replica).await;
}

#[tokio::test]
async fn without_info_payments_run_and_preflight_says_that_they_do_not_wait() {
    let (primary, _replica) = pair();
    acl(&primary, "-info");
    let engine = engine_on(RedisStoreBuilder::from_url(&primary.url()).unwrap().allow_eviction().build().unwrap());
    pay(&engine, "k").await;
    let report = engine.preflight().await.unwrap().to_string();
    assert!(report.contains("do not wait for them; grant +info"), "{report}");
}

#[tokio::test]
async fn preflight_says_whether_payments_wait() {
    let (primary, _replica) = pair();
    let engine = engine_at(&primary.url());
    for (rule, is_denied) in [("+wait", false), ("-wait", true)] {
        acl(&primary, rule);
        let report = engine.preflight_for(PAYMENT).await.unwrap();
        assert_eq!(report.grade(Fault::Failover), Grade::Loses, "results can still be lost");
        assert_eq!(report.reason(Fault::Failover).contains("waits for the replicas"), !is_denied, "{report}");
        assert_eq!(report.warnings().iter().any(|warning| warning.contains("grant +wait")), is_denied, "{report}");
    }
}

#[tokio::test]
async fn a_payment_with_a_level_of_its_own_still_waits_for_every_replica() {
    let primary = with_aof("always");
    set(&primary, "repl-diskless-sync-delay", "0");
    let (_healthy, replica) = (replica_of(primary.port()), replica_of(primary.port()));
    let one_replica = replicated(1, LONG);
    for (key, policy) in
        [("one", one_replica)].into_iter().chain(has_waitaof(&primary).then(|| ("disk", fsynced(LONG))))
    {
        until_acknowledged(&primary, 2).await;
        let engine = engine_at(&primary.url());
        run(&engine, policy.at_most_once(), &format!("warm-up-{key}")).await.unwrap();
        let monitor = Monitor::start(&primary).unwrap();
        assert!(job_waits_for(&replica, &primary, job(&engine, policy.at_most_once(), key)).await, "{key}");
        let awaits_both = |command: &Command| command.name() == "WAIT" && command.word(1).unwrap() == "2";
        assert!(monitor.take().unwrap().iter().any(awaits_both), "{key}");
    }
}

#[tokio::test]
async fn a_connection_for_waits_that_was_closed_while_idle_is_no_miss() {
    let (primary, _replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    let payments = async {
        for order in 0..5 {
            pay(&engine, &order.to_string()).await;
            let clients = crate::servers::reply(&primary, "CLIENT LIST");
            let waiting = clients.lines().find(|client| client.contains("cmd=info")).expect("a connection for waits");
            let id = waiting.strip_prefix("id=").and_then(|rest| rest.split(' ').next()).unwrap();
            primary.accepts(&["CLIENT", "KILL", "ID", id]).unwrap();
            sleep(Duration::from_millis(250)).await;
        }
    };
    assert_eq!(count_without_replica(payments).await, 0);
}

#[tokio::test]
async fn the_documented_user_can_wait() {
    let manual = include_str!("../../../../docs/operating-redis.md");
    let command = manual.lines().find(|line| line.starts_with("ACL SETUSER app")).unwrap();
    let (primary, replica) = synced_pair().await;
    crate::servers::run(&primary, command);
    let engine = engine_at(&primary.url().replace("//", "//app:password@"));
    assert!(job_waits_for(&replica, &primary, job(&engine, PAYMENT, "k")).await);
}
