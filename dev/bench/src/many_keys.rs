//! Compares a call's cost on a server with many records and on one with few.

use idem::{Engine, RedisStore};
use serde::Serialize;
use test_support::{RedisServer, Reply};
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive};
use crate::memory::{each, used_memory};
use crate::plan::Plan;
use crate::stats::median;

pub(crate) const OPERATION: &str = "bench.keys";
const FEW: usize = 10_000;
pub(crate) const MANY: usize = 1_000_000;
pub(crate) const QUICK_MANY: usize = 100_000;
const CALLERS: usize = 64;
const CALLS_EACH: usize = 50;

/// Copies a record under other keys.
const FILL: &str = "local record, left = redis.call('GET', KEYS[1]), redis.call('PTTL', KEYS[1])
    for number = 1, tonumber(ARGV[1]) do
        redis.call('SET', 'idem:{bench.keys::' .. number .. '}', record, 'PX', left)
    end
    return redis.call('DBSIZE')";

/// Medians, in calls per second.
#[derive(Serialize)]
pub(crate) struct ManyKeys {
    pub(crate) keys: usize,
    pub(crate) few: f64,
    pub(crate) many: f64,
    /// The server's memory for each record, in bytes.
    pub(crate) bytes_per_key: f64,
}

pub(crate) fn measure(runtime: &Runtime, keys: usize, plan: Plan) -> Result<ManyKeys, Failure> {
    let few = Filled::start(runtime, FEW)?;
    let many = Filled::start(runtime, keys)?;
    let mut few_rates = Vec::new();
    let mut many_rates = Vec::new();
    for round in 0..=plan.rounds {
        let few_rate = few.round(runtime, round)?;
        let many_rate = many.round(runtime, round)?;
        if round > 0 {
            few_rates.push(few_rate);
            many_rates.push(many_rate);
        }
    }
    Ok(ManyKeys { keys, few: median(&few_rates), many: median(&many_rates), bytes_per_key: many.bytes_per_key })
}

pub(crate) struct Filled {
    pub(crate) server: RedisServer,
    engine: Engine,
    bytes_per_key: f64,
}

impl Filled {
    pub(crate) fn start(runtime: &Runtime, keys: usize) -> Result<Self, Failure> {
        let server = RedisServer::builder().without_aof().start()?;
        let engine = Engine::new(RedisStore::from_url(&server.url())?);
        runtime.block_on(call(&engine, "first".to_owned()))?;
        let before = used_memory(&server)?;
        let filled = server.command(&["EVAL", FILL, "1", &record_of("first"), &keys.to_string()])?;
        if filled != Reply::Int(i64::try_from(keys)? + 1) {
            return Err(format!("expected {keys} keys, found {filled:?}").into());
        }
        let bytes_per_key = each(used_memory(&server)?.saturating_sub(before), keys);
        Ok(Self { server, engine, bytes_per_key })
    }

    /// Returns the rate of first calls in one round, and deletes their records afterwards.
    fn round(&self, runtime: &Runtime, round: usize) -> Result<f64, Failure> {
        let engine = self.engine.clone();
        let first = move |caller, number| {
            let engine = engine.clone();
            let key = effect::key(round, caller, number);
            async move { call(&engine, key).await }
        };
        let done = runtime.block_on(drive(CALLERS, Stop::Calls(CALLERS * CALLS_EACH), first))?;
        let keys =
            (0..CALLERS).flat_map(|caller| (0..CALLS_EACH).map(move |number| effect::key(round, caller, number)));
        let delete: Vec<_> = std::iter::once("DEL".to_owned()).chain(keys.map(|key| record_of(&key))).collect();
        self.server.command(&delete)?;
        Ok(done.per_second)
    }
}

pub(crate) async fn call(engine: &Engine, key: String) -> Result<(), Failure> {
    let operation = engine.operation(OPERATION).key(&key);
    operation.run(async |_| Ok::<_, idem::Error>(())).await?;
    Ok(())
}

fn record_of(key: &str) -> String {
    format!("idem:{{bench.keys::{key}}}")
}
