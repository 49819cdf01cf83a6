//! Redis crashes and restarts between a delivery and its duplicate.

use test_support::RedisServer;

use super::{LEASE, Play, Scenario};
use crate::error::Error;
use crate::gateway::Faults;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "restarted-redis",
    description: "Redis (appendonly yes, appendfsync always) is killed and restarted before the duplicates arrive",
    lease: LEASE,
    restarts_redis: true,
    play,
    effects: &[false],
    guarantee: "Charged once. With these settings the receipt reached the disk before the first call returned, so both an \
     existing and a new worker replayed it after the restart. Without persistence, the duplicate would have run \
     again.",
};

fn play(play: &mut Play<'_>) -> Result<(), Error> {
    let server = RedisServer::builder().option("appendonly", "yes").option("appendfsync", "always").start()?;
    play.setup.redis_url = server.url();
    let mut early = play.worker()?;
    let receipt = play.broker.deliver(&mut early, &play.order, Faults::default())?.executed_by(&early)?;

    server.kill()?;
    server.restart()?;
    play.broker.say("redis: killed (SIGKILL) and restarted from its append-only file");

    play.broker.deliver_until_settled(&mut early, &play.order, Faults::default())?.replays(&receipt)?;
    let mut late = play.worker()?;
    play.broker.deliver_until_settled(&mut late, &play.order, Faults::default())?.replays(&receipt)?;
    play.finish(early)?;
    play.finish(late)
}
