//! `cargo xtask bench`: the package `bench`, built for speed, on a private Redis.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::cargo::{cargo, prepare, workspace_root};
use crate::error::Error;
use crate::servers::Server;
use crate::setup;

const PACKAGE: [&str; 3] = ["--release", "--package", "bench"];
pub(crate) const PEER: [&str; 3] = ["--target-dir=target", "--manifest-path", "dev/bench/peer/Cargo.toml"];

#[derive(clap::Args)]
#[command(after_help = "Compare ratios rather than absolute figures, and keep the machine idle during the run.")]
pub(crate) struct Args {
    /// Print the results as one JSON object
    #[arg(long)]
    json: bool,
    /// Use fewer and shorter rounds, as a smoke test
    #[arg(long)]
    quick: bool,
    /// Run only this section (overhead, alternatives, http, sizes, codecs, encoding, compression, durability, postgres,
    /// sqlite, queues, bursts, listing); can be repeated
    #[arg(long, value_name = "SECTION")]
    only: Vec<String>,
    /// Use this server from conda-forge instead of the installed Redis
    #[arg(long, value_enum)]
    server: Option<Server>,
}

/// Returns only on failure, because the benchmark replaces this process.
pub(crate) fn run(args: &Args) -> Result<ExitCode, Error> {
    let runs = |section: &str| args.only.is_empty() || args.only.iter().any(|only| only == section);
    let mut bench = cargo(&["run"]);
    bench
        .args(PACKAGE)
        .arg("--")
        .env("IDEM_REDIS_SERVER", args.server.map_or_else(setup::redis_server, Server::program)?);
    if runs("postgres") {
        bench.env("IDEM_POSTGRES", setup::postgres()?);
    }
    if runs("alternatives") || runs("http") || runs("sizes") || runs("codecs") {
        bench.env("IDEM_BENCH_PEER", build_peer()?);
    }
    bench.args(args.json.then_some("--json")).args(args.quick.then_some("--quick"));
    bench.args(args.only.iter().map(|section| format!("--only={section}")));
    Err(Error::Run { source: bench.exec(), program: "the benchmark".into() })
}

/// Builds the program that runs the same loads on the `idempotent` crate.
pub(crate) fn build_peer() -> Result<PathBuf, Error> {
    prepare(cargo(&["build", "--release"]).args(PEER))?;
    Ok(workspace_root().join("target/release/bench-peer"))
}
