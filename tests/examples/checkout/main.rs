//! Runs `examples/checkout`, also through every sequence of events. `manual` does that for the payments of the manual.
//!
//! `orders` tests the example's charge, and `returns` its refund. `refunds` and `keys` test two variants of that refund.

mod alerts;
/// The example has its own formatting.
#[rustfmt::skip]
#[path = "../../../examples/checkout"]
mod example {
    pub(crate) mod db;
    pub(crate) mod error;
    pub(crate) mod mailer;
    pub(crate) mod memory;
    pub(crate) mod payment;
    pub(crate) mod postgres;
    pub(crate) mod provider;
    pub(crate) mod refunds;
    pub(crate) mod shop;
}
mod keys;
mod manual;
mod orders;
mod program;
mod recipe;
mod refunds;
mod returns;
mod scanning;
mod tables;

use std::time::Duration;

use idem::Engine;
use support::sequences::{WAIT, World, explore, identity, replay, status, survive};

use self::example::memory::Memory;
use self::example::provider::Fault;
use self::example::shop::Shop;
use self::recipe::StableKey;

const PAGE: &str = include_str!("../../../examples/checkout/README.md");
const FAULTS: [Fault; 7] = [
    Fault::Unreachable,
    Fault::Timeout,
    Fault::LateTimeout,
    Fault::ServerError,
    Fault::LateServerError,
    Fault::Crash,
    Fault::LateCrash,
];

fn shop() -> Shop {
    Shop::new(Memory::default())
}

/// Returns the page's listings in `language`.
fn listings(language: &str) -> impl Iterator<Item = &'static str> {
    PAGE.split("```").filter_map(move |text| text.strip_prefix(language)?.strip_prefix('\n'))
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
