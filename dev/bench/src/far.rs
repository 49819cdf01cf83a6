//! Counts the round trips of a call to a server that is 5 ms away.

use std::time::Duration;

use idem::{Engine, RedisStore};
use redis::AsyncConnectionConfig;
use serde::Serialize;
use test_support::{Direction, Proxy, RedisServer};
use tokio::runtime::Runtime;

use crate::baseline::client;
use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive};
use crate::plan::Plan;
use crate::stats::median;

const ONE_WAY: Duration = Duration::from_micros(2500);
const CALLERS: [usize; 2] = [1, 64];
const CALLS_EACH: usize = 20;

/// Medians, in microseconds.
#[derive(Serialize)]
pub(crate) struct Far {
    pub(crate) callers: usize,
    pub(crate) ping: f64,
    pub(crate) first: f64,
    /// The latency of a first call divided by that of a ping.
    pub(crate) round_trips: f64,
}

pub(crate) fn measure(runtime: &Runtime, server: &RedisServer, plan: Plan) -> Result<Vec<Far>, Failure> {
    let proxy = Proxy::start(server.port())?;
    for direction in [Direction::ToServer, Direction::ToClient] {
        proxy.delay(direction, ONE_WAY);
    }
    let engine = Engine::builder(RedisStore::from_url(&proxy.url())?).store_timeout(Duration::from_secs(10)).build()?;
    let client = client(&proxy.url(), true)?;
    let patient = AsyncConnectionConfig::new().set_response_timeout(None);
    let pings = runtime.block_on(client.get_multiplexed_async_connection_with_config(&patient))?;
    let ping = move |_, _| {
        let mut pings = pings.clone();
        async move { Ok(redis::cmd("PING").exec_async(&mut pings).await?) }
    };
    let first = |round| {
        let engine = engine.clone();
        move |caller, number| {
            let call = engine.operation("bench.far").key(&effect::key(round, caller, number));
            async move { Ok::<_, Failure>(call.run(async |_| Ok::<_, idem::Error>(())).await?) }
        }
    };
    CALLERS
        .into_iter()
        .map(|callers| {
            let mut ping_times = Vec::new();
            let mut first_call_times = Vec::new();
            let stop = Stop::Calls(callers * CALLS_EACH);
            for round in 0..=plan.rounds {
                let pinged = runtime.block_on(drive(callers, stop, ping.clone()))?.took;
                let called = runtime.block_on(drive(callers, stop, first(round * 1000 + callers)))?.took;
                // The first round connects.
                if round > 0 {
                    ping_times.extend(pinged.into_iter().map(f64::from));
                    first_call_times.extend(called.into_iter().map(f64::from));
                }
            }
            let ping = median(&ping_times);
            let first = median(&first_call_times);
            Ok(Far { callers, ping, first, round_trips: first / ping })
        })
        .collect()
}
