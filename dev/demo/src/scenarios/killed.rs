//! A worker is killed during a charge, either before or after the side effect. Other processes cannot distinguish the
//! two cases.

use super::{LEASE, Play, Scenario};
use crate::error::Error;
use crate::gateway::{Faults, Point};
use crate::wire::Answer;

pub(super) const BEFORE_EFFECT: Scenario = Scenario {
    name: "killed-before-effect",
    description: "a worker is killed before it charges the card, and the order is redelivered",
    lease: LEASE,
    restarts_redis: false,
    play: |play| kill_and_redeliver(play, Point::BeforeEffect),
    effects: &[true],
    guarantee: "Charged once. The next delivery took over when the lease expired. It is flagged as a takeover, because idem \
     cannot distinguish this crash from the one in the next scenario.",
};

pub(super) const AFTER_EFFECT: Scenario = Scenario {
    name: "killed-after-effect",
    description: "a worker is killed between charging the card and storing the result, and the order is redelivered",
    lease: LEASE,
    restarts_redis: false,
    play: |play| kill_and_redeliver(play, Point::AfterEffect),
    effects: &[false, true],
    guarantee: "Charged twice, with the second charge flagged for a refund. Redis cannot commit atomically with an external \
     side effect, so the outcome was unknown and the default policy ran the charge again. The next scenario \
     prevents this.",
};

pub(super) const AT_MOST_ONCE: Scenario = Scenario {
    name: "killed-at-most-once",
    description: "the same crash, in a function that is annotated with `at_most_once`",
    lease: LEASE,
    restarts_redis: false,
    play: |play| {
        play.broker.at_most_once = true;
        let doomed = play.worker()?;
        play.broker.deliver_and_kill(doomed, &play.order, Point::AfterEffect)?;
        let mut worker = play.worker()?;
        play.broker.deliver_until_settled(&mut worker, &play.order, Faults::default())?.is(&Answer::Blocked)?;
        play.finish(worker)
    },
    effects: &[false],
    guarantee: "Charged once. The order stays blocked until a `recover` lookup or an operator determines the outcome.",
};

fn kill_and_redeliver(play: &mut Play<'_>, point: Point) -> Result<(), Error> {
    let doomed = play.worker()?;
    play.broker.deliver_and_kill(doomed, &play.order, point)?;
    let mut worker = play.worker()?;
    let receipt =
        play.broker.deliver_until_settled(&mut worker, &play.order, Faults::default())?.executed_by(&worker)?;
    play.broker.deliver(&mut worker, &play.order, Faults::default())?.replays(&receipt)?;
    play.finish(worker)
}
