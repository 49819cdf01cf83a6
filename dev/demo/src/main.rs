//! A small payment service that cannot charge an order twice without saying so, shown with real processes and a real
//! Redis.
//!
//! Worker processes charge orders against a ledger outside Redis; this process plays the broker, which delivers *at
//! least once*, kills workers, restarts Redis, and in the end reads the ledger. Only the ledger decides the exit
//! status.
//!
//! ```text
//! cargo run -p demo                      # seven scenarios on Redis, then payments in Postgres
//! cargo run -p demo -- storm --kills 50  # workers killed at random moments
//! cargo run -p demo -- serve             # a load that goes on, with metrics to be scraped
//! ```
//!
//! Begin with `charge.rs`: it is the service, and all that a user of the library writes. The rest:
//!
//! | file | holds |
//! |---|---|
//! | `worker.rs` | a worker process: engine, metrics, deliveries from standard input |
//! | `gateway.rs`, `ledger.rs` | the outside world: where a charge has its effect, and where it can be interrupted |
//! | `wire.rs` | what broker and worker tell each other |
//! | `process.rs`, `broker.rs` | a worker as the broker sees it; delivering at least once |
//! | `stage.rs`, `scenarios/` | where the demo plays, and what is played |
//! | `booker.rs`, `bookings.rs` | payments in Postgres, which are booked exactly once |
//! | `storm.rs` | the same under many kills |
//! | `serve/` | a service under a steady load, and what can go wrong with it |
//! | `report.rs`, `totals.rs` | what is shown |

mod booker;
mod bookings;
mod broker;
mod charge;
mod error;
mod gateway;
mod ledger;
mod process;
mod report;
mod scenarios;
mod serve;
mod stage;
mod storm;
mod totals;
mod wire;
mod worker;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use test_support::Out;

use crate::error::Error;
use crate::report::Results;

/// Delivers duplicate orders to worker processes, kills some of them, and checks the ledger
#[derive(Debug, Parser)]
#[command(
    after_help = "Starts private servers. If REDIS_URL is set, uses that Redis with a temporary key prefix instead."
)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print one JSON object to standard output, and all other text to standard error
    #[arg(long, global = true)]
    json: bool,
    /// Show all worker metrics, not only nonzero counters
    #[arg(long)]
    metrics: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Kill workers at random points and check for undetected duplicate charges
    Storm(storm::Args),
    /// Generate a steady load and serve Prometheus metrics until stopped
    Serve(serve::Args),
    /// Charge what standard input delivers (the demo starts such processes itself)
    #[command(hide = true)]
    Worker(worker::Args),
    /// Book payments from a Redis stream (the demo starts such processes itself)
    #[command(hide = true)]
    Booker(booker::Args),
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let out = if cli.json { Out::Stderr } else { Out::Stdout };
    let ok = match cli.command {
        Some(Command::Worker(args)) => worker::run(&args).map(|()| true),
        Some(Command::Booker(args)) => booker::run(&args).map(|()| true),
        Some(Command::Serve(args)) => serve::run(&args, out).map(|()| true),
        Some(Command::Storm(args)) => storm::run(&args, out).map(|storm| storm.conclude(out, cli.json)),
        None => play(out).map(|results| results.conclude(out, cli.json, cli.metrics)),
    };
    match ok {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => failed(&error, cli.json),
    }
}

fn play(out: Out) -> Result<Results, Error> {
    let results = scenarios::run(out)?;
    Ok(Results { bookings: bookings::run(out)?, ..results })
}

/// Nothing was shown, neither good nor bad: not the status of a ledger that disagrees.
fn failed(error: &Error, json: bool) -> ExitCode {
    Out::Stderr.line(format_args!("demo: {error}"));
    if json {
        Out::Stdout.line(serde_json::json!({"ok": false, "scenarios": [], "error": error.to_string()}));
    }
    ExitCode::from(2)
}
