//! A cache that keeps replying while the server behind it is silent, under `RunUnprotected`.

use std::time::Duration;

use futures_util::future::{join, join_all};
use idem::ErrorKind;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::shop::{AMPLE, Shop, TIMEOUT};
use crate::stores::{Backend, Health};

const CALLS: u32 = 40;

pub(crate) async fn replays_from_the_cache_do_not_hide_an_outage(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    shop.charge(0).await;
    repeat_during_an_outage(backend, &shop).await;
    shop.check(backend).await;
}

pub(crate) async fn duplicates_of_a_running_call_do_not_hide_an_outage(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    let has_started = Notify::new();
    let may_finish = Notify::new();
    let running = shop.call(("charge", 0), |_| async {
        has_started.notify_one();
        may_finish.notified().await;
        Ok(())
    });
    let outage = async {
        has_started.notified().await;
        repeat_during_an_outage(backend, &shop).await;
        may_finish.notify_one();
    };
    join(running, outage).await;
    assert!(shop.allow(ErrorKind::InFlight) > 0);
    shop.check(backend).await;
}

/// Repeats the charge of order 0 throughout an outage, and asserts that this does not delay the shop's new calls.
///
/// They are compared with those of a shop that has no duplicates, because a busy machine slows both alike.
async fn repeat_during_an_outage(backend: &Backend, shop: &Shop) {
    let quiet_shop = Shop::failing_open(backend, TIMEOUT);
    quiet_shop.mail(0).await;

    backend.set(Health::Stalled);
    backend.disconnect();
    let duplicates = async {
        loop {
            shop.charge(0).await;
            sleep(TIMEOUT / 30).await;
        }
    };
    let (wait, usual_wait) = tokio::select! {
        waits = join(mean_wait(shop), mean_wait(&quiet_shop)) => waits,
        never = duplicates => never,
    };
    backend.set(Health::Up);
    // One more try would add at least a third of the timeout.
    assert!(wait < usual_wait + TIMEOUT / 5, "new calls took {wait:?} instead of {usual_wait:?}");
}

/// Makes new calls for two timeouts, asserts that each runs unprotected, and returns how long they took on average.
async fn mean_wait(shop: &Shop) -> Duration {
    let call = async |key| {
        sleep(TIMEOUT * 2 / CALLS * key).await;
        let began = Instant::now();
        let is_protected = timeout(AMPLE, shop.is_protected(key)).await;
        (is_protected == Ok(Ok(false))).then(|| began.elapsed())
    };
    let waits: Vec<_> = join_all((0..CALLS).map(call)).await.into_iter().flatten().collect();
    assert_eq!(waits.len(), CALLS as usize, "not every call ran unprotected");
    waits.iter().sum::<Duration>() / CALLS
}
