//! `cargo xtask chaos`: worker processes handle duplicates while servers, links and the workers themselves fail.
//!
//! `run.rs` drives one setup. Its workers (`service.rs`) record every call and side effect in a journal, and
//! `check.rs` compares that history with the documented guarantees. The workers also make payments (`shop.rs`), which
//! `provider.rs` records in the same journal.

mod check;
mod deployment;
mod error;
mod fault;
mod fleet;
mod journal;
mod load;
mod options;
mod payment;
mod process;
mod provider;
mod rollout;
mod run;
mod service;
mod setup;
mod shipping;
mod shop;
mod summary;

use std::process::ExitCode;
use std::thread;

use clap::{Parser, Subcommand, ValueEnum, value_parser};
use serde_json::json;
use test_support::Out;

use self::fault::Kind;
use self::options::Options;
use self::run::Run;
use self::setup::Setup;
use crate::error::Error;

/// Injects faults into workers, links and servers, and checks the history against the guarantees
#[derive(Debug, Parser)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    args: Args,
    /// Print one JSON object to standard output, and all other text to standard error
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Handle the calls of a run (started by the run itself)
    #[command(hide = true)]
    Worker(service::Args),
}

#[derive(Debug, Clone, clap::Args)]
struct Args {
    /// How long to inject faults, up to an hour. All setups run concurrently
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Determines the options and the sequence of faults [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// The setups to run, separated by commas. Each also kills, freezes and overloads its workers [default: all]
    #[arg(long, value_delimiter = ',')]
    setup: Vec<Setup>,
    /// Calls per second and setup, up to 1000
    #[arg(long, default_value_t = 40, value_parser = value_parser!(u32).range(1..=1000))]
    rate: u32,
    /// The workers' options, separated by commas: long-lease, fsynced, cache, compression, max-attempts, wait, cancel,
    /// threads, or none [default: drawn from the seed]
    #[arg(long)]
    options: Option<Options>,
    /// The faults to inject, separated by commas, such as planned-failover,kill-worker [default: all]
    #[arg(long, value_delimiter = ',')]
    fault: Vec<Kind>,
    /// Make every body succeed after this many milliseconds, up to 10000 [default: a mix of bodies]
    #[arg(long, value_parser = value_parser!(u64).range(..=10_000))]
    body_ms: Option<u64>,
    /// Leave `at_most_once` out of the charge, to see the checker fail
    #[arg(long)]
    without_at_most_once: bool,
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let Some(Command::Worker(args)) = &cli.command else {
        return run(&cli.args, if cli.json { Out::Stderr } else { Out::Stdout }, cli.json);
    };
    match service::run(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            Out::Stderr.line(format_args!("worker: {error}"));
            ExitCode::from(2)
        }
    }
}

/// Returns status 1 if anything is unexplained, and otherwise 2 if a setup could not be run.
fn run(args: &Args, out: Out, json: bool) -> ExitCode {
    let seconds = args.seconds;
    let seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    out.line(format_args!("Injecting faults for {seconds} s with seed {seed}"));
    let setups = Setup::value_variants().iter().filter(|setup| args.setup.is_empty() || args.setup.contains(setup));
    let spawn = |&setup| {
        let args = args.clone();
        (setup, thread::spawn(move || Run { setup, args: &args, seed, out }.execute()))
    };
    let threads: Vec<_> = setups.map(spawn).collect();
    let mut runs = Vec::new();
    let mut errors = Vec::new();
    for (setup, thread) in threads {
        match thread.join().unwrap_or(Err(Error::Panicked)) {
            Ok(summary) => runs.push(summary),
            Err(error) => errors.push(format!("{setup} did not finish (seed {seed}): {error}")),
        }
    }
    summary::print_table(&runs, out);
    for error in &errors {
        Out::Stderr.line(error);
    }
    let status = match (runs.iter().all(|run| run.unexplained == 0), errors.is_empty()) {
        (true, true) => 0,
        (false, _) => 1,
        (true, false) => 2,
    };
    if json {
        Out::Stdout.line(json!({"ok": status == 0, "seed": seed, "seconds": seconds, "runs": runs, "errors": errors}));
    }
    ExitCode::from(status)
}
