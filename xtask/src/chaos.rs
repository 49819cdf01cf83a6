//! `cargo xtask chaos`: runs fault injection on private servers.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use crate::cargo::{Outcome, cargo, check};
use crate::error::Error;
use crate::servers::Server;
use crate::{setup, suite};

#[derive(clap::Args)]
pub(crate) struct Args {
    /// How long to inject faults, up to an hour. All setups run concurrently [default: 60]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: Option<u64>,
    /// Determines the options and the sequence of faults [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// The setups to run, separated by commas: redis, redis-aof, sentinel, sentinel-replicated, cluster,
    /// cluster-replicated, postgres, tx, migration, outbox, sqlite. `cargo run -p chaos -- --help` describes them
    /// [default: all]
    #[arg(long, value_delimiter = ',')]
    setup: Vec<String>,
    /// Calls per second and setup, up to 1000 [default: 40]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rate: Option<u64>,
    /// The workers' options, separated by commas: long-lease, fsynced, cache, compression, max-attempts, wait, cancel,
    /// threads, or none [default: drawn from the seed]
    #[arg(long)]
    options: Option<String>,
    /// The faults to inject, separated by commas, such as planned-failover,kill-worker [default: all]
    #[arg(long, value_delimiter = ',')]
    fault: Vec<String>,
    /// Make every body succeed after this many milliseconds, up to 10000 [default: a mix of bodies]
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=10_000))]
    body_ms: Option<u64>,
    /// Leave `at_most_once` out of the charge, to see the checker fail
    #[arg(long)]
    without_at_most_once: bool,
    /// Print one line of JSON to standard output, and everything else to standard error
    #[arg(long)]
    json: bool,
}

/// The run of `cargo xtask release-check`. Starting the servers and checking the keys bring it to about two minutes.
/// Its seed draws every option, and the short lease for most setups. It includes bursts and long outages.
const FIXED: Args = Args {
    seconds: Some(75),
    seed: Some(10),
    setup: Vec::new(),
    rate: None,
    options: None,
    fault: Vec::new(),
    body_ms: None,
    without_at_most_once: false,
    json: false,
};

/// Replaces this process with the chaos run, so it returns only on failure.
pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let chaos = cargo(&["run", "--package", "chaos", "--"]);
    Err(Error::Run { source: configure(chaos, args)?.exec(), program: "the chaos run".into() })
}

pub(crate) fn check_fixed_run() -> Result<Outcome, Error> {
    check(&mut configure(suite::program("chaos", "json")?, &FIXED)?)
}

fn configure(mut chaos: Command, args: &Args) -> Result<Command, Error> {
    chaos.args(args.json.then_some("--json"));
    chaos.args(args.without_at_most_once.then_some("--without-at-most-once"));
    for (flag, value) in
        [("seconds", args.seconds), ("seed", args.seed), ("rate", args.rate), ("body-ms", args.body_ms)]
    {
        chaos.args(value.map(|value| format!("--{flag}={value}")));
    }
    chaos.args(args.setup.iter().map(|setup| format!("--setup={setup}")));
    chaos.args(args.options.iter().map(|options| format!("--options={options}")));
    chaos.args(args.fault.iter().map(|fault| format!("--fault={fault}")));
    if args.setup.is_empty() || args.setup.iter().any(|setup| setup == "redis-aof") {
        match Server::Redis8.program() {
            Ok(program) => {
                chaos.env("IDEM_WAITAOF_SERVER", program);
            }
            Err(error) => eprintln!("xtask: the `fsynced` option will not be drawn: {error}"),
        }
    }
    let uses_postgres = |setup: &String| setup == "postgres" || setup == "tx";
    if args.setup.is_empty() || !args.setup.iter().all(|setup| uses_postgres(setup) || setup == "sqlite") {
        chaos.env("IDEM_REDIS_SERVER", setup::redis_server()?);
    }
    if args.setup.is_empty() || args.setup.iter().any(|setup| uses_postgres(setup) || setup == "outbox") {
        chaos.env("IDEM_POSTGRES", setup::postgres()?);
    }
    Ok(chaos)
}
