//! Replicas that are dead, frozen or lagging, and servers that reject `WAIT`.

use std::time::Instant;

use futures_util::future::join_all;
use idem_core::timing::REPLICA_WAIT;
use test_support::{Direction, relay};
use tokio::time::timeout;

use super::*;

/// Asserts that concurrent payments succeed, but only after they have waited for the replica.
async fn assert_full_wait(engine: &Engine) {
    let payments = ["a", "b", "c"].map(async |key| {
        let began = Instant::now();
        pay(engine, key).await;
        assert!(began.elapsed() > REPLICA_WAIT * 9 / 10, "{:?}", began.elapsed());
    });
    join_all(payments).await;
}

/// Asserts that payments soon stop sending `WAIT`, except for a trial now and then.
async fn assert_stops_waiting(engine: &Engine, primary: &RedisServer) {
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
async fn payments_continue_without_a_dead_replica_until_it_is_back() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.kill().unwrap();
    assert_full_wait(&engine).await;
    assert_stops_waiting(&engine, &primary).await;
    assert_becomes_awaited(&engine, &primary, &replica_of(primary.port())).await;
}

#[tokio::test]
async fn payments_continue_without_a_frozen_replica_and_still_wait_for_the_other() {
    let (primary, frozen) = pair();
    let healthy = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    frozen.freeze().unwrap();
    assert_full_wait(&engine).await;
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
    assert_full_wait(&engine).await;
    assert_stops_waiting(&engine, &primary).await;
    link.delay(Direction::ToClient, Duration::ZERO);
    assert_becomes_awaited(&engine, &primary, &replica).await;
}

#[tokio::test]
async fn an_impatient_caller_gets_past_a_dead_replica_however_rarely_it_retries() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.kill().unwrap();
    let mut tries = 0;
    while timeout(Duration::from_secs(1), pay(&engine, &tries.to_string())).await.is_err() {
        tries += 1;
        assert!(tries < 5, "every try waited");
        sleep(REPLICA_WAIT).await;
    }
    assert!(tries > 0);
}

#[tokio::test]
async fn a_wait_that_its_caller_has_abandoned_does_not_shorten_a_later_one() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    let before = waits(&primary);
    replica.freeze().unwrap();
    tokio::select! {
        () = pay(&engine, "abandoned") => panic!("the payment did not wait"),
        () = until(|| waits(&primary) > before + 1) => {}
    }
    replica.thaw().unwrap();
    sleep(REPLICA_WAIT).await;
    replica.kill().unwrap();
    assert_full_wait(&engine).await;
}

#[tokio::test]
async fn a_call_with_a_short_lease_stops_waiting_only_for_itself() {
    let (primary, replica) = synced_pair().await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    replica.kill().unwrap();
    let short = async {
        let lease = Duration::from_secs(6);
        let began = Instant::now();
        run(&engine, PAYMENT.lease(lease), "short").await.unwrap();
        assert!(began.elapsed() >= lease / 4);
    };
    tokio::join!(short, assert_full_wait(&engine));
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
        assert!(engine.preflight().await.unwrap().to_string().contains("rejects WAIT"));
    }
}
