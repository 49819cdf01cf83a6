//! Measures the server memory that a stored result uses, compared with a plain `SET` of the same payload.

use std::future::Future;
use std::pin::Pin;
use std::thread;
use std::time::Duration;

use idem::idempotent;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::baseline::{Baseline, TTL_MS};
use crate::effect;
use crate::failure::Failure;
use crate::load::{Stop, drive};

pub(crate) const KEYS: usize = 100_000;
pub(crate) const FEW_KEYS: usize = 10_000;

/// The interval between two memory readings, while the server may still be rehashing its tables.
const PAUSE: Duration = Duration::from_millis(300);
const MOST_LOOKS: usize = 40;
const CALLERS: usize = 64;
/// The tolerance between two readings, in bytes, because taking a reading uses memory too.
const NOISE: usize = 2048;

/// Its results are 36 bytes as JSON, with their quotes.
#[idempotent(name = "bench.result", key = order)]
async fn result(order: &str) -> Result<String, idem::Error> {
    Ok(text(order, 34))
}

/// Its results are 36 characters, as a UUID has, so 38 bytes as JSON.
#[idempotent(name = "bench.uuids_", key = order)]
async fn uuid(order: &str) -> Result<String, idem::Error> {
    Ok(text(order, 36))
}

fn text(order: &str, length: usize) -> String {
    order[order.len() - length..].to_owned()
}

/// The server's memory use per key.
///
/// `bare_set` and `idem` are the figures to compare. Both store the same 36 bytes of JSON under Redis keys of the same
/// length, which consist of the user's 36-character key and the text that idem adds to it.
#[derive(Serialize)]
pub(crate) struct BytesPerKey {
    pub(crate) bare_set: f64,
    pub(crate) idem: f64,
    /// The same payload, stored under only the user's 36-character key.
    pub(crate) bare_set_users_key: f64,
    /// A string of 36 characters, which is 38 bytes of JSON.
    pub(crate) bare_set_uuid: f64,
    pub(crate) idem_uuid: f64,
}

pub(crate) fn compare(
    runtime: &Runtime,
    server: &RedisServer,
    baseline: &Baseline,
    keys: usize,
) -> Result<BytesPerKey, Failure> {
    let filled = Filled { runtime, server, keys };
    // This key is as long as idem's full Redis key.
    let whole_key = |order: &str| format!("bare:{{bench.result::{order}}}");
    Ok(BytesPerKey {
        bare_set: filled.by(bare_set(baseline, whole_key, 34))?,
        idem: filled.by(|order| async move { Ok(result(&order).await.map(drop)?) })?,
        bare_set_users_key: filled.by(bare_set(baseline, str::to_owned, 34))?,
        bare_set_uuid: filled.by(bare_set(baseline, whole_key, 36))?,
        idem_uuid: filled.by(|order| async move { Ok(uuid(&order).await.map(drop)?) })?,
    })
}

/// Returns a function that stores a string of `length` characters as JSON.
fn bare_set(
    baseline: &Baseline,
    key: fn(&str) -> String,
    length: usize,
) -> impl Fn(String) -> Pin<Box<dyn Future<Output = Result<(), Failure>> + Send>> + Clone + Send + 'static {
    let baseline = baseline.clone();
    move |order| {
        let mut connection = baseline.connection();
        Box::pin(async move {
            let json = serde_json::to_string(&text(&order, length))?;
            let mut set = redis::cmd("SET");
            set.arg(key(&order)).arg(json).arg("PX").arg(TTL_MS);
            Ok(set.query_async(&mut connection).await?)
        })
    }
}

/// A server that is flushed and refilled for each measurement.
pub(crate) struct Filled<'a> {
    pub(crate) runtime: &'a Runtime,
    pub(crate) server: &'a RedisServer,
    pub(crate) keys: usize,
}

impl Filled<'_> {
    /// Fills the server by calling `write` for each key, and returns the bytes used per key.
    pub(crate) fn by<C, F>(&self, write: C) -> Result<f64, Failure>
    where
        C: Fn(String) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), Failure>> + Send,
    {
        self.server.command(&["FLUSHALL"])?;
        let before = self.settled_memory()?;
        let write = move |caller, number| write(effect::key(0, caller, number));
        self.runtime.block_on(drive(CALLERS, Stop::Calls(self.keys), write))?;
        let there = self.server.command(&["DBSIZE"])?.int();
        if there.and_then(|there| usize::try_from(there).ok()) != Some(self.keys) {
            return Err(format!("expected {} keys, found {there:?}", self.keys).into());
        }
        let after = self.settled_memory()?;
        self.server.command(&["FLUSHALL"])?;
        Ok(each(after.saturating_sub(before), self.keys))
    }

    /// Returns the server's memory use once it is stable. That takes a while, because the server rehashes its tables
    /// incrementally and frees connection buffers after a delay.
    fn settled_memory(&self) -> Result<usize, Failure> {
        let mut last = 0;
        for _ in 0..MOST_LOOKS {
            let used = used_memory(self.server)?;
            if used.abs_diff(last) <= NOISE {
                return Ok(used);
            }
            last = used;
            thread::sleep(PAUSE);
        }
        Err("the server's memory use did not stabilize".into())
    }
}

/// The memory of the server, in bytes.
pub(crate) fn used_memory(server: &RedisServer) -> Result<usize, Failure> {
    let info = server.info("memory");
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).ok_or("no used_memory")?;
    Ok(used.parse()?)
}

#[expect(clippy::cast_precision_loss, reason = "no machine has 2^52 bytes")]
pub(crate) fn each(bytes: usize, keys: usize) -> f64 {
    bytes as f64 / keys as f64
}
