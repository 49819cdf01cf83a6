//! Replacing your own deduplication.

recipe!(replacing);

use support::traffic::{Day, Traffic};

/// Sends a request that finds the old lock held, and then releases that lock.
async fn open_while_locked(request: &str) {
    downstream::on("open_with_set_nx", async |_| anyhow::bail!("the lock is held"));
    open_ticket(request, "Cannot log in").await.expect_err("a conflict");
    downstream::on("open_with_set_nx", async |_| Ok(()));
}

#[tokio::test]
async fn a_conflict_of_the_old_lock_is_not_replayed() {
    idem::test_engine!();
    open_while_locked("request-1").await;
    for _ in 0..2 {
        assert_eq!(open_ticket("request-1", "Cannot log in").await.unwrap(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_ticket_is_replayed_for_as_long_as_the_old_code_kept_it() {
    idem::test_engine!();
    open_ticket("request-1", "Cannot log in").await.unwrap();
    tokio::time::sleep(std::time::Duration::from_hours(6 * 24)).await;
    open_ticket("request-1", "Cannot log in").await.unwrap();
    assert_eq!(downstream::requests("open_with_set_nx"), 1);
}

/// Opens a ticket every minute. Once an hour, a request finds the old lock held, and another one arrives twice.
async fn traffic(minute: u32) {
    let request = format!("request-{minute}");
    let open = || open_ticket(&request, "Cannot log in");
    if minute % 60 == 10 {
        open_while_locked(&request).await;
    }
    let ticket = open().await.expect("a ticket");
    if minute % 60 == 40 {
        assert_eq!(open().await.expect("a replay"), ticket);
    }
}

#[test]
#[ignore = "slow"]
fn healthy_traffic_fires_only_the_alerts_that_its_recipe_names() {
    Traffic::new("replaced deduplication", || Day::of(traffic)).check();
}
