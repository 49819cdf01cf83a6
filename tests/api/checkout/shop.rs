//! Runs the code of `examples/checkout` through every sequence of events.

mod keys;
mod orders;
mod recipe;
mod refunds;
mod returns;
mod scanning;
mod tables;
mod tries;
mod world;

use std::collections::{HashSet, VecDeque};
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::Engine;

use self::recipe::StableKey;
use self::world::example::provider::Fault;
use self::world::tries::{Tries, WithoutLookup};
use self::world::{WAIT, World, example, identity, listings, shop, status, survive};

const FAULTS: [Fault; 7] = [
    Fault::Unreachable,
    Fault::Timeout,
    Fault::LateTimeout,
    Fault::ServerError,
    Fault::LateServerError,
    Fault::Crash,
    Fault::LateCrash,
];

/// Plays every sequence of up to `length` events, and returns the number of distinct states that they reach.
///
/// Sequences that reach the same state continue alike, so only the shortest of them is extended.
async fn explore<W: World>(length: usize) -> usize {
    let mut seen = HashSet::new();
    let mut prefixes = VecDeque::from([Vec::new()]);
    while let Some(prefix) = prefixes.pop_front() {
        for event in W::events() {
            let events = [&prefix[..], &[event]].concat();
            let checking = async {
                let world = replay::<W>(&events).await;
                if !seen.insert(world.state().await) {
                    return false;
                }
                world.finish(true).await;
                replay::<W>(&events).await.finish(false).await;
                true
            };
            let is_new = AssertUnwindSafe(Box::pin(checking)).catch_unwind().await;
            if is_new.unwrap_or_else(|_| panic!("after {events:?}")) && events.len() < length {
                prefixes.push_back(events);
            }
        }
    }
    seen.len()
}

async fn replay<W: World>(events: &[W::Event]) -> W {
    let mut world = W::new().await;
    for event in events {
        world.apply(*event).await;
    }
    world
}

/// Starts `call`, drops it as a server does when its client hangs up, and gives it time to finish anyway.
async fn hang_up<T>(engine: &Engine, call: impl Future<Output = T>) {
    survive(engine, tokio::time::timeout(Duration::from_millis(10), call)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[tokio::test(start_paused = true)]
async fn two_events_never_break_the_examples_order_or_refund() {
    assert!(explore::<orders::Orders>(2).await > 10);
    assert!(explore::<refunds::Refunds>(2).await > 10);
    assert!(explore::<returns::Returns>(2).await > 10);
    assert!(explore::<keys::Keys<StableKey>>(2).await > 10);
    assert!(explore::<Tries>(2).await > 10);
    assert!(explore::<Tries<WithoutLookup>>(2).await > 10);
}

/// `cargo xtask release-check` runs the tests of four events in the step `payments`.
#[tokio::test(start_paused = true)]
async fn four_events_never_charge_the_examples_order_twice_or_leave_it_unpaid() {
    let states = explore::<orders::Orders>(4).await;
    println!("{states} states");
    assert!(states > 200, "{states}");
}

#[tokio::test(start_paused = true)]
async fn four_events_never_repeat_the_examples_refund_or_leave_it_unpaid() {
    let states = explore::<returns::Returns>(4).await;
    println!("{states} states");
    assert!(states > 200, "{states}");
}

#[tokio::test(start_paused = true)]
async fn four_events_never_repeat_a_refund_that_the_scanning_job_settles_or_leave_it_stuck() {
    let states = explore::<refunds::Refunds>(4).await;
    println!("{states} states");
    assert!(states > 50, "{states}");
}

#[tokio::test(start_paused = true)]
async fn four_events_never_break_the_guarantee_of_a_stable_key() {
    let states = explore::<keys::Keys<StableKey>>(4).await;
    println!("{states} states");
    assert!(states > 200, "{states}");
}

#[tokio::test(start_paused = true)]
async fn four_events_never_charge_two_tries_of_an_order_or_leave_it_stuck() {
    let states = explore::<Tries>(4).await;
    println!("{states} states");
    assert!(states > 200, "{states}");
}

#[tokio::test(start_paused = true)]
async fn four_events_never_charge_two_tries_without_a_lookup_or_leave_one_unknown() {
    let states = explore::<Tries<WithoutLookup>>(4).await;
    println!("{states} states");
    assert!(states > 200, "{states}");
}
