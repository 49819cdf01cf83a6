//! Measures what it costs to list and to sample a large Redis database.

use std::cell::Cell;
use std::fmt;
use std::time::{Duration, Instant};

use idem::metrics::SAMPLER_UP;
use idem::{Engine, RedisStore};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use serde::Serialize;
use test_support::RedisServer;
use tokio::runtime::{Builder, Runtime};
use tokio::time::sleep;

use crate::failure::Failure;
use crate::many_keys::{Filled, OPERATION, call};
use crate::stats::median;
use crate::throughput::server_time;

/// The pause between the calls whose latency is measured. They add little to the server's load.
const CALL_INTERVAL: Duration = Duration::from_millis(20);
const IDLE_TIME: Duration = Duration::from_secs(2);

#[derive(Serialize)]
pub(crate) struct Listing {
    records: usize,
    idle: Row,
    unresolved: Row,
    sample: Row,
    /// The Prometheus series of one operation in a process that runs the sampler.
    series: usize,
}

#[derive(Serialize)]
struct Row {
    seconds: f64,
    server_seconds: f64,
    /// The median latency of a first call meanwhile.
    call_ms: f64,
}

pub(crate) fn measure(runtime: &Runtime, records: usize) -> Result<Listing, Failure> {
    let server = Filled::start(runtime, records)?.server;
    let mut exporter = PrometheusBuilder::new();
    for (name, buckets) in idem::metrics::buckets() {
        exporter = exporter.set_buckets_for_metric(Matcher::Full(name.into()), buckets)?;
    }
    let recorder = exporter.build_recorder();
    let metrics = recorder.handle();
    // A recorder of its own shows when the sample has ended, but is only visible to this thread.
    let _recording = metrics::set_default_local_recorder(&recorder);
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let engine = Engine::new(RedisStore::from_url(&server.url())?);
        let idle = observe(&server, &engine, "idle", async {
            sleep(IDLE_TIME).await;
            Ok(())
        });
        let idle = idle.await?;
        let unresolved = observe(&server, &engine, "unresolved", find_unresolved(&engine)).await?;
        let sample = observe(&server, &engine, "sample", take_sample(&engine, &metrics)).await?;
        let label = format!("operation=\"{OPERATION}\"");
        let series = metrics.render().lines().filter(|line| line.contains(&label)).count();
        Ok(Listing { records, idle, unresolved, sample, series })
    })
}

async fn find_unresolved(engine: &Engine) -> Result<(), Failure> {
    let found = engine.unresolved(OPERATION, Duration::ZERO).await?;
    if found.is_empty() { Ok(()) } else { Err("a finished record was listed as unresolved".into()) }
}

async fn take_sample(engine: &Engine, metrics: &PrometheusHandle) -> Result<(), Failure> {
    let _sampler = engine.sample(Duration::from_hours(1));
    let has_ended = format!("\n{SAMPLER_UP} 1");
    while !metrics.render().contains(&has_ended) {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Runs `work` concurrently with a few calls, whose keys start with `name`.
async fn observe(
    server: &RedisServer,
    engine: &Engine,
    name: &str,
    work: impl Future<Output = Result<(), Failure>>,
) -> Result<Row, Failure> {
    let server_before = server_time(server)?;
    let began = Instant::now();
    let has_ended = Cell::new(false);
    let work = async {
        work.await?;
        has_ended.set(true);
        Ok(began.elapsed())
    };
    let calls = async {
        let mut latencies = Vec::new();
        while !has_ended.get() {
            let sent = Instant::now();
            call(engine, format!("{name}-{}", latencies.len())).await?;
            latencies.push(sent.elapsed().as_secs_f64() * 1000.0);
            sleep(CALL_INTERVAL).await;
        }
        Ok::<_, Failure>(latencies)
    };
    let (time, latencies) = tokio::try_join!(work, calls)?;
    let server_seconds = server_time(server)? - server_before;
    Ok(Row { seconds: time.as_secs_f64(), server_seconds, call_ms: median(&latencies) })
}

impl fmt::Display for Listing {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "| {} records | Time | Server CPU | A call meanwhile |", self.records)?;
        writeln!(out, "|---|--:|--:|--:|")?;
        for (name, row) in [("Idle", &self.idle), ("`unresolved`", &self.unresolved), ("A sample", &self.sample)] {
            writeln!(out, "| {name} | {:.1} s | {:.1} s | {:.2} ms |", row.seconds, row.server_seconds, row.call_ms)?;
        }
        writeln!(out, "\nAn operation has {} Prometheus series.", self.series)
    }
}
