//! Payments during failovers and slot migrations. `--nocapture` shows how many ran.

use std::sync::{Arc, Mutex};

use idem_core::protocol::{Confirm, ConfirmReply, Written};
use idem_core::{Identity, OnConflict};
use test_support::{Cluster, MASTER_NAME, Sentinels};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::*;
use crate::callers::record_of;
use crate::cluster::calls::key_on;
use crate::servers::{patient_store, promote};

fn is_primary(server: &RedisServer) -> bool {
    server.info("replication").contains("role:master")
}

/// Starts up to 100 payments per second until `failover` has returned the new primary, and then retries them there.
/// Returns how many ran twice.
#[expect(clippy::print_stdout, reason = "`--nocapture` shows the counts")]
async fn repeats_in<'a>(engine: &Engine, failover: impl Future<Output = &'a RedisServer>) -> usize {
    pay(engine, "warm-up").await;
    let charged = Arc::<Mutex<Vec<String>>>::default();
    let mut calls = JoinSet::new();
    let load = async {
        let mut ticks = interval(Duration::from_millis(10));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            ticks.tick().await;
            let (engine, charged, key) = (engine.clone(), Arc::clone(&charged), calls.len().to_string());
            calls.spawn(async move {
                let call = job(&engine, PAYMENT, &key);
                let charge = async move |_| {
                    charged.lock().unwrap().push(key);
                    Ok::<_, Error>(())
                };
                call.run(charge).await.ok();
            });
        }
    };
    let failover = async {
        until(|| charged.lock().unwrap().len() > 10).await;
        let promoted = failover.await;
        let before = stat(promoted, "db0:keys=");
        until(|| stat(promoted, "db0:keys=") > before + 50).await;
        promoted
    };
    let promoted = tokio::select! { () = load => unreachable!(), promoted = failover => promoted };
    let started = calls.join_all().await.len();
    let charged = charged.lock().unwrap().clone();
    let retrying = engine_at(&promoted.url());
    let mut repeats = 0;
    for key in &charged {
        // A claim whose result was lost is still in flight, so its retry fails.
        let retry = run(&retrying, PAYMENT.on_conflict(OnConflict::Refuse), key).await;
        repeats += usize::from(retry.is_ok_and(|outcome| !outcome.is_replayed()));
    }
    println!("{started} payments started, {} ran, and {repeats} ran twice", charged.len());
    repeats
}

async fn repeats_in_a_sentinel_failover(replicas: u8) -> usize {
    let servers = Sentinels::start(replicas.into()).unwrap();
    for sentinel in &servers.sentinels {
        // Prevents an unplanned failover on a busy machine.
        crate::servers::run(sentinel, "SENTINEL SET mymaster down-after-milliseconds 10000");
    }
    until_acknowledged(&servers.primary, replicas).await;
    let engine = engine_on(RedisStore::from_sentinels(servers.urls(), &format!("redis://{MASTER_NAME}")).unwrap());
    let promoted = || servers.replicas.iter().find(|replica| is_primary(replica));
    let failover = async {
        until(|| servers.sentinels[0].accepts(&["SENTINEL", "FAILOVER", MASTER_NAME]).is_ok()).await;
        until(|| promoted().is_some()).await;
        promoted().unwrap()
    };
    repeats_in(&engine, failover).await
}

#[tokio::test]
async fn a_sentinel_failover_with_one_replica_repeats_no_payment() {
    assert_eq!(repeats_in_a_sentinel_failover(1).await, 0);
}

#[tokio::test]
async fn a_sentinel_failover_with_two_replicas_repeats_no_payment() {
    assert_eq!(repeats_in_a_sentinel_failover(2).await, 0);
}

#[tokio::test]
async fn a_cluster_failover_repeats_no_payment() {
    let cluster = Cluster::start(1, 1).unwrap();
    let (primary, replica) = (&cluster.masters[0], &cluster.replicas[0]);
    until_acknowledged(primary, 1).await;
    let failover = async {
        promote(replica);
        replica
    };
    assert_eq!(repeats_in(&engine_at(&primary.url()), failover).await, 0);
}

#[tokio::test]
async fn a_failover_behind_one_address_repeats_no_payment_and_awaits_no_replica_of_the_old_primary() {
    let (primary, replica) = synced_pair().await;
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&endpoint.url());
    let failover = async {
        replica.accepts(&["REPLICAOF", "NO", "ONE"]).unwrap();
        sleep(Duration::from_millis(500)).await;
        // As after a change in DNS, open connections stay on the old primary.
        endpoint.retarget(replica.port());
        &replica
    };
    assert_eq!(repeats_in(&engine, failover).await, 0);
    // A wait can reach the new primary before the connection for calls does.
    assert!(waits(&replica) < 10, "{}", waits(&replica));

    set(&replica, "repl-diskless-sync-delay", "0");
    primary.accepts(&["REPLICAOF", "127.0.0.1", &replica.port().to_string()]).unwrap();
    until(|| primary.is_in_sync()).await;
    assert_becomes_awaited(&engine, &replica, &primary).await;
}

#[tokio::test]
async fn a_primary_that_is_demoted_during_the_wait_starts_no_payment() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.freeze().unwrap();
    let demote = async {
        until_blocked(&primary).await;
        // Its successor is frozen, so it keeps its own data, which includes the claim.
        primary.accepts(&["REPLICAOF", "127.0.0.1", &replica.port().to_string()]).unwrap();
    };
    let (result, ()) = tokio::join!(run(&engine, PAYMENT.lease(Duration::from_secs(10)), "k"), demote);
    assert_eq!(result.unwrap_err().kind(), ErrorKind::NotDurable);
}

#[tokio::test]
async fn a_payment_whose_claim_a_primary_without_replicas_lacks_does_not_start() {
    let (primary, replica) = synced_pair().await;
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = engine_at(&endpoint.url());
    pay(&engine, "before").await;
    replica.accepts(&["REPLICAOF", "NO", "ONE"]).unwrap();
    let switch = async {
        until_blocked(&primary).await;
        endpoint.retarget(replica.port());
        endpoint.cut();
    };
    let (result, ()) = tokio::join!(run(&engine, PAYMENT, "k"), switch);
    let error = result.unwrap_err();
    assert!(error.kind() == ErrorKind::NotDurable && error.is_retryable() && !error.may_have_run(), "{error:?}");
    pay(&engine, "k").await;
}

#[tokio::test]
async fn a_redirected_confirmation_awaits_the_replicas_of_its_new_shard() {
    // Only the first primary has a replica.
    let cluster = Cluster::start(2, 1).unwrap();
    let (replicated, alone) = (&cluster.masters[0], &cluster.masters[1]);
    let engine = engine_at(&replicated.url());
    run(&engine, super::replicated(1, LONG), &key_on(&cluster, 0, "synced")).await.unwrap();
    for (from, to) in [(0, 1), (1, 0)] {
        for (name, has_moved) in [("asked", false), ("moved", true)] {
            let stale = patient_store(&replicated.url());
            stale.ready().await.unwrap();
            let key = key_on(&cluster, from, name);
            let slot = [cluster.slot_of(&record_of(&key)).unwrap()];
            cluster.begin_move(slot, from, to).unwrap();
            if has_moved {
                cluster.end_move(slot, from, to).unwrap();
            }
            let outcome = run(&engine, PAYMENT, &key).await.unwrap();
            let identity = Identity::from_text(&format!("topology::{key}")).unwrap();
            let level = Durability::Available { timeout: LONG };
            let request = Confirm::new(identity, outcome.fence().unwrap(), Written::Result, level);
            let confirm = async |start: &dyn Fn()| {
                assert_eq!(stale.confirm(&request).await.unwrap(), ConfirmReply::Durable);
                start();
            };
            assert_eq!(waits_for(&cluster.replicas[0], replicated, confirm).await, to == 0, "{name} to {to}");
        }
    }
    assert_eq!(waits(alone), 0);
}
