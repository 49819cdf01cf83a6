//! Eviction on one node of a cluster, and after a failover.

use std::time::Instant;

use idem_core::{Engine, Error, Policy};
use idem_redis::RedisStore;
use test_support::{Cluster, MASTER_NAME, Sentinels, expect_within};

use super::{assert_refused, evict, pay, repair, store};
use crate::callers::{MAX_WAIT, call, record_of, until_it_succeeds};
use crate::servers::{PATIENT_TIMEOUT, has_record, patient, promote, run, server};

fn keys_on(cluster: &Cluster, primary: usize) -> impl Iterator<Item = String> {
    (0..10_000).map(|order| order.to_string()).filter(move |key| cluster.master_of(&record_of(key)).unwrap() == primary)
}

pub(super) async fn ready_for_payments(store: RedisStore) -> Result<(), String> {
    let builder = Engine::builder(store).store_timeout(PATIENT_TIMEOUT).policy(Policy::new().at_most_once());
    builder.build().unwrap().ready().await.map_err(|error| error.to_string())
}

/// Retries a payment while a failover is in progress.
pub(super) async fn pay_after_failover(engine: &Engine, key: &str) -> Result<bool, Error> {
    let began = Instant::now();
    loop {
        match pay(engine, key).await {
            Err(error) if !error.to_string().contains("must not repeat") && began.elapsed() < MAX_WAIT => {
                tokio::time::sleep(MAX_WAIT / 1000).await;
            }
            result => return result,
        }
    }
}

#[tokio::test]
async fn only_the_keys_of_an_evicting_shard_are_refused() {
    let cluster = Cluster::start(2, 0).unwrap();
    let evicting = &cluster.masters[1];
    evict(evicting);
    // A new store has no slot map, so its seed redirects the first claim, in one direction or the other.
    for (seed, (sound, refused)) in cluster.masters.iter().zip(keys_on(&cluster, 0).zip(keys_on(&cluster, 1))) {
        assert_refused(pay(&patient(store(seed)), &refused).await);
        assert_eq!(pay(&patient(store(seed)), &sound).await, Ok(true));
        assert!(!has_record(evicting, &refused));
    }
    let message = ready_for_payments(store(&cluster.masters[0])).await.unwrap_err();
    assert!(message.contains(&format!(":{} evicts", evicting.port())), "{message}");

    let engine = patient(store(&cluster.masters[0]));
    engine.ready().await.unwrap();
    let key = keys_on(&cluster, 1).next().unwrap();
    assert_refused(pay(&engine, &key).await);
    repair(evicting);
    assert_eq!(pay(&engine, &key).await, Ok(true));
}

#[tokio::test]
async fn a_new_key_of_a_migrating_slot_depends_on_the_shard_that_receives_it() {
    let cluster = Cluster::start(2, 0).unwrap();
    evict(&cluster.masters[1]);
    let engine = patient(store(&cluster.masters[0]));
    engine.ready().await.unwrap();
    let key = keys_on(&cluster, 0).next().unwrap();
    cluster.begin_move([cluster.slot_of(&record_of(&key)).unwrap()], 0, 1).unwrap();
    assert_refused(pay(&engine, &key).await);
    repair(&cluster.masters[1]);
    assert_eq!(pay(&engine, &key).await, Ok(true));
}

#[tokio::test]
async fn a_cluster_failover_to_an_evicting_replica_refuses_new_keys() {
    let cluster = Cluster::start(1, 1).unwrap();
    let replica = &cluster.replicas[0];
    evict(replica);
    ready_for_payments(store(&cluster.masters[0])).await.unwrap();
    let engine = patient(store(&cluster.masters[0]));
    assert_eq!(pay(&engine, "before").await, Ok(true));
    expect_within(MAX_WAIT, || replica.info("keyspace").contains("keys=1,"));
    promote(replica);
    expect_within(MAX_WAIT, || cluster.masters[0].info("replication").contains("role:slave"));
    assert_refused(pay_after_failover(&engine, "after").await);
    assert_eq!(pay(&engine, "before").await, Ok(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sentinel_failover_applies_the_settings_of_the_new_primary() {
    for new_primary_evicts in [true, false] {
        let sentinels = Sentinels::start(1).unwrap();
        let store = || RedisStore::from_sentinels(sentinels.urls(), &format!("redis://{MASTER_NAME}")).unwrap();
        evict(if new_primary_evicts { &sentinels.replicas[0] } else { &sentinels.primary });
        assert_eq!(ready_for_payments(store()).await.is_ok(), new_primary_evicts);
        let engine = Engine::new(store());
        until_it_succeeds(&engine, "before").await;
        assert_eq!(pay_after_failover(&engine, "first").await.is_ok(), new_primary_evicts);
        expect_within(MAX_WAIT, || has_record(&sentinels.replicas[0], "before"));

        sentinels.primary.kill().unwrap();
        until_it_succeeds(&engine, "other").await;
        let result = pay_after_failover(&engine, "after").await;
        if new_primary_evicts { assert_refused(result) } else { assert_eq!(result, Ok(true)) }
    }
}

#[tokio::test]
async fn a_server_that_replaces_another_at_the_same_address_is_checked() {
    let server = server();
    let engine = patient(store(&server));
    assert_eq!(pay(&engine, "before").await, Ok(true));
    evict(&server);
    run(&server, "CLIENT KILL TYPE normal");
    assert_eq!(call(&engine, "reconnects").await, Ok(true));
    assert_refused(pay(&engine, "after").await);
}
