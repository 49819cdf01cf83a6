//! Compares the HTTP layer with the tower layer of the `idempotent` crate.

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

/// One row per contender, starting with idem's layer.
#[derive(Serialize)]
pub(crate) struct Layers(Vec<Row>);

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Layers, Failure> {
    let engine = Engine::new(RedisStore::from_url(&server.url())?);
    let layer = IdempotencyLayer::shared(&engine).name("bench.charge");
    let mut contenders = vec![("idem", Contender::Route(route::router(|route| route.layer(layer))))];
    contenders.extend(Peer::start(&server.url(), "http")?.map(|peer| (peer::NAME, Contender::Peer(peer))));
    compare(runtime, server, plan, CALLERS, contenders).map(Layers)
}

impl fmt::Display for Layers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ratio = "idem's ratio";
        write!(out, "| {} callers | First requests/s | {ratio} ", CALLERS.count)?;
        writeln!(out, "| Server CPU | {ratio} | Replays/s | {ratio} |")?;
        writeln!(out, "|---|--:|--:|--:|--:|--:|--:|")?;
        let named = &self.0[0];
        for Row { name, per_second, server_us, replays_per_second } in &self.0 {
            write!(out, "| {name} | {per_second:.0} | {:.2} ", named.per_second / per_second)?;
            write!(out, "| {server_us:.1} µs | {:.2} ", named.server_us / server_us)?;
            writeln!(out, "| {replays_per_second:.0} | {:.2} |", named.replays_per_second / replays_per_second)?;
        }
        Ok(())
    }
}
