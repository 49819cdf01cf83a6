//! Compares first calls, their server CPU time and replays with other implementations.

use std::fmt;

use idem::Engine;
use idem::redis::RedisStoreBuilder;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::by_hand::ByHand;
use crate::effect;
use crate::load::{Round, Stop, drive};
use crate::peer::Peer;
use crate::report::median;
use crate::side::{Failure, Side};
use crate::throughput::{Plan, expect_result, server_time};

const CALLERS: usize = 64;
/// How many keys each caller replays.
const REPLAYED: usize = 4;

/// One row per contender, starting with idem.
#[derive(Serialize)]
pub(crate) struct Alternatives(Vec<Row>);

/// Medians over the rounds.
#[derive(Serialize)]
struct Row {
    name: &'static str,
    per_second: f64,
    server_us: f64,
    replays_per_second: f64,
}

enum Contender {
    Local(Side),
    Peer(Peer),
}

impl Contender {
    /// Runs one round in which each caller cycles through `keys` keys.
    fn round(&mut self, runtime: &Runtime, plan: Plan, keys: usize) -> Result<Round, Failure> {
        let side = match self {
            Self::Local(side) => side.clone(),
            Self::Peer(peer) => return peer.round(CALLERS, plan.round, keys),
        };
        runtime.block_on(drive(CALLERS, Stop::After(plan.round), move |caller, number| {
            let (side, order) = (side.clone(), effect::key(0, caller, number % keys));
            async move { expect_result(&order, &side.call(&order).await?) }
        }))
    }
}

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Alternatives, Failure> {
    let url = server.url();
    let baseline = runtime.block_on(ByHand::connect(&url, true))?;
    let scripts = Engine::new(RedisStoreBuilder::from_url(&url)?.scripts_only().build()?);
    let mut contenders = vec![
        ("idem", Contender::Local(Side::Idem)),
        ("idem with scripts_only", Contender::Local(Side::On(scripts))),
        ("hand-written, Lua", Contender::Local(Side::ByHand(baseline.clone()))),
    ];
    if server.accepts(&["SET", "probe", "a", "IFEQ", "b"]).is_ok() {
        contenders.push(("hand-written, IFEQ", Contender::Local(Side::ByHand(baseline.with_ifeq()))));
    }
    contenders.extend(Peer::start(&url)?.map(|peer| ("idempotent 2.0", Contender::Peer(peer))));

    let mut samples = vec![[const { Vec::new() }; 3]; contenders.len()];
    for number in 0..=plan.rounds {
        for turn in 0..contenders.len() {
            let at = (number + turn) % contenders.len();
            server.command(&["FLUSHALL"])?;
            let before = server_time(server)?;
            let round = contenders[at].1.round(runtime, plan, usize::MAX)?;
            let cpu = server_time(server)? - before;
            let calls = u32::try_from(round.took.len())?;
            let stored = server.command(&["DBSIZE"])?.int();
            if stored < Some(calls.into()) {
                return Err(format!("{} did not store every result", contenders[at].0).into());
            }
            let replays = contenders[at].1.round(runtime, plan, REPLAYED)?;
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
    Ok(Alternatives(rows.collect()))
}

impl fmt::Display for Alternatives {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ratio = "idem's ratio";
        writeln!(out, "| {CALLERS} callers | First calls/s | {ratio} | Server CPU | {ratio} | Replays/s | {ratio} |")?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|--:|")?;
        let idem = &self.0[0];
        for Row { name, per_second, server_us, replays_per_second } in &self.0 {
            write!(out, "| {name} | {per_second:.0} | {:.2} ", idem.per_second / per_second)?;
            write!(out, "| {server_us:.1} µs | {:.2} ", idem.server_us / server_us)?;
            writeln!(out, "| {replays_per_second:.0} | {:.2} |", idem.replays_per_second / replays_per_second)?;
        }
        Ok(())
    }
}
