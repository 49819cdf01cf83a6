//! `cargo xtask seeds`: a range of the simulation's seeds, in an optimized build.

use std::process::{Command, ExitCode};
use std::time::UNIX_EPOCH;

use crate::cargo::{cargo, check_some};
use crate::error::Error;

#[derive(clap::Args)]
pub(crate) struct Args {
    /// The first seed [default: a new one, from the clock]
    #[arg(long, value_name = "SEED")]
    first: Option<u64>,
    /// The number of seeds
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
}

/// Fails if a seed breaks a critical check, or if too many break a tolerant one. The simulation's README lists them.
pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let first = args.first.unwrap_or_else(fresh_seed);
    println!("To repeat this run: cargo xtask seeds --first {first} --count {}", args.count);
    let mut survey = optimized(&["--ignored", "--nocapture", "workloads::survey"]);
    survey.env("PROPTEST_RNG_SEED", first.to_string()).env("IDEM_WORKLOADS", args.count.to_string());
    Ok(ExitCode::from(check_some(&mut survey)?.exit_status()))
}

/// Returns the command that runs the engine's tests in an optimized build. `args` select the tests.
pub(crate) fn optimized(args: &[&str]) -> Command {
    let mut command = cargo(&["test", "--release", "--package", "idem-core", "--test", "engine", "--"]);
    command.args(args);
    command
}

/// A seed takes more than a millisecond, so the ranges of successive runs do not overlap.
fn fresh_seed() -> u64 {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    now.as_secs() * 1000 + u64::from(now.subsec_millis())
}
