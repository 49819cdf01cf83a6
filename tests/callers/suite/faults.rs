//! A store that stalls or goes down.

use std::time::Duration;

use futures_util::future::{join, join_all};
use idem::ErrorKind;
use idem::store::StoreErrorKind;
use tokio::sync::Barrier;
use tokio::time::{Instant, sleep};

use crate::shop::{AMPLE, Shop, TIMEOUT};
use crate::stores::{Backend, Health};

pub(crate) async fn a_stall_shorter_than_the_store_timeout_repeats_no_call(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    join_all((0..30).map(|order| shop.charge(order))).await;

    // Postgres and SQLite shed the claims that have waited for a third of the timeout.
    backend.set(Health::Stalled);
    let stall = async {
        sleep(TIMEOUT * 3 / 8).await;
        backend.set(Health::Up);
    };
    join(join_all((0..40).map(|order| shop.charge(order))), stall).await;
    shop.check(backend).await;
}

pub(crate) async fn calls_run_unprotected_throughout_a_long_outage(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    for order in 0..10 {
        shop.charge(order).await;
    }

    backend.set(Health::Down);
    let calls = (0..40).map(async |key| {
        sleep(TIMEOUT / 20 * key).await;
        shop.is_protected(key).await
    });
    assert_eq!(join_all(calls).await, vec![Ok(false); 40]);

    backend.set(Health::Up);
    let deadline = Instant::now() + AMPLE;
    for key in 100.. {
        if shop.is_protected(key).await == Ok(true) {
            break;
        }
        assert!(Instant::now() < deadline, "the store stays out of reach");
        sleep(Duration::from_millis(50)).await;
    }
    for key in 0..40 {
        shop.call(("notify", key), |_| async { Ok(()) }).await;
    }
    shop.check(backend).await;
}

pub(crate) async fn retries_replay_the_results_that_a_server_missed_before_it_came_back_empty(backend: &Backend) {
    const ORDERS: u32 = 20;
    let shop = Shop::open(backend, AMPLE);
    let (started, finished) = (Barrier::new(ORDERS as usize + 1), Barrier::new(ORDERS as usize + 1));
    let body = async |_| {
        started.wait().await;
        finished.wait().await;
        Ok(())
    };
    let outage = async {
        started.wait().await;
        backend.set(Health::Down);
        finished.wait().await;
        // By now, the pauses between the tries of each result are long enough for a retry to come first.
        sleep(Duration::from_secs(3)).await;
    };
    // The clients give up, and the engine holds their results.
    tokio::select! {
        biased;
        _ = join_all((0..ORDERS).map(|order| shop.call(("charge", order), body))) => panic!("the store is down"),
        () = outage => {}
    }

    backend.lose_records();
    backend.set(Health::Up);
    let deadline = Instant::now() + AMPLE;
    loop {
        join_all((0..ORDERS).map(|order| shop.charge(order))).await;
        let kinds = [StoreErrorKind::Unavailable, StoreErrorKind::Ambiguous];
        if kinds.map(|kind| shop.allow(ErrorKind::Store(kind))) == [0, 0] {
            break;
        }
        assert!(Instant::now() < deadline, "the store stays out of reach");
        sleep(Duration::from_millis(5)).await;
    }
    shop.check(backend).await;
}
