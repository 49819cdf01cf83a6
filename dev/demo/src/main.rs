//! A small payment service that never charges an order twice without flagging it, demonstrated with real processes and
//! a real Redis.
//!
//! Worker processes charge orders against a ledger outside Redis. This process acts as the broker: it delivers orders
//! *at least once*, kills workers, restarts Redis, and finally reads the ledger. Only the ledger decides the exit
//! status.
//!
//! ```text
//! cargo run -p demo                      # eight scenarios on Redis, then payments in Postgres
//! cargo run -p demo -- storm --kills 50  # workers killed at random moments
//! cargo run -p demo -- serve             # a continuous load, with Prometheus metrics
//! ```
//!
//! Start with `charge.rs`, which is the service and the only code that a user of the library would write. The other
//! files support it:
//!
//! | File | Contents |
//! |---|---|
//! | `worker.rs` | a worker process: engine, metrics, deliveries from standard input |
//! | `gateway.rs`, `ledger.rs` | the external system in which a charge has its side effect and can be interrupted |
//! | `wire.rs` | the messages between the broker and a worker |
//! | `process.rs`, `broker.rs` | the broker's handle to a worker, and at-least-once delivery |
//! | `stage.rs`, `scenarios/` | the demo's environment and its scenarios |
//! | `booker.rs`, `bookings.rs` | payments in Postgres, which are booked exactly once |
//! | `storm.rs` | charges while many workers are killed |
//! | `serve/` | a service under a steady load, and the faults that can be injected into it |
//! | `report.rs`, `totals.rs` | the report and the summed metrics |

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

/// Reports an error that prevented the demo from reaching a verdict. Its exit status differs from that of a ledger that
/// violates the guarantees.
fn failed(error: &Error, json: bool) -> ExitCode {
    Out::Stderr.line(format_args!("demo: {error}"));
    if json {
        Out::Stdout.line(serde_json::json!({"ok": false, "scenarios": [], "error": error.to_string()}));
    }
    ExitCode::from(2)
}
