//! Incidents behind the endpoints and proxies of managed services.

use test_support::{Proxy, relay};

use super::*;
use crate::servers::run;

fn store(port: u16) -> RedisStore {
    RedisStore::from_url(&format!("redis://127.0.0.1:{port}")).unwrap()
}

/// Repeats `step` until it returns `true`.
async fn until(mut step: impl AsyncFnMut() -> bool) {
    let repeating = async {
        while !step().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), repeating).await.expect("the condition holds in time");
}

impl Watcher {
    /// Refreshes the slot map until the rotation has reconnected to `seed`, which now leads to `port`.
    async fn revisit(&self, seed: &Proxy, port: u16) {
        seed.retarget(port);
        seed.cut();
        let before = seed.round_trips();
        // A handshake takes at most two round trips.
        until(async || self.store.list(&List::first(None)).await.is_ok() && seed.round_trips() > before + 2).await;
    }

    /// Sends requests until one succeeds.
    async fn reconnect(&self) {
        until(async || self.store.inspect(&Intent::new().identity).await.is_ok()).await;
    }
}

#[tokio::test]
async fn a_seed_that_routes_to_any_node_is_not_a_failover_and_a_restart_counts_once() {
    let cluster = Cluster::start(3, 0).unwrap();
    let seed = Proxy::start(cluster.masters[0].port()).unwrap();
    let watcher = Watcher::new(store(seed.port())).await;
    for (slot, node) in (6000..).zip(cluster.masters.iter().rev()) {
        cluster.begin_move([slot], 1, 2).unwrap();
        cluster.end_move([slot], 1, 2).unwrap();
        watcher.revisit(&seed, node.port()).await;
    }
    assert_eq!(watcher.counts(), []);

    cluster.masters[0].kill().unwrap();
    cluster.masters[0].restart().unwrap();
    watcher.revisit(&seed, cluster.masters[0].port()).await;
    assert_eq!(watcher.counts(), once("restart"));
}

#[tokio::test]
async fn another_server_at_a_seed_that_the_slot_map_lists_is_a_failover() {
    let clusters = [(); 2].map(|()| Cluster::start(1, 0).unwrap());
    let [replacement, node] = clusters.each_ref().map(|cluster| &cluster.masters[0]);
    let seed = Proxy::start(node.port()).unwrap();
    // Both nodes announce the seed's port as their own.
    let [replacement, node] = [replacement, node].map(|server| {
        let [own, announced] = [server.port(), seed.port()].map(|port| &*format!(":{port:05}\r").leak());
        relay(server, vec![(own, announced)].leak())
    });
    seed.retarget(node);
    let watcher = Watcher::new(store(seed.port())).await;
    watcher.revisit(&seed, replacement).await;
    assert_eq!(watcher.counts(), once("failover"));
}

#[tokio::test]
async fn without_a_slot_map_a_seed_still_reveals_a_restart_and_a_replaced_server() {
    let clusters = [(); 2].map(|()| Cluster::start(1, 0).unwrap());
    let [replacement, node] = clusters.each_ref().map(|cluster| &cluster.masters[0]);
    let deny = |node| run(node, "ACL SETUSER app on >secret ~* +@all -cluster");
    deny(node);
    deny(replacement);
    let seed = Proxy::start(node.port()).unwrap();
    let watcher = Watcher::unconnected(RedisStore::from_url(&seed.url().replace("//", "//app:secret@")).unwrap());
    watcher.reconnect().await;
    watcher.store.list(&List::first(None)).await.unwrap_err();

    node.kill().unwrap();
    node.restart().unwrap();
    deny(node);
    watcher.reconnect().await;
    assert_eq!(watcher.counts(), once("restart"));

    seed.retarget(replacement.port());
    seed.cut();
    watcher.reconnect().await;
    assert_eq!(watcher.counts(), once("failover"));
}

#[tokio::test]
async fn without_replication_ids_only_evictions_count() {
    let servers = [server(), server()];
    let ports = servers.each_ref().map(|server| relay(server, &[("master_replid", "hidden_field_")]));
    let endpoint = Proxy::start(ports[0]).unwrap();
    let watcher = Watcher::new(store(endpoint.port())).await;
    endpoint.retarget(ports[1]);
    endpoint.cut();
    until(async || watcher.store.list(&List::first(None)).await.is_ok()).await;
    assert_eq!(watcher.counts(), []);

    for command in ["SET key value", "CONFIG SET maxmemory-policy allkeys-random", "CONFIG SET maxmemory 1"] {
        run(&servers[1], command);
    }
    servers[1].command(&["SET", "key", "value"]).expect("SET or OOM");
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("eviction"));
}
