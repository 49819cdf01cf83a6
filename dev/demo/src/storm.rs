//! Kills many workers at random points during a charge, and checks that no side effect is silently repeated.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::Serialize;
use test_support::Out;

use crate::broker::Broker;
use crate::charge::Order;
use crate::error::Error;
use crate::gateway::Faults;
use crate::ledger::Entry;
use crate::process::{Setup, Worker};
use crate::stage::Stage;
use crate::wire::{Answer, Report};

/// The lease is short, because most of the run is spent waiting for the leases of killed workers to expire.
const LEASE: Duration = Duration::from_millis(300);
/// The gateway's latency both before and after the side effect. It is long enough for a random kill to land in it.
const LATENCY_MS: u64 = 20;
const SLOW: Faults = Faults { pause: None, decline: false, latency_ms: LATENCY_MS };
/// The number of concurrent orders. It can exceed the number of CPUs, because waiting for a lease uses no CPU time.
const LANES: u64 = 8;
/// After a kill, the order's next worker is also killed in one of this many cases.
const KILL_AGAIN: u32 = 3;
/// One order in this many is declined before it is finally charged.
const DECLINE: u32 = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How many workers to kill
    #[arg(long, value_name = "N")]
    kills: u32,
    /// Random seed; the timing of kills still varies between runs
    #[arg(long, value_name = "S")]
    seed: Option<u64>,
}

/// The results of a storm, as counted in the ledger.
#[derive(Debug, Serialize)]
pub(crate) struct Storm {
    ok: bool,
    seed: u64,
    kills: u32,
    orders: usize,
    effects: usize,
    /// The number of repeated side effects, which are charges for an order that was already charged.
    second_effects: usize,
    /// The repeated side effects that are marked as takeovers.
    flagged: usize,
    /// The repeated side effects that are not marked as takeovers. This must be zero.
    silent: usize,
    /// The orders that received a receipt but are not in the ledger. This must be zero.
    lost: usize,
}

/// Runs a storm, and then checks the ledger.
pub(crate) fn run(args: &Args, out: Out) -> Result<Storm, Error> {
    let mut stage = Stage::new()?;
    let seed = args.seed.unwrap_or_else(rand::random);
    stage.introduce(out);
    out.line(format_args!("storm:  {} kills, seed {seed}", args.kills));
    let budget = Budget::new(args.kills);
    let setup = stage.setup(LEASE);
    let orders = thread::scope(|scope| {
        let start = |lane| Lane::new(lane, seed, &setup, &budget);
        let lanes: Vec<_> = (0..LANES).map(start).map(|mut lane| scope.spawn(move || lane.run())).collect();
        let mut orders = Vec::new();
        for lane in lanes {
            orders.extend(lane.join().map_err(|_| Error::Panicked)??);
        }
        Ok::<_, Error>(orders)
    })?;
    let storm = Storm::new(seed, args.kills, &orders, &stage.entries()?);
    if !storm.ok {
        stage.keep_ledger(out);
    }
    Ok(storm)
}

/// The number of remaining kills, which all lanes share.
#[derive(Debug)]
struct Budget(Mutex<u32>);

impl Budget {
    fn new(kills: u32) -> Self {
        Self(Mutex::new(kills))
    }

    /// Takes one kill from the budget, or returns `false` if none is left.
    fn take(&self) -> bool {
        let mut left = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let any = *left > 0;
        *left = left.saturating_sub(1);
        any
    }
}

/// Processes orders sequentially.
struct Lane<'a> {
    name: u64,
    rng: StdRng,
    setup: &'a Setup,
    budget: &'a Budget,
    broker: Broker,
}

/// The event that starts the random delay before a kill. Varying it ensures that kills hit every phase of a charge on
/// any machine.
#[derive(Debug, Clone, Copy)]
enum Aim {
    Delivered,
    Charging,
    Charged,
}

impl<'a> Lane<'a> {
    fn new(name: u64, seed: u64, setup: &'a Setup, budget: &'a Budget) -> Self {
        let rng = StdRng::seed_from_u64(seed.wrapping_add(name));
        Self { name, rng, setup, budget, broker: Broker::new(Out::Nowhere) }
    }

    /// Charges orders until no kills remain, and returns their IDs.
    fn run(&mut self) -> Result<Vec<String>, Error> {
        let mut orders = Vec::new();
        while self.budget.take() {
            let order = Order { id: format!("order-{}-{}", self.name, orders.len()), amount_cents: 4200 };
            let aim = [Aim::Delivered, Aim::Charging, Aim::Charged][self.rng.random_range(0..3)];
            self.deliver_and_kill(&order, aim)?;
            while self.rng.random_range(0..KILL_AGAIN) == 0 && self.budget.take() {
                // `Aim::Delivered` is excluded, because the delivery would conflict with the killed worker's lease, and
                // the kill would interrupt nothing.
                let aim = [Aim::Charging, Aim::Charged][self.rng.random_range(0..2)];
                self.deliver_and_kill(&order, aim)?;
            }
            self.settle(&order)?;
            orders.push(order.id);
        }
        Ok(orders)
    }

    /// Kills a worker at a random point around the charge. If it has already responded, the response is treated as
    /// lost.
    fn deliver_and_kill(&mut self, order: &Order, aim: Aim) -> Result<(), Error> {
        let mut worker = Worker::start(self.setup)?;
        self.broker.send(&mut worker, order, SLOW)?;
        let window = match aim {
            // This window covers both the claim and the charge.
            Aim::Delivered => LATENCY_MS * 3,
            Aim::Charging | Aim::Charged => {
                self.wait_for(aim, &mut worker, order)?;
                LATENCY_MS * 5 / 4
            }
        };
        thread::sleep(Duration::from_micros(self.rng.random_range(0..window * 1000)));
        worker.kill();
        Ok(())
    }

    /// Waits until the charge reaches `aim`. It also returns on a final response, which means that an earlier attempt
    /// succeeded.
    fn wait_for(&mut self, aim: Aim, worker: &mut Worker, order: &Order) -> Result<(), Error> {
        loop {
            match (worker.report()?, aim) {
                (Report::Answer(Answer::Conflict { retry_after_ms }), _) => {
                    thread::sleep(Duration::from_millis(retry_after_ms));
                    self.broker.send(worker, order, SLOW)?;
                }
                (Report::Charging, Aim::Charged) => {}
                _ => return Ok(()),
            }
        }
    }

    fn settle(&mut self, order: &Order) -> Result<(), Error> {
        let mut worker = Worker::start(self.setup)?;
        // An attempt that fails in between must not hide the earlier crash from the next attempt.
        if self.rng.random_range(0..DECLINE) == 0 {
            self.broker.deliver_until_settled(&mut worker, order, Faults { decline: true, ..Faults::default() })?;
        }
        match self.broker.deliver_until_settled(&mut worker, order, Faults::default())? {
            Answer::Executed { .. } | Answer::Replayed { .. } => worker.finish().map(drop),
            other => Err(other.instead_of("a receipt".into())),
        }
    }
}

impl Storm {
    fn new(seed: u64, kills: u32, orders: &[String], entries: &[Entry]) -> Self {
        let mut flags_of: BTreeMap<&str, Vec<bool>> = BTreeMap::new();
        for entry in entries {
            flags_of.entry(&entry.order).or_default().push(entry.takeover);
        }
        let repeated: Vec<bool> = flags_of.values().flat_map(|flags| &flags[1..]).copied().collect();
        let flagged = repeated.iter().filter(|flag| **flag).count();
        let silent = repeated.len() - flagged;
        let lost = orders.iter().filter(|order| !flags_of.contains_key(order.as_str())).count();
        Self {
            ok: silent == 0 && lost == 0,
            seed,
            kills,
            orders: orders.len(),
            effects: entries.len(),
            second_effects: repeated.len(),
            flagged,
            silent,
            lost,
        }
    }

    /// Prints the report, and returns `true` if no side effect was silently repeated and no order was lost.
    pub(crate) fn conclude(&self, out: Out, json: bool) -> bool {
        out.line("");
        out.line(format_args!("{:>6} workers killed at random moments", self.kills));
        out.line(format_args!("{:>6} orders completed", self.orders));
        out.line(format_args!("{:>6} charges in the ledger", self.effects));
        out.line(format_args!(
            "{:>6} duplicate charges, after a kill between charging and storing the result",
            self.second_effects
        ));
        out.line(format_args!("{:>6} of these marked as takeovers", self.flagged));
        out.line(format_args!("{:>6} of these undetected", self.silent));
        out.line(format_args!("{:>6} orders never charged", self.lost));
        out.line("");
        out.paragraph(
            "",
            if self.ok {
                "The ledger agrees with the guarantee: no order was lost, and every duplicate was flagged."
            } else {
                "The ledger DISAGREES with the guarantee: an order was lost, or a duplicate was not flagged."
            },
        );
        if json {
            Out::Stdout.line(serde_json::to_string(self).unwrap_or_default());
        }
        self.ok
    }
}
