//! Compares a function's first calls under each codec with the `idempotent` crate. The types are those that gain the most
//! from MessagePack, and those on which idem's checks cost the most.

use std::fmt;

use idem::{Codec, Engine, RedisStore};
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::contenders::{Contender, Row, compare};
use crate::failure::Failure;
use crate::peer::{self, Peer};
use crate::plan::Plan;
use crate::sized::{Case, Kind};
use crate::sizes::CALLERS;
use crate::with_idem::OnEngine;

const KINDS: [Kind; 6] = [Kind::Floats, Kind::File, Kind::Text, Kind::Dates, Kind::Untagged, Kind::Set];
const SIZES: [usize; 2] = [2_000, 92_000];

/// Each case, with the rows of JSON, of MessagePack and of the peer.
#[derive(Serialize)]
pub(crate) struct Codecs(Vec<(Case, Vec<Row>)>);

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Codecs, Failure> {
    let plan = Plan { rounds: plan.rounds.div_ceil(3), round: plan.round * 3 / 2 };
    let messagepack = Engine::builder(RedisStore::from_url(&server.url())?).codec(Codec::MessagePack).build()?;
    let mut cases = Vec::new();
    for case in KINDS.into_iter().flat_map(|kind| SIZES.map(|bytes| Case { kind, bytes, is_http: false })) {
        let mut contenders = vec![
            ("JSON", Contender::Sized(case)),
            ("MessagePack", Contender::SizedOn(case, OnEngine(messagepack.clone()))),
        ];
        let peer = Peer::start(&server.url(), &serde_json::to_string(&case)?)?;
        contenders.extend(peer.map(|peer| (peer::NAME, Contender::Peer(peer))));
        cases.push((case, compare(runtime, server, plan, CALLERS, contenders)?));
    }
    Ok(Codecs(cases))
}

impl fmt::Display for Codecs {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| Shape | Bytes as JSON | First calls/s with JSON | Ratio | With MessagePack | Ratio |")?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|")?;
        for (Case { kind, bytes, .. }, rows) in &self.0 {
            let peer = rows.get(2).map_or(f64::NAN, |peer| peer.per_second);
            let cells = [&rows[0], &rows[1]].map(|row| format!("{:.0} | {:.2}", row.per_second, row.per_second / peer));
            writeln!(out, "| {kind:?} | {bytes} | {} |", cells.join(" | "))?;
        }
        Ok(())
    }
}
