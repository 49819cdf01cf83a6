//! Compares first calls, their server CPU time and replays with other implementations.

use std::fmt;

use idem::Engine;
use idem::redis::RedisStoreBuilder;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::baseline::Baseline;
use crate::contenders::{CALLERS, Contender, Row, compare};
use crate::failure::Failure;
use crate::peer::{self, Peer};
use crate::plan::Plan;
use crate::side::Side;

/// One row per contender, starting with idem.
#[derive(Serialize)]
pub(crate) struct Alternatives(Vec<Row>);

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Alternatives, Failure> {
    let url = server.url();
    let baseline = runtime.block_on(Baseline::connect(&url, true))?;
    let scripts = Engine::new(RedisStoreBuilder::from_url(&url)?.scripts_only().build()?);
    let mut contenders = vec![
        ("idem", Contender::Local(Side::Idem)),
        ("idem with scripts_only", Contender::Local(Side::On(scripts))),
        ("hand-written, Lua", Contender::Local(Side::Baseline(baseline.clone()))),
    ];
    if server.accepts(&["SET", "probe", "a", "IFEQ", "b"]).is_ok() {
        contenders.push(("hand-written, IFEQ", Contender::Local(Side::Baseline(baseline.with_ifeq()))));
    }
    contenders.extend(Peer::start(&url, "function")?.map(|peer| (peer::NAME, Contender::Peer(peer))));
    compare(runtime, server, plan, CALLERS, contenders).map(Alternatives)
}

impl fmt::Display for Alternatives {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ratio = "idem's ratio";
        let callers = CALLERS.count;
        writeln!(out, "| {callers} callers | First calls/s | {ratio} | Server CPU | {ratio} | Replays/s | {ratio} |")?;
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
