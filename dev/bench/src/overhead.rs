//! Runs the comparisons with the hand-written baseline.

use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::baseline::Baseline;
use crate::failure::Failure;
use crate::plan::Plan;
use crate::report::Report;
use crate::{commands, many_keys, memory, throughput};

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan, quick: bool) -> Result<Report, Failure> {
    let (keys, many) = if quick { (memory::FEW_KEYS, many_keys::QUICK_MANY) } else { (memory::KEYS, many_keys::MANY) };
    let connect = |nodelay| runtime.block_on(Baseline::connect(&server.url(), nodelay));
    let baseline = connect(true)?;
    let nagle = connect(false)?;
    server.command(&["FLUSHALL"])?;
    Ok(Report {
        commands_per_call: commands::count(runtime, server)?,
        rows: throughput::compare(runtime, server, &baseline, &nagle, plan)?,
        many_keys: step("large keyspace", || many_keys::measure(runtime, many, plan))?,
        bytes_per_key: step("memory", || memory::compare(runtime, server, &baseline, keys))?,
    })
}

fn step<T>(name: &str, measure: impl FnOnce() -> T) -> T {
    eprintln!("  {name}");
    measure()
}
