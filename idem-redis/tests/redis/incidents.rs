//! Each event that may have lost records counts as one incident, labelled with its reason. Other events do not count.

mod flushes;
mod managed;

use std::time::Duration;

use futures_util::future::join_all;
use idem_core::Store;
use idem_core::conformance::Intent;
use idem_core::metrics::STORE_INCIDENTS;
use idem_core::protocol::List;
use idem_redis::RedisStore;
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};
use test_support::{Cluster, Command, Monitor, RedisServer, expect_within};

use crate::servers::{Monitors, PATIENT_TIMEOUT, promote, reply};

/// A store and its metrics. The recorder is thread-local, which suffices because a test's tasks run on its thread.
struct Watcher {
    store: RedisStore,
    counted: Snapshotter,
    _recorder: metrics::LocalRecorderGuard<'static>,
}

impl Watcher {
    async fn of(server: &RedisServer) -> Self {
        Self::new(RedisStore::from_url(&server.url()).expect("a URL")).await
    }

    async fn new(store: RedisStore) -> Self {
        let watcher = Self::unconnected(store);
        watcher.use_all_connections().await;
        assert_eq!(watcher.counts(), [], "the first poll only sets the baseline");
        watcher
    }

    fn unconnected(mut store: RedisStore) -> Self {
        store.set_timeout(PATIENT_TIMEOUT);
        let recorder: &'static DebuggingRecorder = Box::leak(Box::default());
        Self { store, counted: recorder.snapshotter(), _recorder: metrics::set_default_local_recorder(recorder) }
    }

    async fn use_all_connections(&self) {
        let identity = Intent::new().identity;
        // The requests are concurrent, because a call only waits for a new connection while none is open.
        for result in join_all((0..4).map(|_| self.store.inspect(&identity))).await {
            result.expect("a reply");
        }
        self.poll().await;
    }

    /// Lists all records, as the sampler does.
    async fn poll(&self) {
        let mut request = List::first(None);
        loop {
            request.from = self.store.list(&request).await.expect("a reply").next;
            if request.from.is_none() {
                return;
            }
        }
    }

    /// Returns the incidents since the previous call, by reason.
    fn counts(&self) -> Vec<(String, u64)> {
        let counted = self.counted.snapshot().into_vec().into_iter().filter_map(|(key, _, _, value)| {
            let reason = key.key().labels().find(|label| label.key() == "reason")?.value().to_owned();
            match value {
                DebugValue::Counter(count) if key.key().name() == STORE_INCIDENTS && count > 0 => Some((reason, count)),
                _ => None,
            }
        });
        counted.collect()
    }
}

fn once(reason: &str) -> [(String, u64); 1] {
    [(reason.to_owned(), 1)]
}

fn server() -> RedisServer {
    RedisServer::builder().option("repl-diskless-sync-delay", "0").start().expect("a private redis-server")
}

fn follow(replica: &RedisServer, primary: &RedisServer) {
    replica.command(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()]).expect("REPLICAOF");
    expect_within(Duration::from_secs(20), || replica.is_in_sync());
}

#[tokio::test]
async fn a_restart_is_counted_once_however_many_connections_detect_it() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    server.kill().expect("killed");
    server.restart().expect("restarted");
    let identity = Intent::new().identity;
    while watcher.store.inspect(&identity).await.is_err() || watcher.store.list(&List::first(None)).await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    watcher.use_all_connections().await;
    assert_eq!(watcher.counts(), once("restart"));
    watcher.use_all_connections().await;
    assert_eq!(watcher.counts(), []);
}

#[tokio::test]
async fn a_demotion_followed_by_a_promotion_counts_as_a_failover() {
    let other = server();
    let server = server();
    let watcher = Watcher::of(&server).await;
    follow(&server, &other);
    watcher.poll().await;
    assert_eq!(watcher.counts(), [], "a replica owns no records");
    server.command(&["REPLICAOF", "NO", "ONE"]).expect("REPLICAOF");
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("failover"));
}

#[tokio::test]
async fn on_a_cluster_a_promotion_counts_as_one_failover_and_a_slot_migration_does_not() {
    let cluster = Cluster::start(3, 1).expect("a private cluster");
    let watcher = Watcher::of(&cluster.masters[0]).await;
    cluster.begin_move(6000..6100, 1, 2).expect("the migration starts");
    cluster.end_move(6000..6100, 1, 2).expect("the migration finishes");
    watcher.use_all_connections().await;
    assert_eq!(watcher.counts(), []);

    cluster.replicas[0].accepts(&["CLUSTER", "FAILOVER"]).expect("accepted");
    expect_within(Duration::from_secs(20), || cluster.replicas[0].info("replication").contains("role:master"));
    // A listing fails while the primaries disagree.
    let sees_failover = |node| {
        let nodes = reply(node, "CLUSTER NODES");
        nodes.lines().any(|line| line.contains(&format!(":{}@", cluster.masters[0].port())) && line.contains("slave"))
    };
    expect_within(Duration::from_secs(20), || cluster.nodes().all(sees_failover));
    let mut counted = Vec::new();
    let until_counted = async {
        while counted.is_empty() {
            watcher.poll().await;
            counted = watcher.counts();
        }
    };
    tokio::time::timeout(Duration::from_secs(20), until_counted).await.expect("the failover is seen");
    watcher.poll().await;
    counted.extend(watcher.counts());
    assert_eq!(counted, once("failover"));
}

#[tokio::test]
async fn adding_a_first_replica_is_not_an_incident() {
    let other = server();
    let server = server();
    let watcher = Watcher::of(&server).await;
    follow(&other, &server);
    watcher.poll().await;
    assert_eq!(watcher.counts(), []);
}

#[tokio::test]
async fn evictions_are_counted_only_when_the_servers_total_increases() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    for option in [["maxmemory-policy", "allkeys-random"], ["maxmemory", "1"]] {
        server.command(&["SET", "key", "value"]).expect("SET");
        server.command(&[["CONFIG", "SET"], option].concat()).expect("CONFIG SET");
    }
    server.command(&["SET", "key", "value"]).expect("SET or OOM");
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("eviction"));
    watcher.poll().await;
    assert_eq!(watcher.counts(), []);
}

#[tokio::test]
async fn evictions_are_counted_without_a_sampler_and_an_idle_store_sends_nothing() {
    let server = server();
    let watcher = Watcher::of(&server).await;
    let wait_a_minute = async || {
        tokio::time::pause();
        tokio::time::advance(Duration::from_mins(1)).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(100)).await;
    };
    server.accepts(&["SET", "key", "value"]).expect("SET");
    server.accepts(&["CONFIG", "SET", "maxmemory-policy", "allkeys-random"]).expect("CONFIG SET");
    server.accepts(&["CONFIG", "SET", "maxmemory", "1"]).expect("CONFIG SET");
    server.command(&["SET", "key", "value"]).expect("SET or OOM");
    wait_a_minute().await;
    let counted = async {
        while watcher.counts() != once("eviction") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(25), counted).await.expect("the eviction is counted");

    server.accepts(&["CONFIG", "RESETSTAT"]).expect("CONFIG RESETSTAT");
    wait_a_minute().await;
    assert!(!server.info("commandstats").contains("cmdstat_info"));
}

#[tokio::test]
async fn a_server_that_denies_info_is_not_sent_it_again_and_still_serves_requests() {
    let server = server();
    server.command(&["ACL", "SETUSER", "default", "-info"]).expect("ACL");
    let watcher = Watcher::of(&server).await;
    let monitor = Monitor::start(&server).expect("a monitor");
    watcher.poll().await;
    watcher.store.inspect(&Intent::new().identity).await.expect("a reply");
    monitor.sync().expect("the monitor");
    let names: Vec<_> = monitor.client_commands().expect("the monitor").iter().map(Command::name).collect();
    assert_eq!(names, ["SCAN", "GET"]);
    assert_eq!(watcher.counts(), []);
}

#[tokio::test]
async fn every_primary_that_sentinels_switch_to_is_one_failover() {
    let first = server();
    let late_replica = server();
    let empty = server();
    let sentinels = Monitors::of(&first);
    let watcher = Watcher::new(sentinels.store()).await;
    follow(&late_replica, &first);
    for next in [&late_replica, &empty, &first] {
        sentinels.switch_to(next);
        next.accepts(&["REPLICAOF", "NO", "ONE"]).expect("REPLICAOF");
        watcher.poll().await;
        watcher.use_all_connections().await;
        assert_eq!(watcher.counts(), once("failover"));
    }
}

#[tokio::test]
async fn a_cluster_failover_is_counted_without_info() {
    let cluster = Cluster::start(1, 1).expect("a private cluster");
    for node in cluster.nodes() {
        node.accepts(&["ACL", "SETUSER", "default", "-info"]).expect("ACL");
    }
    let watcher = Watcher::of(&cluster.masters[0]).await;
    cluster.masters[0].kill().expect("a kill");
    promote(&cluster.replicas[0]);
    watcher.poll().await;
    assert_eq!(watcher.counts(), once("failover"));
}
