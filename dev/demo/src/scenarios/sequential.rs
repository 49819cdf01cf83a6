//! Sequential duplicates.

use super::{LEASE, Play, Scenario};
use crate::error::Error;
use crate::gateway::Faults;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sequential-duplicates",
    description: "one order is delivered five times, to two workers in turn",
    lease: LEASE,
    restarts_redis: false,
    play,
    effects: &[false],
    guarantee: "Charged once. The first call stored its receipt in Redis, and both workers replayed it to the duplicates.",
};

fn play(play: &mut Play<'_>) -> Result<(), Error> {
    let mut first = play.worker()?;
    let mut second = play.worker()?;
    let none = Faults::default();
    let receipt = play.broker.deliver(&mut first, &play.order, none)?.executed_by(&first)?;
    for _ in 0..2 {
        play.broker.deliver(&mut second, &play.order, none)?.replays(&receipt)?;
        play.broker.deliver(&mut first, &play.order, none)?.replays(&receipt)?;
    }
    play.finish(first)?;
    play.finish(second)
}
