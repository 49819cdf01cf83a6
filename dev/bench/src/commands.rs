//! Counts the commands that the server receives for each call.

use std::time::Duration;

use serde::Serialize;
use test_support::{Monitor, RedisServer, wait_until};
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::with_idem::call;

const LIMIT: Duration = Duration::from_secs(20);

#[derive(Serialize)]
pub(crate) struct CommandsPerCall {
    pub(crate) first: usize,
    pub(crate) replay: usize,
    pub(crate) conflict: usize,
}

pub(crate) fn count(runtime: &Runtime, server: &RedisServer) -> Result<CommandsPerCall, Failure> {
    let order = |number| effect::key(0, 0, number);
    // Warm up first, because each script is sent as text once, after which the server has it cached.
    let before = effect::runs();
    let running = runtime.spawn(async { call(&effect::held_key()).await });
    if !wait_until(LIMIT, || effect::runs() > before) {
        return Err("timed out waiting for the first call's body to start".into());
    }
    for number in 0..2 {
        runtime.block_on(call(&order(number)))?;
        runtime.block_on(call(&effect::held_key()))?;
    }

    let monitor = Monitor::start(server)?;
    let sent_by = |order: &str| -> Result<usize, Failure> {
        monitor.take()?;
        runtime.block_on(call(order))?;
        Ok(monitor.take()?.len())
    };
    let counts = CommandsPerCall {
        first: sent_by(&order(2))?,
        replay: sent_by(&order(2))?,
        conflict: sent_by(&effect::held_key())?,
    };
    effect::end_held();
    runtime.block_on(running)??;
    Ok(counts)
}
