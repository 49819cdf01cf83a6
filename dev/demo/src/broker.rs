//! At-least-once delivery. The broker redelivers an order after a missing response or a retryable error.

use std::thread;
use std::time::Duration;

use serde::Serialize;
use test_support::Out;

use crate::charge::{Order, Receipt};
use crate::error::Error;
use crate::gateway::{Faults, Point};
use crate::process::Worker;
use crate::wire::{Answer, Delivery, Report};

/// The maximum number of deliveries, which is enough for many leases to expire. Reaching it indicates a fault, and a
/// real broker would dead-letter the message.
const MAX_TRIES: u32 = 50;
/// The delay before a redelivery, if the error does not suggest one.
const PAUSE: Duration = Duration::from_millis(50);

/// The outcomes of the deliveries, as the broker sees them. Only the ledger shows how often an order was charged.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Tally {
    pub(crate) deliveries: u32,
    pub(crate) replays: u32,
    pub(crate) conflicts: u32,
    pub(crate) mismatches: u32,
    /// Deliveries whose worker was killed during the charge, so no response says whether the side effect happened.
    pub(crate) unknown: u32,
}

/// Delivers orders to workers, and counts their responses.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) tally: Tally,
    /// Whether workers use the `at_most_once` variant of the charge.
    pub(crate) at_most_once: bool,
    out: Out,
}

impl Broker {
    pub(crate) fn new(out: Out) -> Self {
        Self { tally: Tally::default(), at_most_once: false, out }
    }

    /// Prints a line of commentary between the deliveries.
    pub(crate) fn say(&self, what: &str) {
        self.out.line(format_args!("   {what}"));
    }

    /// Delivers an order without waiting for the response.
    pub(crate) fn send(&mut self, worker: &mut Worker, order: &Order, faults: Faults) -> Result<(), Error> {
        self.tally.deliveries += 1;
        worker.deliver(Delivery { order: order.clone(), faults, at_most_once: self.at_most_once })
    }

    /// Delivers an order once, and returns the response.
    pub(crate) fn deliver(&mut self, worker: &mut Worker, order: &Order, faults: Faults) -> Result<Answer, Error> {
        self.send(worker, order, faults)?;
        let answer = worker.answer()?;
        self.note(worker, &answer);
        Ok(answer)
    }

    /// Delivers an order until the response is final, meaning that a redelivery would not change it.
    pub(crate) fn deliver_until_settled(
        &mut self,
        worker: &mut Worker,
        order: &Order,
        faults: Faults,
    ) -> Result<Answer, Error> {
        for _ in 0..MAX_TRIES {
            match self.deliver(worker, order, faults)? {
                Answer::Conflict { retry_after_ms } => thread::sleep(Duration::from_millis(retry_after_ms)),
                Answer::Failed { retryable: true, .. } => thread::sleep(PAUSE),
                settled => return Ok(settled),
            }
        }
        Err(Error::Undelivered { order: order.id.clone(), tries: MAX_TRIES })
    }

    /// Delivers an order, waits until the charge reaches `point`, and kills the worker there.
    pub(crate) fn deliver_and_kill(&mut self, mut worker: Worker, order: &Order, point: Point) -> Result<(), Error> {
        self.send(&mut worker, order, Faults { pause: Some(point), ..Faults::default() })?;
        loop {
            match (worker.report()?, point) {
                (Report::Charging, Point::BeforeEffect) | (Report::Charged, Point::AfterEffect) => break,
                (Report::Charging, Point::AfterEffect) => {}
                (said, _) => return Err(worker.unexpected(said)),
            }
        }
        self.tally.unknown += 1;
        let pid = worker.pid();
        worker.kill();
        self.say(&format!("worker {pid}: killed (SIGKILL) {}", shown(point)));
        Ok(())
    }

    /// Counts a response and prints it.
    pub(crate) fn note(&mut self, worker: &Worker, answer: &Answer) {
        match answer {
            Answer::Replayed { .. } => self.tally.replays += 1,
            Answer::Conflict { .. } => self.tally.conflicts += 1,
            Answer::Mismatch => self.tally.mismatches += 1,
            Answer::Executed { .. } | Answer::Blocked | Answer::Declined | Answer::Failed { .. } => {}
        }
        self.say(&format!("worker {}: {answer}", worker.pid()));
    }
}

impl Answer {
    /// Returns the receipt if `worker` has just run the charge. Any other response fails the scenario.
    pub(crate) fn executed_by(self, worker: &Worker) -> Result<Receipt, Error> {
        match self {
            Self::Executed { receipt, .. } if receipt.charged_by == worker.pid() => Ok(receipt),
            other => Err(other.instead_of(format!("executed by worker {}", worker.pid()))),
        }
    }

    /// Checks that the response is a replay of exactly the receipt that the first delivery received.
    pub(crate) fn replays(self, first: &Receipt) -> Result<(), Error> {
        match self {
            Self::Replayed { receipt, .. } if receipt == *first => Ok(()),
            other => Err(other.instead_of(format!("a replay of {first:?}"))),
        }
    }

    /// Checks that the response equals `expected`.
    pub(crate) fn is(self, expected: &Self) -> Result<(), Error> {
        if self == *expected { Ok(()) } else { Err(self.instead_of(expected.to_string())) }
    }

    pub(crate) fn instead_of(&self, expected: String) -> Error {
        Error::Otherwise { expected, got: format!("{self:?}") }
    }
}

fn shown(point: Point) -> &'static str {
    match point {
        Point::BeforeEffect => "before the side effect",
        Point::AfterEffect => "after the side effect, before the result was stored",
    }
}
