//! Runtimes that stop running, as an actix-web worker does in a blocking call, or a synchronous program between calls.

use std::pin::pin;
use std::thread;

use futures_util::future::join_all;
use futures_util::{FutureExt as _, poll};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{block_in_place, yield_now};

use crate::shop::{AMPLE, Shop, TIMEOUT};
use crate::stores::Backend;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime")
}

pub(crate) async fn a_blocked_runtime_does_not_hold_up_a_healthy_one(backend: &Backend) {
    let shop = Shop::open(backend, AMPLE);
    shop.engine.ready().await.expect("the store is up");
    let healthy_worker = || runtime().block_on(join_all((0..50).map(|order| shop.mail(order))));
    let blocked_worker = async {
        join_all((0..20).map(|order| shop.charge(order))).await;
        let mut charges = pin!(join_all((20..120).map(|order| shop.charge(order))));
        assert!(poll!(&mut charges).is_pending());
        yield_now().await;
        // This blocks the runtime, with its calls in flight, until the other worker has finished.
        thread::scope(|scope| drop(scope.spawn(healthy_worker)));
        charges.await;
    };
    block_in_place(|| runtime().block_on(blocked_worker));
    shop.check(backend).await;
}

/// A burst on a new worker has the same effect, because the task that connects waits behind all of its calls.
pub(crate) async fn a_runtime_is_blocked_before_it_has_connected(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    join_all((0..10).map(|order| shop.charge(order))).await;
    let new_worker = async {
        let mut charges = pin!(join_all((0..20).map(|order| shop.charge(order))));
        assert!(poll!(&mut charges).is_pending());
        thread::sleep(TIMEOUT * 6 / 10);
        charges.await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(new_worker));
}

pub(crate) async fn a_runtime_sleeps_between_its_calls(backend: &Backend) {
    let shop = Shop::open(backend, TIMEOUT);
    block_in_place(|| {
        let runtime = runtime();
        runtime.block_on(join_all((0..10).map(|order| shop.charge(order))));
        thread::sleep(TIMEOUT * 11 / 10);
        runtime.block_on(join_all((0..20).map(|order| shop.charge(order))));
        runtime.block_on(shop.check(backend));
    });
}

/// The first runtime has opened every connection, and some may be in use when the second one arrives.
pub(crate) async fn the_first_runtime_goes_to_sleep(backend: &Backend) {
    for is_busy in [false, true] {
        let shop = Shop::failing_open(backend, TIMEOUT);
        let orders = if is_busy { 0..32 } else { 100..132 };
        let charge_all = || join_all(orders.clone().map(|order| shop.charge(order)));
        block_in_place(|| {
            let [first, second] = [runtime(), runtime()];
            let mut charges = pin!(charge_all());
            if is_busy {
                assert!(first.block_on(async { poll!(&mut charges) }).is_pending());
                second.block_on(async { shop.mail(0).now_or_never() });
            }
            first.block_on(async {
                charges.await;
                // The last connections return to their pool.
                tokio::time::sleep(TIMEOUT / 10).await;
            });
            second.block_on(charge_all());
            second.block_on(shop.check(backend));
        });
    }
}

/// Each thread of a synchronous server has a runtime, which runs only during that thread's calls.
pub(crate) async fn sleeping_runtimes_take_turns(backend: &Backend) {
    let shop = Shop::open(backend, TIMEOUT);
    block_in_place(|| {
        let runtimes: Vec<_> = (0..10).map(|_| runtime()).collect();
        for (call, runtime) in (0..30).zip(runtimes.iter().cycle()) {
            runtime.block_on(shop.charge(call / 2));
        }
    });
    shop.check(backend).await;
}
