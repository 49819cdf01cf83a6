//! The project's own commands; see `cargo xtask --help`.
//!
//! Results go to standard output and progress to standard error. The exit status is 0 on success, 1 if a check failed,
//! and 2 for a usage error or a missing program that cannot be installed.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command line tool talks through them")]

mod bench;
mod brokers;
mod build_time;
mod cargo;
mod chaos;
mod checks;
mod conda;
mod count;
mod demo;
mod dynamodb;
mod error;
mod features;
mod jobs;
mod kafka;
mod links;
mod lua;
mod mixin;
mod picture;
mod published;
mod readme;
mod release;
mod seeds;
mod servers;
mod setup;
mod skipped;
mod steps;
mod suite;
mod threads;
mod tools;
mod transcript;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

#[derive(Parser)]
#[command(bin_name = "cargo xtask", about = "The project's own commands")]
struct Cli {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run payments on a real Redis, with duplicates and killed workers
    Demo(demo::Args),
    /// Install Redis if needed, then run the quick tests of a default build: the core, the macros and Redis
    Test(checks::TestArgs),
    /// Run every test except those of release-check, with all features and brokers, and the lints
    Ci(checks::Args),
    /// Run the slow checks before a release: semver, packaging, docs, alerts, chaos, other servers and the cost of a call
    ReleaseCheck(checks::Args),
    /// Inject faults on every topology, and check the history against the guarantees
    Chaos(chaos::Args),
    /// Run fresh seeds of the engine's simulation, or a given range, and group the failures by check
    Seeds(seeds::Args),
    /// Measure throughput, latency and memory use
    Bench(bench::Args),
    /// Count the instructions and allocations per call, and compare them with other commits
    Count(count::Args),
    /// Measure the build of a crate with 100 idempotent functions, and compare it with other commits
    BuildTime(count::Args),
    /// Generate the Prometheus rules, the alerts and the Grafana dashboard, optionally with your own labels and thresholds
    Mixin(mixin::Args),
    /// Regenerate docs/dashboard.png from the demo's metrics
    Picture(picture::Args),
}

fn main() -> ExitCode {
    let done = match Cli::parse().task {
        Task::Demo(args) => demo::run(&args),
        Task::Test(args) => Ok(checks::test(&args)),
        Task::Ci(args) => Ok(checks::run(&args, steps::CI, None)),
        Task::ReleaseCheck(args) => Ok(checks::run(&args, steps::RELEASE, None)),
        Task::Chaos(args) => chaos::run(&args),
        Task::Seeds(args) => seeds::run(&args),
        Task::Bench(args) => bench::run(&args),
        Task::Count(args) => count::run(&args),
        Task::BuildTime(args) => build_time::run(&args),
        Task::Mixin(args) => mixin::run(&args),
        Task::Picture(args) => picture::run(&args),
    };
    done.unwrap_or_else(|error| {
        eprintln!("xtask: {error}");
        error.exit_code()
    })
}
