//! Measures first calls, their server CPU time and replays for several contenders, in alternating rounds.

use axum::Router;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::failure::Failure;
use crate::load::{Round, Stop, drive};
use crate::outcome::expect_result;
use crate::peer::Peer;
use crate::plan::Plan;
use crate::side::Side;
use crate::sized::Case;
use crate::stats::median;
use crate::throughput::server_time;
use crate::with_idem::{Idem, OnEngine};
use crate::{effect, route};

pub(crate) const CALLERS: Callers = Callers { count: 64, replayed: 4 };

#[derive(Clone, Copy)]
pub(crate) struct Callers {
    pub(crate) count: usize,
    /// How many keys each caller replays.
    pub(crate) replayed: usize,
}

/// Medians over the rounds.
#[derive(Serialize)]
pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) per_second: f64,
    pub(crate) server_us: f64,
    pub(crate) replays_per_second: f64,
}

pub(crate) enum Contender {
    Local(Side),
    Route(Router),
    Sized(Case),
    /// A case on an engine other than the installed one.
    SizedOn(Case, OnEngine),
    Peer(Peer),
}

impl Contender {
    /// Runs one round in which each caller cycles through `keys` keys.
    fn round(&mut self, runtime: &Runtime, plan: Plan, callers: usize, keys: usize) -> Result<Round, Failure> {
        let side = match self {
            Self::Local(side) => side.clone(),
            Self::Route(router) => {
                return runtime.block_on(route::round(router.clone(), callers, Stop::After(plan.round), keys));
            }
            Self::Sized(case) => return runtime.block_on(case.round(Idem, callers, Stop::After(plan.round), keys)),
            Self::SizedOn(case, engine) => {
                return runtime.block_on(case.round(engine.clone(), callers, Stop::After(plan.round), keys));
            }
            Self::Peer(peer) => return peer.round(callers, plan.round, keys),
        };
        runtime.block_on(drive(callers, Stop::After(plan.round), move |caller, number| {
            let side = side.clone();
            let order = effect::key(0, caller, number % keys);
            async move { expect_result(&order, &side.call(&order).await?) }
        }))
    }
}

/// Returns one row for each contender.
pub(crate) fn compare(
    runtime: &Runtime,
    server: &RedisServer,
    plan: Plan,
    callers: Callers,
    mut contenders: Vec<(&'static str, Contender)>,
) -> Result<Vec<Row>, Failure> {
    let mut samples = vec![[const { Vec::new() }; 3]; contenders.len()];
    for number in 0..=plan.rounds {
        for turn in 0..contenders.len() {
            let at = (number + turn) % contenders.len();
            server.command(&["FLUSHALL"])?;
            let before = server_time(server)?;
            let round = contenders[at].1.round(runtime, plan, callers.count, usize::MAX)?;
            let cpu = server_time(server)? - before;
            let calls = u32::try_from(round.took.len())?;
            let stored = server.command(&["DBSIZE"])?.int();
            if stored < Some(calls.into()) {
                return Err(format!("{} did not store every result", contenders[at].0).into());
            }
            let replays = contenders[at].1.round(runtime, plan, callers.count, callers.replayed)?;
            // A stalled round may not have stored all keys, and then its replays include first calls.
            let are_replays = server.command(&["DBSIZE"])?.int() == stored;
            // The first round is a warm-up.
            if number > 0 {
                let [rates, cpu_times, replay_rates] = &mut samples[at];
                rates.push(round.per_second);
                cpu_times.push(cpu * 1e6 / f64::from(calls));
                replay_rates.extend(are_replays.then_some(replays.per_second));
            }
        }
    }
    if samples.iter().any(|[.., replay_rates]| replay_rates.is_empty()) {
        return Err("the machine is too busy to measure replays".into());
    }
    let rows = contenders.iter().zip(samples).map(|((name, _), [rates, cpu_times, replay_rates])| Row {
        name,
        per_second: median(&rates),
        server_us: median(&cpu_times),
        replays_per_second: median(&replay_rates),
    });
    Ok(rows.collect())
}
