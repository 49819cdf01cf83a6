//! With sentinels, payments ask the replicas that are missing whether one has been promoted.

use futures_util::future::join_all;
use test_support::{free_port, relay};

use super::*;
use crate::servers::{Monitors, PRIMARY, reply, run as command};

const MANUAL: &str = include_str!("../../../../../docs/operating-redis.md");
/// A payment that waits for a new primary for only a second.
const BRIEF_PAYMENT: Policy = PAYMENT.lease(Duration::from_secs(4));

/// Returns sentinels that list `replicas` replicas of `primary`, and don't begin a failover by themselves.
async fn monitors(primary: &RedisServer, replicas: usize) -> Monitors {
    let monitors = Monitors::of(primary);
    until_listed(&monitors, replicas).await;
    monitors
}

async fn until_listed(monitors: &Monitors, replicas: usize) {
    let lists_all = |sentinel| reply(sentinel, "INFO sentinel").contains(&format!("slaves={replicas},"));
    until(|| monitors.0.iter().all(lists_all)).await;
}

/// Lets the first sentinel promote `replica`, and freezes it before it can tell the others or demote `primary`.
async fn promote_unannounced(monitors: &Monitors, primary: &RedisServer, replica: &RedisServer) {
    // The sentinel cannot publish its announcements, so the result does not depend on when it is frozen.
    for server in [primary, replica].into_iter().chain(&monitors.0) {
        acl(server, "-publish");
    }
    let connected = stat(primary, "connected_slaves:");
    until(|| monitors.0[0].accepts(&["SENTINEL", "FAILOVER", "main"]).is_ok()).await;
    until(|| replica.info("replication").contains("role:master")).await;
    monitors.0[0].freeze().unwrap();
    until_connected(primary, connected - 1).await;
}

/// Makes a replica leave its primary, but stay a replica.
async fn disconnect(replica: &RedisServer, primary: &RedisServer) {
    command(replica, &format!("REPLICAOF 127.0.0.1 {}", free_port().unwrap()));
    until_connected(primary, 0).await;
}

fn infos(server: &RedisServer) -> u64 {
    stat(server, "cmdstat_info:calls=")
}

#[tokio::test]
async fn a_replica_that_is_stopped_or_frozen_fails_no_payment() {
    for stop in [RedisServer::kill, RedisServer::freeze] {
        let (primary, replica) = synced_pair().await;
        let monitors = monitors(&primary, 1).await;
        let started_without = count_without_replica(async {
            let engine = engine_on(monitors.store());
            pay(&engine, "before").await;
            stop(&replica).unwrap();
            let before = waits(&primary);
            join_all(["a", "b", "c"].map(|key| pay(&engine, key))).await;
            assert!(waits(&primary) - before <= 8, "{}", waits(&primary) - before);
        });
        assert_eq!(started_without.await, 3);
        pay(&engine_on(monitors.store()), "in a new process").await;
    }
}

#[tokio::test]
async fn a_new_process_counts_the_payments_that_start_without_any_listed_replica() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    replica.kill().unwrap();
    until_connected(&primary, 0).await;
    assert_eq!(count_without_replica(async { pay(&engine_on(monitors.store()), "k").await }).await, 1);
}

#[tokio::test]
async fn a_node_that_was_just_added_does_not_acknowledge_for_the_promoted_replica() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    let _added = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    command(&replica, "REPLICAOF NO ONE");
    until_connected(&primary, 1).await;
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "k").await);
}

#[tokio::test]
async fn a_dead_replica_that_the_sentinels_still_list_does_not_stand_in_for_its_promoted_successor() {
    let (primary, replaced) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    replaced.kill().unwrap();
    // The sentinels find it only after ten seconds.
    let successor = replica_of(primary.port());
    until_acknowledged(&primary, 1).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    command(&successor, "REPLICAOF NO ONE");
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "k").await);
}

#[tokio::test]
async fn no_payment_starts_after_a_promotion_that_follows_a_reset_of_the_sentinels() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    monitors.run("SENTINEL RESET main");
    // This makes the store read their empty list.
    engine.ready().await.unwrap();
    command(&replica, "REPLICAOF NO ONE");
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "k").await);
}

#[tokio::test]
async fn no_payment_starts_after_the_promotion_of_a_server_that_has_no_second_replication_id() {
    let (primary, replica) = (primary(), primary());
    let ports = [&primary, &replica].map(|server| relay(server, &[("master_replid2", "something_else")]));
    set(&replica, "replica-announce-port", &ports[1].to_string());
    command(&replica, &format!("REPLICAOF 127.0.0.1 {}", primary.port()));
    until_acknowledged(&primary, 1).await;
    let monitors = Monitors::of(&primary);
    monitors.run("SENTINEL REMOVE main");
    monitors.run(&format!("SENTINEL MONITOR main 127.0.0.1 {} 9", ports[0]));
    until_listed(&monitors, 1).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    command(&replica, "REPLICAOF NO ONE");
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "k").await);
}

#[tokio::test]
async fn a_replica_that_refuses_the_login_is_logged_and_may_have_been_promoted() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    command(&primary, "ACL SETUSER app on >password ~* +@all");
    let logged = count_logged("create the Redis user on every replica", async {
        let engine = engine_on(RedisStore::from_sentinels(monitors.urls(), "redis://app:password@main").unwrap());
        pay(&engine, "before").await;
        disconnect(&replica, &primary).await;
        assert_did_not_start(run(&engine, PAYMENT, "k").await);
        pay_with_retries(&engine, "k").await;
    });
    assert_eq!(logged.await, 1);
}

#[tokio::test]
async fn preflight_warns_if_sentinels_watch_a_server_that_is_reached_by_one_url() {
    let (primary, _replica) = synced_pair().await;
    let warns = async |engine: Engine| engine.preflight().await.unwrap().to_string().contains("from_sentinels");
    assert!(!warns(engine_at(&primary.url())).await);
    let monitors = monitors(&primary, 1).await;
    until(|| stat(&primary, "pubsub_channels:") > 0).await;
    assert!(warns(engine_at(&primary.url())).await);
    assert!(!warns(engine_on(monitors.store())).await);
}

#[tokio::test]
async fn no_process_starts_a_payment_on_a_primary_that_sentinel_has_replaced() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let running = engine_on(monitors.store());
    pay(&running, "before").await;
    promote_unannounced(&monitors, &primary, &replica).await;
    assert_did_not_start(run(&running, BRIEF_PAYMENT, "running").await);
    assert_did_not_start(run(&engine_on(monitors.store()), BRIEF_PAYMENT, "in a new process").await);
}

#[tokio::test]
async fn a_migration_tool_does_not_stand_in_for_the_promoted_replica() {
    let (primary, replica) = synced_pair().await;
    // Like a tool, this follower announces no port, so Sentinel can neither promote nor reconfigure it.
    // From Redis 8, it would need a port to receive its snapshot on a second connection.
    let as_a_tool = &[("listening-port", "something-else"), ("rdb-channel-repl", "something-unused")];
    let _tool = replica_of(relay(&primary, as_a_tool));
    until_acknowledged(&primary, 2).await;
    let monitors = monitors(&primary, 2).await;
    let running = engine_on(monitors.store());
    pay(&running, "before").await;
    promote_unannounced(&monitors, &primary, &replica).await;
    assert_did_not_start(run(&running, BRIEF_PAYMENT, "running").await);
    assert_did_not_start(run(&engine_on(monitors.store()), BRIEF_PAYMENT, "in a new process").await);
}

#[tokio::test]
async fn a_replica_that_the_sentinels_do_not_list_yet_does_not_stand_in_for_the_promoted_one() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    // The sentinels find it only after ten seconds.
    let _added = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    command(&replica, "REPLICAOF NO ONE");
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "k").await);
}

#[tokio::test]
async fn a_replica_that_the_sentinels_have_marked_as_down_is_not_asked() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    monitors.run("SENTINEL SET main down-after-milliseconds 1000");
    // If it were asked, it would say that it has been promoted.
    command(&replica, "REPLICAOF NO ONE");
    acl(&replica, "-ping");
    let is_down = |sentinel: &RedisServer| {
        let mut sentinel = redis::Client::open(sentinel.url()).unwrap();
        let replicas: Vec<Vec<String>> =
            redis::cmd("SENTINEL").arg("REPLICAS").arg("main").query(&mut sentinel).unwrap();
        replicas[0].iter().any(|flags| flags.contains("s_down"))
    };
    until(|| monitors.0.iter().all(is_down)).await;
    pay(&engine_on(monitors.store()), "k").await;
}

#[tokio::test]
async fn no_payment_starts_on_a_replaced_primary_while_the_only_listed_sentinel_is_frozen() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let engine = engine_on(RedisStore::from_sentinels([monitors.0[1].url()], PRIMARY).unwrap());
    pay(&engine, "before").await;
    promote_unannounced(&monitors, &primary, &replica).await;
    monitors.0[1].freeze().unwrap();
    // The second payment begins more than five seconds after the replica has left.
    assert_did_not_start(run(&engine, PAYMENT, "first").await);
    assert_did_not_start(run(&engine, PAYMENT, "second").await);
}

#[tokio::test]
async fn concurrent_payments_share_their_questions_but_none_relies_on_an_earlier_one() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let engine = engine_on(monitors.store());
    pay(&engine, "before").await;
    disconnect(&replica, &primary).await;
    pay(&engine, "connects to the replica").await;

    let keys: Vec<_> = (0..200).map(|order| order.to_string()).collect();
    let before = [&primary, &replica].map(infos);
    join_all(keys.iter().map(|key| pay(&engine, key))).await;
    let sent = [infos(&primary) - before[0], infos(&replica) - before[1]];
    assert!(sent.iter().all(|sent| *sent < 100), "{sent:?}");

    command(&replica, "REPLICAOF NO ONE");
    assert_did_not_start(run(&engine, BRIEF_PAYMENT, "after the promotion").await);
}

#[tokio::test]
async fn with_sentinels_a_payment_reads_info_only_with_its_wait() {
    let (primary, _replica) = synced_pair().await;
    // The sentinels keep listing a backup after it has ended.
    let backup = start_backup(&primary).await;
    let monitors = monitors(&primary, 2).await;
    drop(backup);
    let engine = engine_on(monitors.store());
    for rule in ["+wait", "-wait"] {
        acl(&primary, rule);
        pay(&engine, rule).await;
        let others = || infos(&primary).saturating_sub(waits(&primary));
        let before = others();
        for order in 0..100 {
            pay(&engine, &format!("{rule}-{order}")).await;
        }
        // The sentinels read it too, and so does a new connection for a trial.
        assert!(others() < before + 50, "{rule}: {} after {before}", others());
    }
}

/// Returns the permissions that the manual lists for a user on the sentinels.
fn sentinel_permissions() -> &'static str {
    let (_, rest) = MANUAL.split_once("A user on the sentinels needs `").unwrap();
    rest.split('`').next().unwrap()
}

#[tokio::test]
async fn the_documented_users_can_ask_and_without_that_permission_the_rule_for_one_url_applies() {
    let (primary, replica) = synced_pair().await;
    let monitors = monitors(&primary, 1).await;
    let user = MANUAL.lines().find(|line| line.starts_with("ACL SETUSER app")).unwrap();
    command(&primary, user);
    command(&replica, user);
    let engine_with = async |name: &str, permissions: &str| {
        monitors.run(&format!("ACL SETUSER {name} on >secret -@all {permissions}"));
        let urls = monitors.urls().map(|url| url.replace("//", &format!("//{name}:secret@")));
        let engine = engine_on(RedisStore::from_sentinels(urls, "redis://app:password@main").unwrap());
        pay(&engine, name).await;
        let report = engine.preflight().await.unwrap();
        (engine, report.warnings().iter().any(|warning| warning.contains("grant +sentinel|replicas")))
    };
    let (asking, warns) = engine_with("full", sentinel_permissions()).await;
    assert!(!warns);
    let (blind, warns) = engine_with("old", &sentinel_permissions().replace(" +sentinel|replicas", "")).await;
    assert!(warns);

    disconnect(&replica, &primary).await;
    pay(&asking, "asks").await;
    assert_did_not_start(run(&blind, PAYMENT, "cannot ask").await);
    command(&replica, "REPLICAOF NO ONE");
    assert_did_not_start(run(&asking, BRIEF_PAYMENT, "promoted").await);
}
