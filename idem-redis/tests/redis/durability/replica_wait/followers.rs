//! Followers that are not ordinary replicas. A relay imitates the `INFO` of Azure, Dragonfly and Kvrocks.

use idem_core::preflight::Fault::ServerCrash;
use test_support::{Direction, Rewrites, relay};

use super::faults::assert_stops_waiting;
use super::*;

/// Turns the line of a backup into Azure's placeholder, and hides any replica that follows it.
const AZURE: Rewrites = &[
    ("ip=127.0.0.1,port=0,state=online,offset=0,lag=", "ip=0.0.0.0,port=0,state=online,offset=0,lag=0,"),
    ("slave1:", "hidden:"),
];

fn imitating(server: &RedisServer, product: Rewrites) -> Engine {
    engine_at(&format!("redis://127.0.0.1:{}", relay(server, product)))
}

#[tokio::test]
async fn a_backup_delays_no_payment_on_a_server_whose_replica_was_once_replaced() {
    let (primary, former) = synced_pair().await;
    let _replica = replica_of(primary.port());
    until_acknowledged(&primary, 2).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "with both").await;
    former.kill().unwrap();
    pay_with_retries(&engine, "with the new one").await;

    let backup = start_backup(&primary).await;
    let monitor = Monitor::start(&primary).unwrap();
    next_poll().await;
    pay(&engine, "during").await;
    pay(&engine_at(&primary.url()), "in a new process").await;
    drop(backup);
    until_connected(&primary, 1).await;
    next_poll().await;
    pay(&engine, "after").await;
    let commands = monitor.take().unwrap();
    let counts: Vec<_> = commands.iter().filter(|command| command.name() == "WAIT").map(|wait| wait.word(1)).collect();
    assert!(counts.len() >= 3 && counts.iter().all(|count| count.as_deref() == Some("1")), "{counts:?}");
}

#[tokio::test]
async fn azures_placeholder_is_awaited_only_once_it_has_passed_a_trial() {
    let primary = server();
    let _placeholder = start_backup(&primary).await;
    let engine = imitating(&primary, AZURE);
    let payments = async {
        pay(&engine, "tries it").await;
        assert!((1..=2).contains(&waits(&primary)), "{}", waits(&primary));
        assert_stops_waiting(&engine, &primary).await;
    };
    assert_eq!(count_logged("WARN", payments).await, 0);
    assert_becomes_awaited(&engine, &primary, &replica_of(primary.port())).await;
}

#[tokio::test]
async fn a_follower_that_acknowledges_once_a_second_is_left_out() {
    let primary = primary();
    let link = Proxy::start(primary.port()).unwrap();
    let _follower = replica_of(link.port());
    until_acknowledged(&primary, 1).await;
    let engine = engine_at(&primary.url());
    pay(&engine, "before").await;
    let acknowledging = async {
        loop {
            link.hold(Direction::ToServer, true);
            sleep(Duration::from_secs(1)).await;
            link.hold(Direction::ToServer, false);
            until(|| link.held(Direction::ToServer) == 0).await;
        }
    };
    tokio::select! {
        biased;
        () = acknowledging => unreachable!(),
        () = assert_stops_waiting(&engine, &primary) => {}
    }
}

#[tokio::test]
async fn payments_wait_on_servers_that_count_lag_in_writes() {
    const DRAGONFLY: Rewrites = &[(",offset=", ",lag=99,"), (",lag=0", ",xxx=0"), (",lag=1", ",xxx=1")];
    const KVROCKS: Rewrites = &[(",state=online", ",lag=12345678")];
    for product in [DRAGONFLY, KVROCKS] {
        let (primary, replica) = synced_pair().await;
        let engine = imitating(&primary, product);
        assert!(job_waits_for(&replica, &primary, job(&engine, PAYMENT, "k")).await, "{product:?}");
        let report = engine.preflight_for(PAYMENT).await.unwrap();
        assert!(report.reason(Fault::Failover).contains("waits for the replicas"), "{report}");
    }
}

#[tokio::test]
async fn preflight_says_that_a_crash_of_dragonfly_loses_records() {
    let server = server();
    let dragonfly = &[("process_supervised:no", "dragonfly_version:df1"), ("aof_enabled:", "not_present:")];
    let report = imitating(&server, dragonfly).preflight().await.unwrap();
    assert_eq!(report.grade(ServerCrash), Grade::Loses, "{report}");
    assert!(report.reason(ServerCrash).contains("Dragonfly"), "{report}");
}
