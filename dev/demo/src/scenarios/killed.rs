//! A worker that dies inside a charge: before the effect, and after it. From outside the two look the same.

use super::{LEASE, Play, Scenario};
use crate::error::Error;
use crate::gateway::{Faults, Point};

pub(super) const BEFORE_EFFECT: Scenario = Scenario {
    name: "killed-before-effect",
    story: "a worker is killed before it charges the card, and the order is redelivered",
    lease: LEASE,
    restarts_redis: false,
    play: |play| kill_and_redeliver(play, Point::BeforeEffect),
    effects: &[true],
    guarantee: "Charged once. The next delivery took over when the lease expired. It is flagged as a takeover, because idem \
     cannot distinguish this crash from the one in the next scenario.",
};

pub(super) const AFTER_EFFECT: Scenario = Scenario {
    name: "killed-after-effect",
    story: "a worker is killed between charging the card and storing the result, and the order is redelivered",
    lease: LEASE,
    restarts_redis: false,
    play: |play| kill_and_redeliver(play, Point::AfterEffect),
    effects: &[false, true],
    guarantee: "Charged twice, with the second charge flagged for a refund. Redis cannot commit atomically with an external \
     side effect, so the outcome was unknown and the default policy ran the charge again. `recover` or \
     `OnCrash::Refuse` prevents this.",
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
