//! The demo's scenarios, which are defined in separate files. Each states what the ledger must contain afterwards.

mod concurrent;
mod declined;
mod killed;
mod restarted;
mod reused_key;
mod sequential;

use std::time::Duration;

use test_support::Out;

use crate::broker::Broker;
use crate::charge::Order;
use crate::error::Error;
use crate::ledger::{self, Entry};
use crate::process::{Setup, Worker};
use crate::report::{Results, Row};
use crate::stage::Stage;
use crate::totals::Totals;

const ALL: [Scenario; 8] = [
    sequential::SCENARIO,
    concurrent::SCENARIO,
    reused_key::SCENARIO,
    declined::SCENARIO,
    killed::BEFORE_EFFECT,
    killed::AFTER_EFFECT,
    killed::AT_MOST_ONCE,
    restarted::SCENARIO,
];

/// The lease is much longer than the few milliseconds of a charge, so that a slow machine is not mistaken for a crash.
/// It is still short enough that a crash is detected without a long wait.
const LEASE: Duration = Duration::from_millis(500);
const AMOUNT_CENTS: u64 = 4200;

/// A scenario that follows one order.
pub(crate) struct Scenario {
    name: &'static str,
    /// What happens.
    description: &'static str,
    lease: Duration,
    /// Whether the scenario restarts Redis, which is only allowed with a private server.
    restarts_redis: bool,
    play: fn(&mut Play<'_>) -> Result<(), Error>,
    /// One element for each charge that the ledger must contain at the end, which says whether that charge must be
    /// marked as a takeover.
    effects: &'static [bool],
    guarantee: &'static str,
}

/// The state of a running scenario.
pub(crate) struct Play<'a> {
    broker: Broker,
    order: Order,
    setup: Setup,
    totals: &'a mut Totals,
}

impl Play<'_> {
    fn worker(&self) -> Result<Worker, Error> {
        Worker::start(&self.setup)
    }

    /// Shuts a surviving worker down, and adds its metrics to the totals.
    fn finish(&mut self, worker: Worker) -> Result<(), Error> {
        self.totals.add(&worker.finish()?);
        Ok(())
    }
}

/// Runs all scenarios. It continues after one has failed, so that a single run shows every failure.
pub(crate) fn run(out: Out) -> Result<Results, Error> {
    let mut stage = Stage::new()?;
    stage.introduce(out);
    let mut results = Results::default();
    for (index, scenario) in ALL.iter().enumerate() {
        let row = if scenario.restarts_redis && stage.is_shared() {
            out.line(format_args!(
                "\n{}. {}: skipped, because the demo does not restart an external server",
                index + 1,
                scenario.name
            ));
            Row::skipped(scenario.name)
        } else {
            out.line(format_args!("\n{}. {}: {}", index + 1, scenario.name, scenario.description));
            let order = Order { id: format!("order-{}", index + 1), amount_cents: AMOUNT_CENTS };
            play(scenario, order, &stage, &mut results.totals, out)?
        };
        results.rows.push(row);
    }
    if !results.ok() {
        stage.keep_ledger(out);
    }
    Ok(results)
}

fn play(scenario: &Scenario, order: Order, stage: &Stage, totals: &mut Totals, out: Out) -> Result<Row, Error> {
    let id = order.id.clone();
    let mut play = Play { broker: Broker::new(out), order, setup: stage.setup(scenario.lease), totals };
    let played = (scenario.play)(&mut play);
    let entries = stage.entries()?;
    let effects = ledger::of_order(&entries, &id);
    for (index, entry) in effects.iter().enumerate() {
        play.broker.say(&format!("ledger, line {} of this order: {}", index + 1, shown(entry)));
    }
    let complaint = played.err().map(|error| error.to_string()).or_else(|| disagreement(&effects, scenario.effects));
    match &complaint {
        Some(complaint) => play.broker.say(&format!("GUARANTEE VIOLATED: {complaint}")),
        None => out.paragraph("   => ", scenario.guarantee),
    }
    Ok(Row::new(scenario.name, play.broker.tally, &effects, complaint.is_none()))
}

/// Describes how the ledger differs from the expected charges, or returns `None` if it matches.
fn disagreement(effects: &[&Entry], expected: &[bool]) -> Option<String> {
    let flags: Vec<bool> = effects.iter().map(|entry| entry.takeover).collect();
    if flags != expected {
        return Some(format!("takeover flags of the ledger's lines: {flags:?}, expected {expected:?}"));
    }
    let wrong = effects.iter().find(|entry| entry.amount_cents != AMOUNT_CENTS)?;
    Some(format!("{} cents were charged, expected {AMOUNT_CENTS}", wrong.amount_cents))
}

fn shown(entry: &Entry) -> String {
    let Entry { amount_cents, attempt, takeover, worker, .. } = entry;
    let flag = if *takeover { ", marked as a takeover" } else { "" };
    format!("{amount_cents} cents by worker {worker} in attempt {attempt}{flag}")
}
