//! Concurrent duplicates.

use std::thread;
use std::time::Duration;

use super::{Play, Scenario};
use crate::error::Error;
use crate::gateway::{Faults, Point};
use crate::process::Worker;
use crate::wire::{Answer, Report};

const WORKERS: usize = 4;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "concurrent-duplicates",
    description: "one order is delivered to four workers at once, and redelivered after each conflict",
    // The lease is long enough for four claims to arrive while the winner is paused, even on a busy machine.
    lease: Duration::from_secs(2),
    restarts_redis: false,
    play,
    effects: &[false],
    guarantee: "Charged once. Claims are atomic, so only one call ran. The others failed immediately with a retry delay, and \
     their retries received the stored receipt.",
};

fn play(play: &mut Play<'_>) -> Result<(), Error> {
    let mut workers = (0..WORKERS).map(|_| play.worker()).collect::<Result<Vec<_>, _>>()?;
    // The winner pauses before its side effect until the others have responded, so they are certain to find it in
    // flight.
    let faults = Faults { pause: Some(Point::BeforeEffect), ..Faults::default() };
    for worker in &mut workers {
        play.broker.send(worker, &play.order, faults)?;
    }
    let mut winners = Vec::new();
    let mut wait = 0;
    for (index, worker) in workers.iter().enumerate() {
        match worker.report()? {
            Report::Charging => winners.push(index),
            Report::Answer(answer) => {
                play.broker.note(worker, &answer);
                wait = wait.max(retry_after(&answer)?);
            }
            said => return Err(worker.unexpected(said)),
        }
    }
    let &[winner] = &winners[..] else {
        return Err(Error::Otherwise { expected: "one winner".into(), got: format!("{} winners", winners.len()) });
    };
    let mut winner: Worker = workers.swap_remove(winner);
    winner.resume()?;
    let answer = winner.answer()?;
    play.broker.note(&winner, &answer);
    let receipt = answer.executed_by(&winner)?;

    thread::sleep(Duration::from_millis(wait));
    for mut worker in workers {
        play.broker.deliver_until_settled(&mut worker, &play.order, Faults::default())?.replays(&receipt)?;
        play.finish(worker)?;
    }
    play.finish(winner)
}

fn retry_after(answer: &Answer) -> Result<u64, Error> {
    match answer {
        Answer::Conflict { retry_after_ms } => Ok(*retry_after_ms),
        other => Err(other.instead_of("a conflict".into())),
    }
}
