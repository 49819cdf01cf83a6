//! Compares the HTTP layer, with and without a name, with the tower layer of the `idempotent` crate.

use std::fmt;

use idem::http::IdempotencyLayer;
use idem::{Engine, RedisStore};
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::contenders::{CALLERS, Contender, Row, compare};
use crate::failure::Failure;
use crate::peer::{self, Peer};
use crate::plan::Plan;
use crate::route;

#[derive(Serialize)]
pub(crate) struct Layers(Vec<Row>);

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Layers, Failure> {
    let engine = Engine::new(RedisStore::from_url(&server.url())?);
    let with = |layer: IdempotencyLayer| Contender::Route(route::router(|route| route.layer(layer)));
    let mut contenders = vec![
        ("idem, named", with(IdempotencyLayer::shared(&engine).name("bench.charge"))),
        ("idem, unnamed", with(IdempotencyLayer::shared(&engine))),
    ];
    contenders.extend(Peer::start(&server.url(), "http")?.map(|peer| (peer::NAME, Contender::Peer(peer))));
    compare(runtime, server, plan, contenders).map(Layers)
}

impl fmt::Display for Layers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| {CALLERS} callers | First requests/s | Ratio | Server CPU | Ratio | Replays/s | Ratio |")?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|--:|")?;
        let peer = self.0.iter().find(|row| row.name == peer::NAME);
        for row @ Row { name, per_second, server_us, replays_per_second } in &self.0 {
            let ratio = |figure: fn(&Row) -> f64| {
                peer.map(|peer| format!("{:.2}", figure(row) / figure(peer))).unwrap_or_default()
            };
            write!(out, "| {name} | {per_second:.0} | {} ", ratio(|row| row.per_second))?;
            write!(out, "| {server_us:.1} µs | {} ", ratio(|row| row.server_us))?;
            writeln!(out, "| {replays_per_second:.0} | {} |", ratio(|row| row.replays_per_second))?;
        }
        Ok(())
    }
}
