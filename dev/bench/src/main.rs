//! The benchmarks behind `cargo xtask bench`.
//!
//! Each comparison alternates between its contenders on one private server, so machine noise affects them equally.
//! Results go to standard output and progress to standard error.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command line tool talks through them")]

mod alternatives;
mod baseline;
mod burst;
mod codecs;
mod commands;
mod compression;
mod contenders;
mod deduplicate;
mod durability;
mod effect;
mod encoding;
mod failure;
mod http;
mod listing;
mod load;
mod many_keys;
mod memory;
mod outcome;
mod overhead;
mod peer;
mod plan;
mod postgres;
mod queues;
mod report;
mod resident;
mod route;
mod shapes;
mod side;
mod sized;
mod sizes;
mod sqlite;
mod stats;
mod throughput;
mod with_idem;

use std::fmt::Display;
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use idem::{Engine, RedisStore};
use metrics_exporter_prometheus::PrometheusBuilder;
use serde::Serialize;
use serde_json::{Map, Value};
use test_support::RedisServer;
use tokio::runtime::Runtime;

use failure::Failure;
use plan::Plan;

/// Measure idem's throughput, latency and memory use
#[derive(Parser)]
struct Args {
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// Use fewer and shorter rounds, as a smoke test
    #[arg(long)]
    quick: bool,
    /// Run only this section; can be repeated
    #[arg(long, value_enum, value_name = "SECTION")]
    only: Vec<Section>,
    /// Act as the child process of the queues section
    #[arg(long, hide = true, value_name = "URL")]
    drain_queue: Option<String>,
    /// Act as the child process of the bursts section
    #[arg(long, hide = true, num_args = 2, value_names = ["URL", "CALLS"])]
    burst: Vec<String>,
    /// Act as the child process of the postgres section
    #[arg(long, hide = true, value_name = "JOB")]
    postgres_burst: Option<String>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Section {
    /// Throughput, latency and memory, compared with a hand-written baseline
    Overhead,
    /// First calls, server CPU time and replays, compared with other implementations
    Alternatives,
    /// The HTTP layer, compared with that of the `idempotent` crate
    Http,
    /// Functions and the layer on larger inputs and results of several shapes, compared with the `idempotent` crate
    Sizes,
    Codecs,
    /// The time that a function spends on the fingerprint and the result of a large call
    Encoding,
    /// Redis memory and throughput with compressed results
    Compression,
    /// The Redis Streams consumer, compared with a hand-written loop
    Queues,
    /// First calls at each durability level
    Durability,
    /// The Postgres store with and without group commit, compared with hand-written SQL, and the latency of calls in a transaction
    Postgres,
    /// The SQLite store, compared with hand-written rusqlite code
    Sqlite,
    /// Listing and sampling a million records on Redis, and the Prometheus series of an operation
    Listing,
    /// Many calls at once
    Bursts,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("bench: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<(), Failure> {
    if let Some(url) = &args.drain_queue {
        return queues::drain(url);
    }
    if let [url, calls] = &args.burst[..] {
        install_recorder()?;
        return burst::run(url, calls.parse()?);
    }
    if let Some(job) = &args.postgres_burst {
        install_recorder()?;
        return postgres::burst::run(job);
    }
    let plan = if args.quick { Plan::QUICK } else { Plan::FULL };
    let records = if args.quick { many_keys::QUICK_MANY } else { many_keys::MANY };
    let sections = if args.only.is_empty() { Section::value_variants() } else { &args.only };
    let server = RedisServer::builder().without_aof().start()?;
    let runtime = Runtime::new()?;
    install_recorder()?;
    idem::install(Engine::new(RedisStore::from_url(&server.url())?))?;
    let mut results = Map::new();
    for (index, section) in sections.iter().enumerate() {
        let name = format!("{section:?}").to_lowercase();
        eprintln!("[{}/{}] {name}", index + 1, sections.len());
        let (text, json) = match section {
            Section::Overhead => render(&overhead::measure(&runtime, &server, plan, args.quick)?),
            Section::Alternatives => render(&alternatives::measure(&runtime, &server, plan)?),
            Section::Http => render(&http::measure(&runtime, &server, plan)?),
            Section::Sizes => render(&sizes::measure(&runtime, &server, plan)?),
            Section::Codecs => render(&codecs::measure(&runtime, &server, plan)?),
            Section::Encoding => render(&encoding::measure(plan)?),
            Section::Durability => render(&durability::measure(&runtime, plan)?),
            Section::Compression => render(&compression::measure(&runtime, plan)?),
            Section::Postgres => render(&postgres::measure(&runtime, plan)?),
            Section::Sqlite => render(&sqlite::measure(&runtime, records, plan)?),
            Section::Listing => render(&listing::measure(&runtime, records)?),
            Section::Queues => render(&queues::measure(&runtime, plan)?),
            Section::Bursts => render(&burst::measure(&runtime, if args.quick { 1 } else { 5 })?),
        }?;
        if !args.json {
            println!("## {section:?}\n\n{text}");
        }
        match (section, json) {
            // Scripts read these fields at the top level.
            (Section::Overhead, Value::Object(fields)) => results.extend(fields),
            (_, json) => results.extend([(name, json)]),
        }
    }
    if args.json {
        println!("{}", Value::Object(results));
    }
    Ok(())
}

fn render(report: &(impl Display + Serialize)) -> Result<(String, Value), Failure> {
    Ok((report.to_string(), serde_json::to_value(report)?))
}

/// Records metrics as a production service does.
fn install_recorder() -> Result<(), Failure> {
    let recorder = PrometheusBuilder::new().set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0])?.install_recorder()?;
    // Drain histograms often, so that the cost falls in the round that filled them.
    thread::spawn(move || {
        loop {
            thread::sleep(Duration::from_millis(20));
            recorder.run_upkeep();
        }
    });
    Ok(())
}
