//! A charge that fails before it succeeds.

use super::{LEASE, Play, Scenario};
use crate::error::Error;
use crate::gateway::Faults;
use crate::wire::Answer;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "declined-then-charged",
    description: "the card is declined once, and the order is then redelivered twice",
    lease: LEASE,
    restarts_redis: false,
    play,
    effects: &[false],
    guarantee: "Charged once. The error was not stored and released the key immediately, so the second delivery ran without \
     waiting for the lease. The third received the stored receipt.",
};

fn play(play: &mut Play<'_>) -> Result<(), Error> {
    let mut worker = play.worker()?;
    let declining = Faults { decline: true, ..Faults::default() };
    play.broker.deliver(&mut worker, &play.order, declining)?.is(&Answer::Declined)?;
    let receipt = play.broker.deliver(&mut worker, &play.order, Faults::default())?.executed_by(&worker)?;
    play.broker.deliver(&mut worker, &play.order, Faults::default())?.replays(&receipt)?;
    play.finish(worker)
}
