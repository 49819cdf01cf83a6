//! Measures first calls at each durability level, compared with the default level on the same servers.

use std::fmt;
use std::time::Duration;

use idem::{Durability, Engine, OnUnrecorded, Policy, RedisStore};
use serde::Serialize;
use test_support::{RedisServer, wait_until};
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive};
use crate::plan::Plan;
use crate::stats::median;

const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Serialize)]
pub(crate) struct Levels {
    rows: Vec<Row>,
    has_waitaof: bool,
}

#[derive(Serialize)]
struct Row {
    level: &'static str,
    callers: usize,
    acknowledged_per_second: f64,
    per_second: f64,
    /// The median ratio of adjacent rounds.
    ratio: f64,
}

pub(crate) fn measure(runtime: &Runtime, plan: Plan) -> Result<Levels, Failure> {
    let primary = RedisServer::builder().without_aof().option("repl-diskless-sync-delay", "0").start()?;
    let replica = RedisServer::builder().without_aof().start()?;
    replica.accepts(&["REPLICAOF", "127.0.0.1", &primary.port().to_string()])?;
    if !wait_until(Duration::from_secs(30), || replica.is_in_sync()) {
        return Err("the replica did not synchronize".into());
    }
    let with_aof = RedisServer::builder().option("appendonly", "yes").option("appendfsync", "always").start()?;
    let has_waitaof = with_aof.accepts(&["WAITAOF", "0", "0", "1"]).is_ok();

    let mut cases =
        vec![("Replicated, one replica", &primary, Durability::Replicated { replicas: 1, timeout: TIMEOUT })];
    if has_waitaof {
        cases.push(("Fsynced, appendfsync always", &with_aof, Durability::Fsynced { timeout: TIMEOUT }));
    }
    let mut rows = Vec::new();
    for (name, server, level) in cases {
        let engine = Engine::builder(RedisStore::from_url(&server.url())?).store_timeout(TIMEOUT).build()?;
        for callers in [1, 64] {
            let round = |level| {
                server.accepts(&["FLUSHALL"])?;
                runtime.block_on(first_calls(engine.clone(), level, callers, plan.round))
            };
            // Warms up the connections and the replication link.
            round(level)?;
            let pairs = (0..plan.rounds).map(|_| Ok((round(Durability::Acknowledged)?, round(level)?)));
            let (default, durable): (Vec<_>, Vec<_>) = pairs.collect::<Result<_, Failure>>()?;
            let ratios: Vec<_> = durable.iter().zip(&default).map(|(durable, default)| durable / default).collect();
            rows.push(Row {
                level: name,
                callers,
                acknowledged_per_second: median(&default),
                per_second: median(&durable),
                ratio: median(&ratios),
            });
        }
    }
    Ok(Levels { rows, has_waitaof })
}

/// Returns the calls per second. Fails if any result does not reach `level`.
async fn first_calls(engine: Engine, level: Durability, callers: usize, time: Duration) -> Result<f64, Failure> {
    let policy = Policy::new().durability(level).on_unrecorded(OnUnrecorded::Fail);
    let call = move |caller, number| {
        let key = effect::key(0, caller, number);
        let call = engine.operation("bench.charge").policy(policy).key(&key);
        async move { call.run(async |_| Ok::<_, Failure>(key)).await.map(drop) }
    };
    Ok(drive(callers, Stop::After(time), call).await?.per_second)
}

impl fmt::Display for Levels {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| Level | Callers | First calls/s at the default level | At this level | Ratio |")?;
        writeln!(out, "|---|--:|--:|--:|--:|")?;
        for Row { level, callers, acknowledged_per_second, per_second, ratio } in &self.rows {
            writeln!(out, "| {level} | {callers} | {acknowledged_per_second:.0} | {per_second:.0} | {ratio:.2} |")?;
        }
        if !self.has_waitaof {
            writeln!(out, "\nFsynced was skipped: it needs Redis 7.2 or Valkey (set IDEM_REDIS_SERVER).")?;
        }
        Ok(())
    }
}
