//! Measures idem's in-process overhead, with sequential calls to an in-memory store on one thread.
//!
//! The calls run without instrumentation, with a Prometheus exporter, and with both the exporter and tracing. A fourth
//! variant uses a cache in front of Redis.

use std::time::{Duration, Instant};

use idem::{CachedStore, Engine, RedisStore};
use metrics_exporter_prometheus::PrometheusBuilder;
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::with_idem::charge;

const ROUNDS: usize = 9;
/// The number of calls that are timed together. It is small, so that some chunks run undisturbed on a busy machine.
const CHUNK: usize = 500;
const CALLS: u32 = 50_000;
const FEW_CALLS: u32 = 5_000;

/// Nanoseconds per call, in the least disturbed round.
#[derive(Serialize)]
pub(crate) struct InProcess {
    pub(crate) alone: PerCall,
    /// With a Prometheus exporter.
    pub(crate) measured: PerCall,
    /// With the exporter and a subscriber that records spans.
    pub(crate) traced: PerCall,
    /// With a `CachedStore` in front of Redis. First calls still query Redis.
    pub(crate) cached: PerCall,
}

#[derive(Serialize)]
pub(crate) struct PerCall {
    pub(crate) first: f64,
    pub(crate) replay: f64,
}

pub(crate) fn measure(server: &RedisServer, quick: bool) -> Result<InProcess, Failure> {
    let calls = if quick { FEW_CALLS } else { CALLS };
    let orders: Vec<String> = (0..calls as usize).map(|number| effect::key(0, 0, number)).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut alone = Rounds::default();
    let mut measured = Rounds::default();
    let mut traced = Rounds::default();
    let mut cached = Rounds::default();
    let _without_metrics = metrics::set_default_local_recorder(&metrics::NoopRecorder);
    for _ in 0..ROUNDS {
        alone.add(&runtime, &orders, Engine::in_memory())?;
        server.command(&["FLUSHALL"])?;
        let store = CachedStore::new(RedisStore::from_url(&server.url())?, 1 << 30, Duration::from_mins(10));
        cached.add(&runtime, &orders[..FEW_CALLS as usize], Engine::new(store))?;
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        measured.add(&runtime, &orders, Engine::in_memory())?;
        let subscriber = tracing_subscriber::fmt().with_writer(std::io::sink).finish();
        tracing::subscriber::with_default(subscriber, || traced.add(&runtime, &orders, Engine::in_memory()))?;
    }
    Ok(InProcess { alone: alone.least(), measured: measured.least(), traced: traced.least(), cached: cached.least() })
}

/// Nanoseconds per call, by round.
#[derive(Default)]
struct Rounds {
    first: Vec<f64>,
    replay: Vec<f64>,
}

impl Rounds {
    /// Measures one round of first calls and their replays. The store of `engine` must be empty.
    fn add(&mut self, runtime: &Runtime, orders: &[String], engine: Engine) -> Result<(), idem::Error> {
        runtime.block_on(idem::with_engine(engine, async {
            self.first.push(call_all(orders).await?);
            self.replay.push(call_all(orders).await?);
            Ok(())
        }))
    }

    fn least(&self) -> PerCall {
        PerCall { first: least(&self.first).round(), replay: least(&self.replay).round() }
    }
}

/// Returns the shortest time, which is the least affected by noise. This benchmark has no baseline that a busy machine
/// would slow down equally.
fn least(times: &[f64]) -> f64 {
    times.iter().copied().fold(f64::INFINITY, f64::min)
}

async fn call_all(orders: &[String]) -> Result<f64, idem::Error> {
    let mut times = Vec::new();
    for some in orders.chunks(CHUNK) {
        let start = Instant::now();
        for order in some {
            charge(order, 4200).await?;
        }
        times.push(nanoseconds_each(start.elapsed(), some.len()));
    }
    Ok(least(&times))
}

#[expect(clippy::cast_precision_loss, reason = "far below 2^52 calls")]
fn nanoseconds_each(took: Duration, calls: usize) -> f64 {
    took.as_secs_f64() * 1e9 / calls as f64
}
