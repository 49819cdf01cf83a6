//! A running process reaches the same primary as a new one, and never writes to the wrong kind of server.

use std::net::TcpListener;
use std::time::Duration;
use std::{fs, thread};

use idem_core::{Engine, Error, ErrorKind, Policy};
use idem_redis::RedisStore;
use test_support::{Cluster, Direction, Proxy, RedisServer, expect_within};
use tokio::time::{sleep, timeout};

use crate::callers::{MAX_WAIT, call, engine_at, until_it_succeeds};
use crate::cluster::calls::key_on;
use crate::servers::{Monitors, PRIMARY, has_record, patient, promote, reply, run, sentinel, server};

/// After this pause, a call has to query the sentinels again.
const IDLE: Duration = Duration::from_millis(1100);

fn through_proxies(sentinels: &Monitors) -> ([Proxy; 3], RedisStore) {
    let proxies = sentinels.0.each_ref().map(|sentinel| Proxy::start(sentinel.port()).unwrap());
    let store = RedisStore::from_sentinels(proxies.iter().map(Proxy::url), PRIMARY).unwrap();
    (proxies, store)
}

#[tokio::test]
async fn sentinels_are_followed_after_their_epoch_is_reset() {
    let old = server();
    let new = server();
    let sentinels = Monitors::of(&old);
    let engine = patient(sentinels.store());
    call(&engine, "before").await.unwrap();
    sentinels.switch_to(&new);
    sleep(IDLE).await;
    assert!(call(&engine, "after").await.unwrap());
    assert!(!call(&patient(sentinels.store()), "after").await.unwrap(), "it ran in both processes");
}

#[tokio::test]
async fn a_majority_outvotes_a_higher_epoch() {
    let old = server();
    let new = server();
    let sentinels = Monitors([sentinel(&old, 9), sentinel(&new, 0), sentinel(&new, 0)]);
    call(&patient(sentinels.store()), "k").await.unwrap();
    assert!(has_record(&new, "k"));
}

#[tokio::test]
async fn a_stale_sentinel_is_ignored_when_the_majority_disappears() {
    let old = server();
    let new = server();
    let sentinels = Monitors([sentinel(&old, 1), sentinel(&new, 2), sentinel(&new, 2)]);
    let engine = patient(sentinels.store());
    call(&engine, "k").await.unwrap();
    sentinels.0[1].kill().unwrap();
    sentinels.0[2].kill().unwrap();
    sleep(IDLE).await;
    assert!(!call(&engine, "k").await.unwrap());
}

#[tokio::test]
async fn stale_sentinel_connections_do_not_hide_a_failover() {
    for is_frozen in [false, true] {
        let old = server();
        let new = server();
        let before = Monitors::of(&old);
        let after = sentinel(&new, 6);
        let (proxies, store) = through_proxies(&before);
        let engine = patient(store);
        call(&engine, "before").await.unwrap();
        sleep(IDLE).await;
        for (proxy, sentinel) in proxies.iter().zip(&before.0) {
            proxy.retarget(after.port());
            if is_frozen { sentinel.freeze().unwrap() } else { proxy.cut() }
        }
        call(&engine, "after").await.unwrap();
        assert!(has_record(&new, "after"), "frozen: {is_frozen}");
    }
}

#[tokio::test]
async fn frozen_sentinels_fail_no_call_on_a_healthy_primary() {
    let primary = server();
    let sentinels = Monitors::of(&primary);
    let engine = Engine::new(sentinels.store());
    engine.ready().await.unwrap();
    for frozen in [2, 2, 2, 3, 3] {
        for sentinel in &sentinels.0[..frozen] {
            sentinel.freeze().unwrap();
        }
        sleep(IDLE).await;
        call(&engine, "k").await.unwrap();
    }
}

#[tokio::test]
async fn frozen_sentinels_do_not_stop_lease_renewals() {
    const LEASE: Duration = Duration::from_secs(5);
    let primary = server();
    let sentinels = Monitors::of(&primary);
    // With this timeout, a call waits longer for the sentinels than a renewal may take.
    let engine = patient(sentinels.store());
    let other = patient(RedisStore::from_url(&primary.url()).unwrap());
    let body = async |_| {
        for sentinel in &sentinels.0 {
            sentinel.freeze().unwrap();
        }
        sleep(LEASE + IDLE).await;
        assert_eq!(call(&other, "k").await.map_err(|error| error.kind()), Err(ErrorKind::InFlight));
        Ok::<_, Error>(())
    };
    engine.operation("topology").policy(Policy::new().lease(LEASE)).key("k").fingerprint(&()).run(body).await.unwrap();
    assert!(!call(&other, "k").await.unwrap());
}

#[tokio::test]
async fn distant_sentinels_work_with_a_longer_timeout() {
    let primary = server();
    let sentinels = Monitors::of(&primary);
    let (proxies, store) = through_proxies(&sentinels);
    for proxy in &proxies {
        proxy.delay(Direction::ToClient, Duration::from_millis(300));
    }
    let engine = patient(store);
    assert!(call(&engine, "k").await.unwrap());
    engine.ready().await.unwrap();
}

#[test]
fn a_refresh_on_a_parked_runtime_blocks_no_other_runtime() {
    let old = server();
    let new = server();
    let sentinels = Monitors::of(&old);
    let (proxies, store) = through_proxies(&sentinels);
    let engine = patient(store);
    let [parked, other] = [(); 2].map(|()| tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap());
    let hold = |on| proxies.iter().for_each(|proxy| proxy.hold(Direction::ToClient, on));
    parked.block_on(call(&engine, "before")).unwrap();
    thread::sleep(IDLE);
    hold(true);
    parked.block_on(async { timeout(Duration::from_millis(50), call(&engine, "cancelled")).await }).unwrap_err();
    hold(false);
    sentinels.switch_to(&new);
    thread::sleep(IDLE);
    assert!(other.block_on(call(&engine, "after")).unwrap());
    assert!(has_record(&new, "after"));
    assert!(!parked.block_on(call(&engine, "after")).unwrap(), "the outdated refresh was applied");
}

#[tokio::test]
async fn a_writable_replica_is_never_used() {
    let primary = server();
    let replica = server();
    run(&replica, "CONFIG SET replica-read-only no");
    run(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    expect_within(MAX_WAIT, || replica.is_in_sync());
    let sentinels = Monitors::of(&replica);
    for permission in ["+info", "-info"] {
        run(&replica, &format!("ACL SETUSER default {permission}"));
        for store in [sentinels.store(), RedisStore::from_url(&replica.url()).unwrap()] {
            let error = call(&patient(store), "k").await.unwrap_err();
            assert!(format!("{error:?}").contains("READONLY"), "{error:?}");
        }
    }
    assert!(!has_record(&replica, "k"));
}

fn assign_all_slots(node: &RedisServer) {
    let slots: Vec<_> = (0..16_384).map(|slot| slot.to_string()).collect();
    run(node, &format!("CLUSTER ADDSLOTS {}", slots.join(" ")));
    expect_within(MAX_WAIT, || reply(node, "CLUSTER INFO").contains("cluster_state:ok"));
}

#[tokio::test]
async fn the_slot_map_of_another_cluster_at_a_replicas_address_is_ignored() {
    let cluster = Cluster::start(1, 1).unwrap();
    let engine = patient(RedisStore::from_url(&cluster.masters[0].url()).unwrap());
    engine.ready().await.unwrap();
    cluster.masters[0].kill().unwrap();
    run(&cluster.replicas[0], "CLUSTER RESET HARD");
    assign_all_slots(&cluster.replicas[0]);
    assert!(engine.ready().await.unwrap_err().to_string().contains("another cluster"));
    call(&engine, "k").await.unwrap_err();
    assert!(!has_record(&cluster.replicas[0], "k"));
}

#[tokio::test]
async fn a_standalone_server_at_a_cluster_nodes_address_is_never_used() {
    let standalone = server();
    let proxy = Proxy::start(standalone.port()).unwrap();
    let node = RedisServer::builder().option("cluster-enabled", "yes");
    let node = node.option("cluster-announce-port", &proxy.port().to_string()).start().unwrap();
    assign_all_slots(&node);
    proxy.retarget(node.port());
    let engine = engine_at(&proxy.url());
    engine.ready().await.unwrap();
    until_it_succeeds(&engine, "k").await;
    proxy.retarget(standalone.port());
    proxy.cut();
    call(&engine, "k").await.unwrap_err();
    assert!(!has_record(&standalone, "k"));
    assert!(engine.ready().await.unwrap_err().to_string().contains("not in cluster mode"));
}

#[tokio::test]
async fn a_replica_provides_the_slot_map_after_the_only_seed_is_gone() {
    let cluster = Cluster::start(1, 1).unwrap();
    let engine = engine_at(&cluster.masters[0].url());
    engine.ready().await.unwrap();
    cluster.masters[0].kill().unwrap();
    promote(&cluster.replicas[0]);
    until_it_succeeds(&engine, "k").await;
    assert!(has_record(&cluster.replicas[0], "k"));
}

#[tokio::test]
async fn a_primary_that_was_removed_while_idle_fails_no_call() {
    let cluster = Cluster::start(1, 1).unwrap();
    let old = &cluster.masters[0];
    let new = &cluster.replicas[0];
    let engine = patient(RedisStore::from_url(&new.url()).unwrap());
    engine.ready().await.unwrap();
    promote(new);
    expect_within(MAX_WAIT, || old.is_in_sync());
    run(old, "CLUSTER RESET HARD");
    assert!(call(&engine, "k").await.unwrap());
}

#[tokio::test]
async fn a_primary_that_lost_the_cluster_bus_is_not_trusted_for_the_slot_map() {
    let cluster = Cluster::start(2, 2).unwrap();
    let at = usize::from(cluster.masters[1].port() < cluster.masters[0].port());
    let isolated = &cluster.masters[at];
    let key = key_on(&cluster, at, "k");
    let engine = engine_at(&isolated.url());
    engine.ready().await.unwrap();

    let id = reply(isolated, "CLUSTER MYID");
    isolated.kill().unwrap();
    promote(&cluster.replicas[at]);
    let others: Vec<&RedisServer> = cluster.nodes().filter(|node| node.port() != isolated.port()).collect();
    // It restarts with its old view of the cluster, but its bus connections lead nowhere.
    let nowhere = TcpListener::bind("127.0.0.1:0").unwrap();
    let path = isolated.dir().join("nodes.conf");
    let mut view = fs::read_to_string(&path).unwrap();
    for node in others {
        // Newer servers may have learned this through gossip already.
        reply(node, &format!("CLUSTER FORGET {id}"));
        view =
            view.replace(&format!("@{}", node.port() + 10_000), &format!("@{}", nowhere.local_addr().unwrap().port()));
    }
    fs::write(path, view).unwrap();
    isolated.restart().unwrap();
    expect_within(MAX_WAIT, || reply(isolated, "CLUSTER NODES").matches(",fail").count() == 3);
    expect_within(MAX_WAIT, || reply(isolated, "CLUSTER INFO").contains("cluster_state:fail"));

    for engine in [engine, engine_at(&isolated.url())] {
        until_it_succeeds(&engine, &key).await;
    }
    assert!(has_record(&cluster.replicas[at], &key));
}
