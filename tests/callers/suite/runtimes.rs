//! Runtimes that stop running, as an actix-web worker does in a blocking call, or a synchronous program between calls.

use std::ops::Range;
use std::pin::pin;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all, maybe_done};
use futures_util::{FutureExt as _, poll};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, block_in_place, yield_now};
use tokio::time::{sleep, timeout};

use crate::shop::{AMPLE, Shop, TIMEOUT};
use crate::stores::{Backend, Health};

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

/// No reply has shown the engine that the outage has ended.
pub(crate) async fn a_runtime_is_blocked_while_it_connects_after_an_outage(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    let earlier = shop.restart(backend);
    join_all((0..20).map(|order| earlier.charge(order))).await;
    backend.set(Health::Down);
    assert_eq!(shop.is_protected(0).await, Ok(false));
    backend.set(Health::Up);
    let new_worker = async {
        let duplicates = join_all((0..20).map(|order| shop.charge(order)));
        block_while_connecting(duplicates, TIMEOUT * 6 / 10, async {}).await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(new_worker));
}

/// The first block makes the store try again to connect, and the second one uses up the timeout of that try too.
pub(crate) async fn a_runtime_is_blocked_twice_while_it_connects(backend: &Backend) {
    /// Outlasts the second after which a Redis pool gives up connecting.
    const BLOCK: Duration = Duration::from_millis(1100);
    let shop = Shop::failing_open(backend, TIMEOUT);
    let earlier = shop.restart(backend);
    join_all((0..20).map(|order| earlier.charge(order))).await;
    backend.set(Health::Stalled);
    // Otherwise the handshake could end before the runtime has noticed its timeout.
    backend.set_latency(Duration::from_millis(25));
    let new_worker = async {
        let first = shop.is_protected(0);
        block_while_connecting(timeout(Duration::from_millis(1), first), BLOCK, async {}).await;
        sleep(BLOCK / 20).await;
        thread::sleep(BLOCK);
        backend.set(Health::Up);
        join_all((0..20).map(|order| shop.charge(order))).await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(new_worker));
}

/// Runs `calls` until they have begun to connect, blocks the runtime for `block`, and then awaits them and `late_calls`.
async fn block_while_connecting(calls: impl Future, block: Duration, late_calls: impl Future) {
    // The in-memory store replies at once.
    let mut calls = pin!(maybe_done(calls));
    let _ = poll!(&mut calls);
    yield_now().await;
    thread::sleep(block);
    join(calls, late_calls).await;
}

/// A Redis pool gives up connecting after a second. However short the store timeout is, every call must then get
/// another whole try to connect.
///
/// A busy machine can really miss so short a try, so this checks that no call gives up sooner. With a timeout that every
/// machine meets, [`calls_begin_as_a_block_ends`] checks that none gives up at all.
pub(crate) async fn a_block_outlasts_the_connect_timeout_of_a_pool(backend: &Backend) {
    const BLOCK: Duration = Duration::from_millis(1100);
    const SHORT: Duration = Duration::from_millis(250);
    /// How long a try waits for its connection with that timeout.
    const TRY: Duration = Duration::from_millis(100);

    let shop = Shop::open(backend, AMPLE);
    join_all((0..10).map(|order| shop.charge(order))).await;
    let replays_all = || {
        let worker = Shop::failing_open(backend, SHORT);
        let is_replaying = || worker.runs() == 0 && worker.failures() == 0;
        let began = Instant::now();
        let duplicate = async |order| {
            worker.charge(order).await;
            let elapsed = began.elapsed();
            assert!(is_replaying() || elapsed >= BLOCK + TRY, "a duplicate ran or failed after only {elapsed:?}");
        };
        runtime().block_on(block_while_connecting(join_all((0..10).map(duplicate)), BLOCK, async {}));
        is_replaying()
    };
    let replayed_rounds = block_in_place(|| (0..10).filter(|_| replays_all()).count());
    assert!(replayed_rounds > 0, "duplicates ran or failed in every round");
    shop.check(backend).await;
}

/// The attempt to connect has timed out during the block. The late calls either join it or find the store's backoff, so
/// they learn of the failure without having waited.
pub(crate) async fn calls_begin_as_a_block_ends(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    // Another process, so that the duplicates are not cached.
    let earlier = shop.restart(backend);
    join_all((0..30).map(|order| earlier.charge(order))).await;
    backend.set_latency(Duration::from_millis(5));
    let charge_all = |orders: Range<u32>| join_all(orders.map(|order| shop.charge(order)));
    let late_calls = join(charge_all(10..20), async {
        sleep(Duration::from_millis(5)).await;
        charge_all(20..30).await;
    });
    let new_worker = async {
        block_while_connecting(charge_all(0..10), TIMEOUT * 6 / 10, late_calls).await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(new_worker));
}

pub(crate) async fn a_runtime_is_blocked_for_longer_than_the_store_timeout(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    let worker = async {
        join_all((0..20).map(|order| shop.charge(order))).await;
        block_as_charges_arrive(backend, &shop).await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(worker));
}

/// The charges are new, because a duplicate is replayed even if its lookup fails.
pub(crate) async fn a_runtime_is_blocked_during_the_lookups_of_a_migration(backend: &Backend) {
    let shop = Shop::migrating(backend, TIMEOUT);
    let worker = async {
        join_all((0..20).map(|order| shop.mail(order))).await;
        block_as_charges_arrive(backend, &shop).await;
        shop.check(backend).await;
    };
    block_in_place(|| runtime().block_on(worker));
}

/// On Postgres, most of the charges wait for a connection, and are shed as soon as the runtime resumes.
async fn block_as_charges_arrive(backend: &Backend, shop: &Shop) {
    // A reply that arrived before the shedding would show the engine that the store is healthy.
    backend.set_latency(TIMEOUT / 10);
    // As in a server, each call has a task. It then sees the store's verdict before its own timeout.
    let mut charges = JoinSet::new();
    for order in 0..20 {
        let shop = shop.clone();
        charges.spawn(async move { shop.charge(order).await });
    }
    // This runs after the calls have begun, but before the store's tasks have sent anything.
    let block = tokio::spawn(async { thread::sleep(TIMEOUT * 11 / 10) });
    block.await.expect("the block ends");
    sleep(TIMEOUT / 60).await;
    backend.set_latency(Duration::ZERO);
    charges.join_all().await;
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
                sleep(TIMEOUT / 10).await;
            });
            second.block_on(charge_all());
            second.block_on(shop.check(backend));
        });
    }
}

/// sqlx pings a connection before it takes it back, so the first runtime stops with those pings in flight.
pub(crate) async fn the_first_runtime_stops_as_soon_as_it_has_its_replies(backend: &Backend) {
    let shop = Shop::failing_open(backend, TIMEOUT);
    // Claims can use six connections of a `PostgresStore`.
    let charge_all = || join_all((0..6).map(|order| shop.charge(order)));
    block_in_place(|| {
        let [first, second] = [runtime(), runtime()];
        first.block_on(async {
            charge_all().await;
            // Once every connection is idle, the duplicates get their replies together.
            sleep(TIMEOUT / 10).await;
        });
        backend.set_latency(Duration::from_millis(25));
        first.block_on(charge_all());
        second.block_on(charge_all());
        second.block_on(shop.check(backend));
    });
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
