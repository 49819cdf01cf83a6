//! Tests the drills for a recipe that must not repeat, with a function that stands in for one.

use support::downstream;
use support::drills::{AT_MOST_ONCE, Caller, Recipe, respond};

#[idem::idempotent(name = "texts.send", key = order, at_most_once, detach)]
async fn send_text(order: u64) -> anyhow::Result<u64> {
    downstream::request("send", order.to_string()).await
}

#[idem::idempotent(name = "texts.send", key = order, detach)]
async fn send_text_at_least_once(order: u64) -> anyhow::Result<u64> {
    downstream::request("send", order.to_string()).await
}

const CALLER: Caller = Caller { request: |_| respond(send_text(7)), timeout: 30, pause: 5 };
const DRILLS: Recipe = Recipe { effect: Some("send"), caller: Some(CALLER), ..AT_MOST_ONCE };

#[test]
fn survives_the_quick_drills() {
    DRILLS.run_quick_drills();
}

#[test]
#[ignore = "slow"]
fn survives_the_slow_drills() {
    DRILLS.run_slow_drills();
}

#[test]
#[should_panic(expected = "Repeat(Killed)")]
fn without_the_option_the_drills_find_a_repeat() {
    let caller = Caller { request: |_| respond(send_text_at_least_once(7)), ..CALLER };
    Recipe { caller: Some(caller), ..DRILLS }.run_quick_drills();
}
