//! Many calls spawned at once, at default settings.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use std::{env, fmt};

use idem::store::protocol::{InspectReply, Status};
use idem::{Engine, RedisStore};
use serde::{Deserialize, Serialize};
use test_support::RedisServer;
use tokio::runtime::Runtime;

use crate::effect;
use crate::failure::Failure;
use crate::resident::peak_resident_kib;
use crate::stats::median;
use crate::with_idem::charge;

const SIZES: [usize; 2] = [20_000, 200_000];
/// How long deferred writes may take after the last call has returned.
pub(crate) const SHUTDOWN: Duration = Duration::from_secs(30);

#[derive(Serialize)]
pub(crate) struct Bursts {
    rows: [Row; 2],
    time_ratio: f64,
    memory_ratio: f64,
}

/// The counts are those of the worst round, and the other figures are medians.
#[derive(Serialize)]
struct Row {
    calls: usize,
    succeeded: usize,
    blocked: usize,
    seconds: f64,
    peak_resident_mib: f64,
}

/// What the child process prints.
#[derive(Serialize, Deserialize)]
struct Sample {
    succeeded: usize,
    seconds: f64,
    peak_resident_kib: u32,
}

pub(crate) fn measure(runtime: &Runtime, rounds: usize) -> Result<Bursts, Failure> {
    let server = RedisServer::builder().without_aof().start()?;
    let mut samples = [Vec::new(), Vec::new()];
    for at in (0..rounds).flat_map(|_| 0..SIZES.len()) {
        eprintln!("  a burst of {} calls", SIZES[at]);
        server.command(&["FLUSHALL"])?;
        // A fresh process, so that earlier allocations cannot mask growth.
        let mut child = Command::new(env::current_exe()?);
        let output =
            child.args(["--burst", &server.url(), &SIZES[at].to_string()]).stderr(Stdio::inherit()).output()?;
        if !output.status.success() {
            return Err(format!("the burst's process ended with {}", output.status).into());
        }
        let sample: Sample = serde_json::from_slice(&output.stdout)?;
        samples[at].push((sample, runtime.block_on(blocked_keys(&server))?));
    }
    let [small, large] = [0, 1].map(|at| Row::new(SIZES[at], &samples[at]));
    Ok(Bursts {
        time_ratio: large.seconds / small.seconds,
        memory_ratio: large.peak_resident_mib / small.peak_resident_mib,
        rows: [small, large],
    })
}

impl Row {
    fn new(calls: usize, rounds: &[(Sample, usize)]) -> Self {
        let middle =
            |figure: fn(&Sample) -> f64| median(&rounds.iter().map(|(sample, _)| figure(sample)).collect::<Vec<_>>());
        Self {
            calls,
            succeeded: rounds.iter().map(|(sample, _)| sample.succeeded).min().unwrap_or(0),
            blocked: rounds.iter().map(|&(_, blocked)| blocked).max().unwrap_or(0),
            seconds: middle(|sample| sample.seconds),
            peak_resident_mib: middle(|sample| f64::from(sample.peak_resident_kib) / 1024.0),
        }
    }
}

/// Counts the calls that have ended. Unlike in the other sections, a failed call is part of the measurement.
#[derive(Default)]
struct Tally {
    succeeded: AtomicUsize,
    first_error: OnceLock<idem::Error>,
    wrong: AtomicUsize,
}

impl Tally {
    /// Makes the first call with the key `number`.
    async fn call(&self, number: usize) {
        let order = effect::key(0, 0, number);
        let counter = match charge(&order, 4200).await {
            Ok(receipt) if effect::is_receipt(&receipt, &order) => &self.succeeded,
            Ok(_) => &self.wrong,
            Err(error) => {
                self.first_error.get_or_init(|| error);
                return;
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Prints the first error, and fails if any result was wrong.
    fn finish(&self) -> Result<(), Failure> {
        if let Some(error) = self.first_error.get() {
            eprintln!("    first error: {error:?}");
        }
        if self.wrong.load(Ordering::Relaxed) == 0 { Ok(()) } else { Err("a call returned a wrong result".into()) }
    }
}

/// Spawns `calls` calls at once, shuts the engine down, and prints a [`Sample`].
#[tokio::main]
pub(crate) async fn run(url: &str, calls: usize) -> Result<(), Failure> {
    let engine = Engine::new(RedisStore::from_url(url)?);
    engine.ready().await?;
    idem::install(engine.clone())?;
    let tally = Arc::new(Tally::default());
    let start = Instant::now();
    let spawn = |number| {
        let tally = Arc::clone(&tally);
        tokio::spawn(async move { tally.call(number).await })
    };
    let tasks: Vec<_> = (0..calls).map(spawn).collect();
    for task in tasks {
        task.await?;
    }
    let seconds = start.elapsed().as_secs_f64();
    engine.shutdown(SHUTDOWN).await;
    tally.finish()?;
    let succeeded = tally.succeeded.load(Ordering::Relaxed);
    println!("{}", serde_json::to_string(&Sample { succeeded, seconds, peak_resident_kib: peak_resident_kib()? })?);
    Ok(())
}

impl fmt::Display for Bursts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "| Calls at once | Succeeded | Keys left blocked | Time | Peak resident memory |")?;
        writeln!(f, "|---|--:|--:|--:|--:|")?;
        for Row { calls, succeeded, blocked, seconds, peak_resident_mib } in &self.rows {
            writeln!(f, "| {calls} | {succeeded} | {blocked} | {seconds:.2} s | {peak_resident_mib:.0} MiB |")?;
        }
        writeln!(f, "| Ratio | | | {:.1} | {:.1} |", self.time_ratio, self.memory_ratio)
    }
}

async fn blocked_keys(server: &RedisServer) -> Result<usize, Failure> {
    let records = server.command(&["DBSIZE"])?.int().unwrap_or(0);
    count_blocked(&Engine::new(RedisStore::from_url(&server.url())?), records).await
}

/// Counts the records that are in flight or look crashed, in a store that holds `records`.
pub(crate) async fn count_blocked(engine: &Engine, records: i64) -> Result<usize, Failure> {
    let mut listing = engine.list(None);
    let mut listed = 0;
    let mut blocked = 0;
    while let Some(page) = listing.next_page().await? {
        for found in page {
            let InspectReply::Known(record) = found.reply else { return Err("a record is unreadable".into()) };
            listed += 1;
            blocked += usize::from(matches!(record.status, Status::InFlight { .. } | Status::Crashed));
        }
    }
    if listed < records { Err("the listing is incomplete".into()) } else { Ok(blocked) }
}
