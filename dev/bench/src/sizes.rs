//! Compares functions and the layer with the `idempotent` crate, on inputs and results of several shapes and sizes.

use std::fmt;

use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::contenders::{Callers, Contender, Row, compare};
use crate::failure::Failure;
use crate::peer::{self, Peer};
use crate::plan::Plan;
use crate::sized::{Case, Kind};

const KINDS: [Kind; 5] = [Kind::Structs, Kind::Nested, Kind::Map, Kind::Text, Kind::Bytes];
const SIZES: [usize; 4] = [100, 2_000, 9_000, 92_000];
/// A round of the largest size may end after one call of each caller.
pub(crate) const CALLERS: Callers = Callers { count: 32, replayed: 1 };

/// Each case, with the rows of idem and of the peer.
#[derive(Serialize)]
pub(crate) struct Sizes(Vec<(Case, Vec<Row>)>);

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Sizes, Failure> {
    // There are forty cases.
    let plan = Plan { rounds: plan.rounds.div_ceil(3), round: plan.round * 3 / 2 };
    let mut cases = Vec::new();
    for kind in KINDS {
        for case in SIZES.into_iter().flat_map(|bytes| [false, true].map(|is_http| Case { kind, bytes, is_http })) {
            let mut contenders = vec![("idem", Contender::Sized(case))];
            let peer = Peer::start(&server.url(), &serde_json::to_string(&case)?)?;
            contenders.extend(peer.map(|peer| (peer::NAME, Contender::Peer(peer))));
            cases.push((case, compare(runtime, server, plan, CALLERS, contenders)?));
        }
    }
    Ok(Sizes(cases))
}

impl fmt::Display for Sizes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ratio = "idem's ratio";
        writeln!(
            out,
            "| Shape | Bytes | API | First calls/s | {ratio} | Server CPU | {ratio} | Replays/s | {ratio} |"
        )?;
        writeln!(out, "|---|--:|---|--:|--:|--:|--:|--:|--:|")?;
        for (Case { kind, bytes, is_http }, rows) in &self.0 {
            let Row { per_second, server_us, replays_per_second, .. } = rows[0];
            let ratio = |figure: fn(&Row) -> f64| rows.get(1).map_or(f64::NAN, |peer| figure(&rows[0]) / figure(peer));
            write!(out, "| {kind:?} | {bytes} | {} ", if *is_http { "layer" } else { "function" })?;
            write!(out, "| {per_second:.0} | {:.2} ", ratio(|row| row.per_second))?;
            write!(out, "| {server_us:.1} µs | {:.2} ", ratio(|row| row.server_us))?;
            writeln!(out, "| {replays_per_second:.0} | {:.2} |", ratio(|row| row.replays_per_second))?;
        }
        Ok(())
    }
}
