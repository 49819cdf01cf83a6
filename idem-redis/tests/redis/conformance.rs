//! The store conformance suite of `idem-core`, on real servers.

use idem_core::{Durability, Store, conformance};
use idem_redis::RedisStoreBuilder;
use test_support::{Cluster, RedisServer};

use crate::callers::MAX_WAIT;
use crate::servers::{PATIENT_TIMEOUT, patient_store, run, server};

#[tokio::test]
async fn a_store_on_one_server_conforms() {
    let server = RedisServer::start().expect("a private redis-server");
    conformance::all(&patient_store(&server.url())).await;
}

#[tokio::test]
async fn a_store_on_a_cluster_conforms() {
    let cluster = Cluster::start(3, 0).expect("a private cluster");
    conformance::all(&patient_store(&cluster.masters[0].url())).await;
}

#[tokio::test]
async fn a_store_that_only_uses_scripts_conforms() {
    let server = RedisServer::start().expect("a private redis-server");
    let builder = RedisStoreBuilder::from_url(&server.url()).expect("a URL");
    let mut store = builder.scripts_only().build().expect("a store");
    store.set_timeout(PATIENT_TIMEOUT);
    conformance::all(&store).await;
}

#[tokio::test]
async fn a_replicated_store_confirms_only_what_it_holds() {
    let primary = server();
    let replica = server();
    run(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    test_support::expect_within(MAX_WAIT, || primary.info("replication").contains("state=online"));
    let store = patient_store(&primary.url());
    conformance::confirm::reaches(&store, Durability::Replicated { replicas: 1, timeout: MAX_WAIT / 2 }).await;
}
