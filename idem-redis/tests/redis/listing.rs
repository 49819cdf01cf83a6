//! A listing is complete or fails.

use std::collections::BTreeSet;
use std::time::Duration;

use deadpool_redis::{Config, Runtime};
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use idem_core::Store;
use idem_core::conformance::Intent;
use idem_core::protocol::{ClaimReply, Found, InspectReply, List};
use idem_core::record::Ending;
use idem_redis::RedisStore;
use test_support::{Cluster, Proxy, RedisServer, expect_within};

use crate::callers::MAX_WAIT;
use crate::servers::{Monitors, patient, patient_store, promote, reply, run, server};

/// Enough for several pages on one server.
const MANY: usize = 1200;

fn store_at(server: &RedisServer) -> RedisStore {
    patient_store(&server.url())
}

async fn fill(server: &RedisServer, count: usize) {
    let store = store_at(server);
    store.ready().await.unwrap();
    let claim = async |number: usize| {
        let mut claim = Intent::of(&number.to_string()).claim();
        claim.ttl = 600_000;
        store.claim(&claim).await
    };
    try_join_all((0..count).map(claim)).await.unwrap();
}

/// Counts the distinct records, and runs `meanwhile` after the first page.
async fn count(store: &RedisStore, meanwhile: impl FnOnce()) -> Result<usize, String> {
    let mut request = List::first(None);
    let mut found = BTreeSet::new();
    let mut meanwhile = Some(meanwhile);
    loop {
        let page = store.list(&request).await.map_err(|error| format!("{error:?}"))?;
        found.extend(page.found.iter().map(|found| found.identity.text().to_owned()));
        request.from = page.next;
        if page.next.is_none() {
            return Ok(found.len());
        }
        if let Some(meanwhile) = meanwhile.take() {
            meanwhile();
        }
    }
}

#[track_caller]
fn assert_fails(listed: Result<usize, String>, cause: &str) {
    let error = listed.unwrap_err();
    assert!(error.contains(cause), "{error}");
}

/// Returns the number of scripts that the server has run since its statistics were reset.
fn scripts(server: &RedisServer) -> usize {
    let stats = server.info("commandstats");
    let calls = |line: &str| line.strip_prefix("cmdstat_eval")?.split(['=', ',']).nth(1)?.parse::<usize>().ok();
    stats.lines().filter_map(calls).sum()
}

#[tokio::test]
async fn only_the_records_that_are_not_finished_take_a_script_and_a_round_trip() {
    let server = server();
    let proxy = Proxy::start(server.port()).unwrap();
    let store = patient_store(&proxy.url());
    let key = |name: &str| format!("idem:{{conformance::{name}}}");
    for (number, ending) in (0..40).zip([Ending::Completed, Ending::Failed].into_iter().cycle()) {
        let intent = Intent::of(&format!("finished-{number}"));
        let claim = intent.claim();
        let ClaimReply::Acquired(grant) = store.claim(&claim).await.unwrap() else { panic!("a new key") };
        let mut result = intent.complete(&claim, grant, "1".repeat(1 + 10 * number), false);
        result.ending = ending;
        result.retention = 600_000;
        store.complete(&result).await.unwrap();
    }
    let list = async || {
        run(&server, "CONFIG RESETSTAT");
        let before = proxy.round_trips();
        let found = store.list(&List::first(None)).await.unwrap().found;
        let cost = (scripts(&server), proxy.round_trips() - before);
        let untimed = |reply| match reply {
            InspectReply::Known(it) => Ok((it.status.as_str(), it.fence, it.attempt, it.expires_in.is_some())),
            other => Err(other),
        };
        for Found { identity, reply } in &found {
            assert_eq!(untimed(*reply), untimed(store.inspect(identity).await.unwrap()), "{}", identity.text());
        }
        (found.len(), cost)
    };
    let (records, (scripts, round_trips)) = list().await;
    assert_eq!((records, scripts), (40, 0));

    let mut running = Intent::of("running").claim();
    (running.lease, running.ttl) = (300_000, 600_000);
    store.claim(&running).await.unwrap();
    run(&server, &format!("PERSIST {}", key("finished-0")));
    run(&server, &format!("RPUSH {} 1", key("list")));
    run(&server, &format!("SET {} 1C EX 600", key("short")));
    server.accepts(&["SET", &key("empty"), "", "EX", "600"]).unwrap();
    let (records, (scripts, more_round_trips)) = list().await;
    assert_eq!((records, scripts), (44, 5));
    assert_eq!(more_round_trips, round_trips + 1);
}

#[tokio::test]
async fn restricted_users_and_pools_never_list_a_part_of_a_cluster() {
    let cluster = Cluster::start(3, 0).unwrap();
    let seed = &cluster.masters[0];
    fill(seed, 30).await;
    let restrict = |rule| cluster.nodes().for_each(|node| run(node, &format!("ACL SETUSER default {rule} +acl")));
    restrict("-@dangerous +cluster|slots +cluster|nodes");
    assert_eq!(count(&store_at(seed), || ()).await, Ok(30));
    let pool = Config::from_url(seed.url()).create_pool(Some(Runtime::Tokio1)).unwrap();
    assert_fails(count(&RedisStore::new(pool), || ()).await, "MOVED");
    restrict("+info -cluster +cluster|slots");
    assert_eq!(count(&store_at(seed), || ()).await, Ok(30));
    assert_fails(count(&store_at(seed), || restrict("-cluster")).await, "CLUSTER SLOTS");
}

#[tokio::test]
async fn a_cluster_failover_fails_the_listing() {
    let cluster = Cluster::start(1, 1).unwrap();
    let old = &cluster.masters[0];
    let new = &cluster.replicas[0];
    fill(old, MANY).await;
    expect_within(MAX_WAIT, || new.info("keyspace").contains(&format!("keys={MANY},")));
    let store = store_at(old);
    let fail_over = || {
        promote(new);
        expect_within(MAX_WAIT, || old.is_in_sync());
    };
    assert_fails(count(&store, fail_over).await, "TopologyChanged");
    assert_eq!(count(&store, || ()).await, Ok(MANY));
}

#[tokio::test]
async fn a_slot_migration_fails_the_listing() {
    let cluster = Cluster::start(2, 0).unwrap();
    fill(&cluster.masters[0], 30).await;
    let store = store_at(&cluster.masters[0]);
    // The slot moves to the primary that is scanned first.
    let to = usize::from(cluster.masters[1].port() < cluster.masters[0].port());
    let mut keys = (0..30).map(|number| format!("idem:{{conformance::{number}}}"));
    let slot = [cluster.slot_of(&keys.find(|key| cluster.master_of(key).unwrap() != to).unwrap()).unwrap()];
    let migrate = || {
        cluster.begin_move(slot, 1 - to, to).unwrap();
        cluster.end_move(slot, 1 - to, to).unwrap();
    };
    assert_fails(count(&store, migrate).await, "TopologyChanged");
    assert_eq!(count(&store, || ()).await, Ok(30));

    cluster.begin_move(slot, to, 1 - to).unwrap();
    assert_fails(count(&store, || ()).await, "TopologyChanged");
    cluster.nodes().for_each(|node| run(node, "ACL SETUSER default -cluster +cluster|slots"));
    assert_fails(count(&store, || ()).await, "TopologyChanged");
}

#[tokio::test]
async fn a_user_without_cluster_nodes_can_list_after_a_migration_but_not_during_one() {
    const USER: &str = "ACL SETUSER app on >password resetkeys ~idem:* resetchannels -@all +set +get +pttl +pexpire +del \
        +eval +evalsha +info +wait +scan +getrange +exists +cluster|slots +asking";
    let cluster = Cluster::start(2, 0).unwrap();
    cluster.nodes().for_each(|node| run(node, USER));
    fill(&cluster.masters[0], 30).await;
    let url = cluster.masters[0].url().replace("//", "//app:password@");
    let key = "idem:{conformance::0}";
    let slot = [cluster.slot_of(key).unwrap()];
    let home = cluster.master_of(key).unwrap();
    let away_and_back = || {
        for from in [home, 1 - home] {
            cluster.begin_move(slot, from, 1 - from).unwrap();
            cluster.end_move(slot, from, 1 - from).unwrap();
            let epoch = |at: usize| {
                let info = reply(&cluster.masters[at], "CLUSTER INFO");
                info.lines().find(|line| line.starts_with("cluster_current_epoch")).map(str::to_owned)
            };
            expect_within(MAX_WAIT, || epoch(0) == epoch(1));
        }
    };
    let listed = count(&RedisStore::from_url(&url).unwrap(), away_and_back).await;
    for permission in ["+info", "-info"] {
        cluster.nodes().for_each(|node| run(node, &format!("ACL SETUSER app {permission}")));
        let store = idem_redis::RedisStoreBuilder::from_url(&url).unwrap().allow_eviction().build().unwrap();
        store.ready().await.unwrap();
        assert_eq!(count(&store, || ()).await, Ok(30));
        assert_fails(count(&store, || cluster.begin_move(slot, home, 1 - home).unwrap()).await, "TopologyChanged");
        cluster.nodes().for_each(|node| run(node, &format!("CLUSTER SETSLOT {} STABLE", slot[0])));
    }
    assert_fails(listed, "TopologyChanged");
}

#[tokio::test]
async fn a_listing_survives_a_reconnect_but_not_a_restart() {
    let server = server();
    fill(&server, MANY).await;
    let store = store_at(&server);
    assert_eq!(count(&store, || run(&server, "CLIENT KILL TYPE normal")).await, Ok(MANY));
    assert_fails(count(&store, || server.restart().unwrap()).await, "TopologyChanged");
    assert_eq!(count(&store, || ()).await, Ok(MANY));
}

#[tokio::test]
async fn a_sentinel_failover_fails_the_listing() {
    let old = server();
    let new = server();
    fill(&old, MANY).await;
    let sentinels = Monitors::of(&old);
    assert_fails(count(&sentinels.store(), || sentinels.switch_to(&new)).await, "TopologyChanged");
}

#[tokio::test]
async fn the_stream_fetches_pages_on_demand_and_ends_after_an_error() {
    let server = server();
    fill(&server, MANY).await;
    let expire_leases = "for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('PEXPIRE', key, 300000) end";
    server.accepts(&["EVAL", expire_leases, "0"]).unwrap();
    let engine = patient(store_at(&server));
    assert_eq!(engine.unresolved("conformance", Duration::ZERO).await.unwrap().len(), MANY);

    let mut stream = engine.unresolved_stream("conformance", Duration::ZERO);
    stream.next().await.unwrap().unwrap();
    run(&server, "ACL SETUSER default -getrange");
    let mut rest: Vec<_> = stream.collect().await;
    rest.pop().unwrap().unwrap_err();
    assert!(rest.len() < MANY / 2 && rest.iter().all(Result::is_ok));
}
