//! Calls on a cluster.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use idem_core::conformance::{self, Intent};
use idem_core::protocol::List;
use idem_core::{Engine, Store};
use idem_redis::RedisStore;
use test_support::{Cluster, Monitor, Proxy, RedisServer, Reply, expect_within};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::callers::{Callers, MAX_WAIT, call, engine_at, record_of, until_it_succeeds};
use crate::servers::{patient, patient_store, without_timeouts};

const DOCUMENT: &str = include_str!("../../../../docs/operating-redis.md");

fn cluster(primaries: usize, replicas: usize) -> Cluster {
    Cluster::start(primaries, replicas).expect("a private cluster")
}

/// Returns the first key with the prefix `name` whose record is on this primary.
pub(crate) fn key_on(cluster: &Cluster, primary: usize, name: &str) -> String {
    let is_there = |key: &String| cluster.master_of(&record_of(key)).expect("its slot") == primary;
    (0..1000).map(|number| format!("{name}-{number}")).find(is_there).expect("a key on this primary")
}

/// Returns how often the primaries have replied with this error code.
fn errors(cluster: &Cluster, code: &str) -> u64 {
    let field = format!("errorstat_{code}:count=");
    let count = |primary: &RedisServer| {
        let stats = primary.info("errorstats");
        stats.lines().find_map(|line| line.strip_prefix(&field)?.trim().parse::<u64>().ok()).unwrap_or_default()
    };
    cluster.masters.iter().map(count).sum()
}

async fn open_all_connections(cluster: &Cluster, engine: &Engine) {
    for primary in 0..cluster.masters.len() {
        call(engine, &key_on(cluster, primary, "open")).await.expect("executed");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_call_is_two_commands_once_the_slot_map_is_known() {
    let cluster = cluster(3, 0);
    let engine = patient(RedisStore::from_url(&cluster.masters[0].url()).expect("a URL"));
    let complete = cluster.masters[0].completion_command();
    let monitors: Vec<_> = cluster.masters.iter().map(|primary| Monitor::start(primary).expect("a monitor")).collect();
    let seen = || {
        let each = monitors.iter().flat_map(|monitor| monitor.take().expect("the monitor"));
        each.map(|command| command.name()).collect::<Vec<_>>()
    };

    let began = Instant::now();
    let calls: Vec<_> = (0..64).map(|number| format!("at once {number}")).collect();
    for ended in join_all(calls.iter().map(|key| call(&engine, key))).await {
        assert!(ended.expect("executed"));
    }
    // Usually 40 or more, but fewer if the slot map arrived before the last calls started.
    assert!(errors(&cluster, "MOVED") > 0, "no call was redirected");
    // The slot map is fetched in the background, so the calls can finish first.
    let mut fetches = 0;
    expect_within(MAX_WAIT, || {
        fetches += seen().iter().filter(|name| *name == "CLUSTER").count();
        fetches > 0
    });
    let most = 1 + began.elapsed().as_millis() / 100;
    assert!((1..=most).contains(&(fetches as u128)), "the slot map was fetched {fetches} times");

    open_all_connections(&cluster, &engine).await;
    let keys: Vec<_> = (0..3).map(|primary| key_on(&cluster, primary, "counted")).collect();
    seen();
    for key in &keys {
        assert!(call(&engine, key).await.expect("executed"));
        assert_eq!(seen(), ["SET", complete]);
    }
    for key in &keys {
        assert!(!call(&engine, key).await.expect("replayed"));
        assert_eq!(seen(), ["SET"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_migration_fails_no_call_and_runs_no_body_twice() {
    let cluster = cluster(2, 0);
    let engine = engine_at(&cluster.masters[0].url());
    let callers = Callers::start(&engine, 8);
    let slots = 0..1500;
    cluster.begin_move(slots.clone(), 0, 1).expect("the migration starts");
    // New keys are now redirected to the target primary.
    expect_within(MAX_WAIT, || errors(&cluster, "ASK") > 20);
    // Count before any slot moves, because the store may have a new slot map by the time the last one has.
    let moved = errors(&cluster, "MOVED");
    cluster.end_move(slots, 0, 1).expect("the migration finishes");
    expect_within(MAX_WAIT, || errors(&cluster, "MOVED") > moved);
    for called in callers.stop().await.into_iter().flatten() {
        assert!(called.result.expect("executed"));
        assert!(!call(&engine, &called.key).await.expect("replayed"), "{} ran twice", called.key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_primary_blocks_no_other_shard_and_its_replica_takes_over() {
    let cluster = cluster(3, 3);
    let engine = engine_at(&cluster.masters[0].url());
    let untimed = without_timeouts(RedisStore::from_url(&cluster.masters[0].url()).expect("a URL"));
    open_all_connections(&cluster, &engine).await;
    open_all_connections(&cluster, &untimed).await;
    let [frozen, moved] = [key_on(&cluster, 0, "frozen"), key_on(&cluster, 1, "moved")];
    let others = [moved.clone(), key_on(&cluster, 1, "healthy"), key_on(&cluster, 2, "healthy")];
    let slot = [cluster.slot_of(&record_of(&moved)).expect("its slot")];
    cluster.masters[0].freeze().expect("a freeze");
    let waits = tokio::spawn({
        let engine = engine.clone();
        let frozen = frozen.clone();
        async move { until_it_succeeds(&engine, &frozen).await }
    });
    let hangs = tokio::spawn({
        let untimed = untimed.clone();
        async move { call(&untimed, &frozen).await }
    });
    cluster.begin_move(slot, 1, 2).expect("the migration starts");
    cluster.end_move(slot, 1, 2).expect("the migration finishes");
    loop {
        for key in &others {
            let called = timeout(MAX_WAIT, call(&untimed, key)).await;
            called.expect("the call does not wait for the frozen primary").expect("a healthy primary");
        }
        if waits.is_finished() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    waits.await.expect("the replica has taken over");
    hangs.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_planned_failover_loses_no_result() {
    let cluster = cluster(2, 1);
    let engine = engine_at(&cluster.masters[0].url());
    let callers = Callers::start(&engine, 8);
    let new = &cluster.replicas[0];
    new.accepts(&["CLUSTER", "FAILOVER"]).expect("accepted");
    expect_within(MAX_WAIT, || new.info("replication").contains("role:master"));
    until_it_succeeds(&engine, &key_on(&cluster, 0, "after")).await;
    for called in callers.stop().await.into_iter().flatten().filter(|called| called.result.is_ok()) {
        assert!(!call(&engine, &called.key).await.expect("replayed"), "{} was lost", called.key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_connections_are_replaced_under_64_callers() {
    let cluster = cluster(3, 0);
    let engine = without_timeouts(RedisStore::from_url(&cluster.masters[0].url()).expect("a URL"));
    open_all_connections(&cluster, &engine).await;
    let (report, mut ended) = mpsc::unbounded_channel();
    let mut callers = JoinSet::new();
    for caller in 0..64 {
        let engine = engine.clone();
        let report = report.clone();
        callers.spawn(async move {
            for number in 0..u32::MAX {
                let _ = report.send((caller, call(&engine, &format!("{caller}-{number}")).await));
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
    for _ in 0..3 {
        for primary in &cluster.masters {
            primary.accepts(&["CLIENT", "KILL", "TYPE", "normal"]).expect("CLIENT KILL");
        }
        while let Ok((_, result)) = ended.try_recv() {
            assert!(result.expect("executed"));
        }
        // A few callers may hang: a command that is queued just as its connection ends is resent only after a timeout.
        let mut calls = [0; 64];
        let most_continue = async {
            while calls.iter().filter(|calls| **calls >= 10).count() < 48 {
                let (caller, result) = ended.recv().await.expect("a sender");
                assert!(result.expect("executed"));
                calls[caller] += 1;
            }
        };
        timeout(MAX_WAIT, most_continue).await.expect("most callers continue without a timeout");
    }
}

/// Simulates one endpoint in front of all nodes. It now routes to another node, and the old node redirects to that same
/// endpoint.
#[tokio::test(flavor = "multi_thread")]
async fn a_redirect_to_the_same_address_opens_a_new_connection() {
    let cluster = cluster(2, 0);
    let [old, new] = &cluster.masters[..] else { panic!("two primaries") };
    let proxy = Proxy::start(old.port()).expect("a proxy");
    let port = proxy.url().rsplit_once(':').expect("a port").1.to_owned();
    new.accepts(&["CONFIG", "SET", "cluster-announce-port", &port]).expect("CONFIG SET");
    let engine = engine_at(&proxy.url());
    call(&engine, &key_on(&cluster, 0, "first")).await.expect("executed");
    let key = key_on(&cluster, 1, "moved");
    let redirects_to_proxy = || {
        let reply = old.command(&["GET", &record_of(&key)]).expect("a reply");
        matches!(reply, Reply::Error(text) if text.ends_with(&port))
    };
    expect_within(MAX_WAIT, redirects_to_proxy);
    // A connection that was just made would not be replaced.
    tokio::time::sleep(Duration::from_secs(1)).await;
    proxy.retarget(new.port());
    assert!(call(&engine, &key).await.expect("executed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_works_with_and_without_the_cluster_acl_permissions() {
    let cluster = cluster(2, 0);
    let acl = DOCUMENT.lines().find(|line| line.starts_with("ACL SETUSER")).expect("the documented user");
    let for_listings = "+scan +getrange +exists";
    let for_clusters = "+cluster|slots +asking";
    assert!(DOCUMENT.contains(for_clusters));
    let url = cluster.masters[0].url().replace("redis://", "redis://app:password@");
    for acl in [[acl, for_listings].join(" "), ["ACL SETUSER app", for_clusters].join(" ")] {
        for primary in &cluster.masters {
            primary.accepts(&acl.split(' ').collect::<Vec<_>>()).expect("ACL");
        }
        let store = RedisStore::from_url(&url).expect("a URL");
        conformance::claim::all(&store).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_listing_returns_the_records_of_every_primary_once() {
    let cluster = cluster(3, 0);
    let store = patient_store(&cluster.masters[0].url());
    let mut claimed = BTreeSet::new();
    for number in 0..1500 {
        let intent = Intent::of(&format!("listed {number}"));
        store.claim(&intent.claim()).await.expect("a reply");
        claimed.insert(intent.identity.text().to_owned());
    }
    // A new store, which has no slot map yet.
    let store = RedisStore::from_url(&cluster.masters[0].url()).expect("a URL");
    let mut request = List::first(None);
    let mut found = Vec::new();
    let mut pages = 0;
    loop {
        let page = store.list(&request).await.expect("a reply");
        pages += 1;
        found.extend(page.found.iter().map(|found| found.identity.text().to_owned()));
        request.from = page.next;
        if page.next.is_none() {
            break;
        }
    }
    assert!(pages > 3, "{pages}");
    assert_eq!(found.len(), claimed.len());
    assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), claimed);
}
