//! A store that stalls or goes down, under `RunUnprotected`.

use std::time::Duration;

use futures_util::future::{join, join_all};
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
