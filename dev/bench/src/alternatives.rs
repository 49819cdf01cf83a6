//! Compares first calls and their server CPU time with other implementations.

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

/// One row per contender, starting with idem.
#[derive(Serialize)]
pub(crate) struct Alternatives(Vec<Row>);

/// Medians over the rounds.
#[derive(Serialize)]
struct Row {
    name: &'static str,
    per_second: f64,
    server_us: f64,
}

enum Contender {
    Local(Side),
    Peer(Peer),
}

impl Contender {
    fn round(&mut self, runtime: &Runtime, plan: Plan) -> Result<Round, Failure> {
        let side = match self {
            Self::Local(side) => side.clone(),
            Self::Peer(peer) => return peer.round(CALLERS, plan.round),
        };
        runtime.block_on(drive(CALLERS, Stop::After(plan.round), move |caller, number| {
            let (side, order) = (side.clone(), effect::key(0, caller, number));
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

    let mut samples = vec![(Vec::new(), Vec::new()); contenders.len()];
    for number in 0..=plan.rounds {
        for turn in 0..contenders.len() {
            let at = (number + turn) % contenders.len();
            server.command(&["FLUSHALL"])?;
            let before = server_time(server)?;
            let round = contenders[at].1.round(runtime, plan)?;
            let cpu = server_time(server)? - before;
            let calls = u32::try_from(round.took.len())?;
            if server.command(&["DBSIZE"])?.int() < Some(calls.into()) {
                return Err(format!("{} did not store every result", contenders[at].0).into());
            }
            // The first round is a warm-up.
            if number > 0 {
                samples[at].0.push(round.per_second);
                samples[at].1.push(cpu * 1e6 / f64::from(calls));
            }
        }
    }
    let rows = contenders.iter().zip(samples).map(|((name, _), (rates, cpu))| Row {
        name,
        per_second: median(&rates),
        server_us: median(&cpu),
    });
    Ok(Alternatives(rows.collect()))
}

impl fmt::Display for Alternatives {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| First calls, {CALLERS} callers | Calls/s | idem's ratio | Server CPU | idem's ratio |")?;
        writeln!(out, "|---|--:|--:|--:|--:|")?;
        for Row { name, per_second, server_us } in &self.0 {
            let (rate, cpu) = (self.0[0].per_second / per_second, self.0[0].server_us / server_us);
            writeln!(out, "| {name} | {per_second:.0} | {rate:.2} | {server_us:.1} µs | {cpu:.2} |")?;
        }
        Ok(())
    }
}
