//! Runs `examples/single_charge`, also through every sequence of events.

mod alerts;
mod tries;
mod world;

use support::program::{command, printed};
use support::sequences::explore;

use self::world::{Tries, WithoutLookup};

#[test]
fn the_single_charge_is_booked_once_after_a_lost_reply() {
    let text = printed(&mut command("single_charge")).join("\n");
    assert!(text.ends_with("booked after the webhook: [4200]\ncharges at the provider: 1"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn two_events_never_break_the_examples_tries() {
    assert!(explore::<Tries>(2).await > 10);
    assert!(explore::<Tries<WithoutLookup>>(2).await > 10);
}

/// `cargo xtask release-check` runs the tests of four events in the step `payments`.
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
