//! Replicas that are frozen or lagging, and servers that cannot run `WAIT`.

use futures_util::future::join_all;
use test_support::{Cluster, Direction, relay};

use super::*;

/// Asserts that concurrent payments succeed after a few waits, and not after the twenty that would outlast a failover.
async fn assert_brief_wait(engine: &Engine, primary: &RedisServer) {
    let before = waits(primary);
    join_all(["a", "b", "c"].map(|key| pay(engine, key))).await;
    let sent = waits(primary) - before;
    assert!((1..=8).contains(&sent), "{sent}");
}

/// Asserts that payments soon stop sending `WAIT`, except for a trial now and then.
pub(super) async fn assert_stops_waiting(engine: &Engine, primary: &RedisServer) {
    for order in 0..4 {
        let before = waits(primary);
        pay(engine, &format!("later-{order}")).await;
        if waits(primary) == before {
            return;
        }
    }
    panic!("every payment waited");
}

#[tokio::test]
async fn payments_continue_without_a_frozen_replica_and_still_wait_for_the_other() {
    let (primary, frozen) = pair();
    let healthy = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    frozen.freeze().unwrap();
    assert_brief_wait(&engine, &primary).await;
    pay(&engine, "after").await;
    let monitor = Monitor::start(&primary).unwrap();
    assert!(job_waits_for(&healthy, &primary, job(&engine, PAYMENT, "k")).await);
    let commands = monitor.take().unwrap();
    let last_wait = commands.iter().rfind(|command| command.name() == "WAIT").unwrap();
    assert_eq!(last_wait.word(1).unwrap(), "1");
    frozen.thaw().unwrap();
    assert_becomes_awaited(&engine, &primary, &frozen).await;
}

#[tokio::test]
async fn payments_continue_without_a_lagging_replica_until_it_catches_up() {
    let primary = primary();
    let link = Proxy::start(primary.port()).unwrap();
    let replica = replica_of(link.port());
    until_acknowledged(&primary, 1).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    // The replica keeps reporting its offset, so `INFO` shows no lag.
    link.delay(Direction::ToClient, MAX_WAIT);
    assert_brief_wait(&engine, &primary).await;
    assert_stops_waiting(&engine, &primary).await;
    link.delay(Direction::ToClient, Duration::ZERO);
    assert_becomes_awaited(&engine, &primary, &replica).await;
}

#[tokio::test]
async fn a_process_for_each_payment_gets_past_a_lagging_replica() {
    let primary = primary();
    let link = Proxy::start(primary.port()).unwrap();
    let _replica = replica_of(link.port());
    until_acknowledged(&primary, 1).await;
    link.delay(Direction::ToClient, MAX_WAIT);
    for key in ["a", "b", "c"] {
        let before = waits(&primary);
        pay(&engine_at(&primary.url()), key).await;
        assert!(waits(&primary) - before <= 4, "{}", waits(&primary) - before);
    }
}

#[tokio::test]
async fn a_cluster_never_awaits_a_replica_that_has_left() {
    let cluster = Cluster::start(2, 2).unwrap();
    let primary = &cluster.masters[0];
    let key = |name| crate::cluster::calls::key_on(&cluster, 0, name);
    let running = engine_at(&primary.url());
    for shard in 0..2 {
        run(&running, replicated(1, LONG), &crate::cluster::calls::key_on(&cluster, shard, "synced")).await.unwrap();
    }
    pay(&running, &key("before")).await;
    cluster.replicas[0].kill().unwrap();
    until_connected(primary, 0).await;

    let before = waits(primary);
    pay(&running, &key("running")).await;
    for name in ["a", "b", "c"] {
        // The other shard still has its replica, and is the first that a new process meets.
        pay(&engine_at(&cluster.masters[1].url()), &key(name)).await;
    }
    assert!(waits(primary) - before <= 1, "{}", waits(primary) - before);
}

#[tokio::test]
async fn at_maxclients_payments_continue_with_a_warning_and_keep_their_connection() {
    let (primary, replica) = synced_pair().await;
    let mut admin = primary.client().unwrap();
    let engine = engine_at(&primary.url());
    run(&engine, POLICY, "connects").await.unwrap();
    admin.call(&["CONFIG", "SET", "maxclients", "1"]).unwrap();

    let payments = async {
        pay(&engine, "first").await;
        pay(&engine, "second").await;
    };
    assert_eq!(count_logged("no connection can be opened to wait for it", payments).await, 1);

    // The replica cannot come back either, so the store tries to reconnect.
    replica.kill().unwrap();
    sleep(Duration::from_millis(1100)).await;
    pay_with_retries(&engine, "after a hiccup").await;
    next_poll().await;
    pay(&engine, "after a check").await;
}

#[tokio::test]
async fn a_wait_whose_connection_never_opens_is_a_miss() {
    let (primary, _replica) = synced_pair().await;
    let endpoint = Proxy::start(primary.port()).unwrap();
    let engine = crate::callers::engine_at(&endpoint.url());
    crate::callers::until_it_succeeds(&engine, "connects").await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    endpoint.retarget(silent.local_addr().unwrap().port());
    let payments = async {
        pay_with_retries(&engine, "first").await;
        pay_with_retries(&engine, "second").await;
    };
    assert_eq!(count_logged("no connection can be opened to wait for it", payments).await, 1);
}

#[tokio::test]
async fn an_impatient_caller_gets_past_a_frozen_replica() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.freeze().unwrap();
    let mut tries = 0;
    while timeout(Duration::from_millis(500), pay(&engine, &tries.to_string())).await.is_err() {
        tries += 1;
        assert!(tries < 5, "every try waited");
    }
    assert!(tries > 0);
}

#[tokio::test]
async fn a_denied_wait_fails_no_payment_and_a_grant_needs_no_restart() {
    let (primary, replica) = synced_pair().await;
    acl(&primary, "-wait");
    let engine = engine_at(&primary.url());
    for key in ["a", "b", "c"] {
        pay(&engine, key).await;
    }
    // The first payment sends it twice if the script is not loaded, and a slow test can see a trial.
    assert!((1..=4).contains(&stat(&primary, "errorstat_NOPERM:count=")));
    acl(&primary, "+wait");
    assert_becomes_awaited(&engine, &primary, &replica).await;
}

#[tokio::test]
async fn a_missing_wait_fails_no_payment_in_whatever_words_it_is_rejected() {
    let builder = RedisServer::builder().config_file("rename-command WAIT \"\"\n");
    let primary = builder.option("repl-diskless-sync-delay", "0").start().unwrap();
    let _replica = replica_of(primary.port());
    until(|| primary.info("replication").contains("state=online")).await;
    for port in [primary.port(), relay(&primary, &[("unknown command", "this is refused")])] {
        let engine = engine_at(&format!("redis://127.0.0.1:{port}"));
        let is_rejected = async |order: u8| {
            let before = stat(&primary, "errorstat_ERR:count=");
            pay(&engine, &format!("{port}-{order}")).await;
            stat(&primary, "errorstat_ERR:count=") > before
        };
        assert!(is_rejected(0).await);
        assert!(!is_rejected(1).await || !is_rejected(2).await || !is_rejected(3).await);
        let before = stat(&primary, "cmdstat_info:calls=");
        sleep(Duration::from_millis(1100)).await;
        // Besides this test's own queries, only a trial reads `INFO`.
        assert!(is_rejected(4).await || stat(&primary, "cmdstat_info:calls=") == before + 3);
        assert!(engine.preflight().await.unwrap().to_string().contains("rejects WAIT"));
    }
}
