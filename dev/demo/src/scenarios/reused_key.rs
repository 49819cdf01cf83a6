//! An order ID is reused with a different amount.

use super::{LEASE, Play, Scenario};
use crate::charge::Order;
use crate::error::Error;
use crate::gateway::Faults;
use crate::wire::Answer;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "reused-key",
    description: "an order ID is reused with a different amount, then retried with the original amount",
    lease: LEASE,
    restarts_redis: false,
    play,
    effects: &[false],
    guarantee: "Charged once, with the original amount. The record holds a fingerprint of the arguments, so the faulty request \
     failed instead of receiving the receipt for a different charge.",
};

fn play(play: &mut Play<'_>) -> Result<(), Error> {
    let mut worker = play.worker()?;
    let none = Faults::default();
    let other = Order { amount_cents: play.order.amount_cents * 10, ..play.order.clone() };
    let receipt = play.broker.deliver(&mut worker, &play.order, none)?.executed_by(&worker)?;
    play.broker.deliver(&mut worker, &other, none)?.is(&Answer::Mismatch)?;
    play.broker.deliver(&mut worker, &play.order, none)?.replays(&receipt)?;
    play.finish(worker)
}
