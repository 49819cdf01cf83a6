//! The `cargo test` command that all test steps share, so that they share one build.

use std::num::NonZero;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;
use std::thread;

use crate::cargo::{Outcome, cargo, check};
use crate::error::Error;
use crate::{setup, skipped};

/// The features of that build. Broker clients and additional Postgres drivers have their own steps.
pub(crate) const FEATURES: &str = "idem-rs/cache,idem-rs/compression,idem-rs/messagepack,idem-rs/opentelemetry,\
    idem-rs/conformance,idem-rs/postgres,idem-rs/deadpool-postgres,idem-rs/tls-rustls,idem-rs/redis-credentials,idem-rs/testing,\
    idem-rs/outbox,idem-rs/redis-streams,\
    idem-rs/chrono,idem-rs/jiff,idem-rs/time,idem-rs/ulid,idem-rs/uuid,idem-rs/axum,idem-rs/tonic,idem-rs/actix-web";

/// The integration tests of `cargo xtask test`, which cover each library and are quick to build and run.
const QUICK: [&str; 9] =
    ["allocations", "codec", "engine", "http", "kit", "opentelemetry", "postgres_conformance", "queue", "redis"];
/// The other integration tests, which `cargo xtask ci` runs. `drivers` needs other features, and has its own step.
const SLOW: [&str; 13] = [
    "api",
    "cli",
    "dashboards",
    "demo",
    "deploys",
    "imports",
    "json",
    "lockstep",
    "postgres",
    "releases",
    "store",
    "support",
    "ui",
];
/// Modules of the quick tests that simulate tens of thousands of calls each, and so run with the slow tests.
const SIMULATIONS: [&str; 2] = ["refusal::", "workloads::"];

/// Runs the libraries' unit tests, the quick integration tests and the doctests.
pub(crate) fn quick() -> Result<Outcome, Error> {
    let mut quick = tests(&["--exclude", "model", "--lib"])?;
    quick.args(QUICK.iter().flat_map(|name| ["--test", name]));
    quick.arg("--").args(SIMULATIONS.iter().flat_map(|name| ["--skip", name]));
    // An HTTP test runs this example.
    let mut example = cargo(&["build", "--workspace", "--features", FEATURES, "--example", "actix_service"]);
    check(&mut example)?.and(&mut quick)?.and(&mut tests(&["--doc"])?)
}

/// Runs the remaining tests, except for those whose names contain one of `skipped`.
pub(crate) fn slow(skipped: &[&str]) -> Result<Outcome, Error> {
    let mut slow = tests(&["--lib", "--bins"])?;
    slow.args(SLOW.iter().flat_map(|name| ["--test", name]));
    slow.arg("--").args(skipped.iter().flat_map(|name| ["--skip", name]));
    let mut simulations = tests(&[])?;
    simulations.args(QUICK.iter().flat_map(|name| ["--test", name]));
    simulations.arg("--").args(SIMULATIONS);
    // Some tests run the examples, which cargo builds only if no target is selected.
    check(&mut tests(&["--no-run"])?)?.and(&mut slow)?.and(&mut simulations)
}

/// Returns `cargo test` for the workspace, followed by `args`.
pub(crate) fn tests(args: &[&str]) -> Result<Command, Error> {
    let mut command = with_servers(&["test", "--workspace", "--features", FEATURES, "--no-fail-fast"])?;
    command.args(args);
    Ok(command)
}

/// Returns a cargo command whose tests find their servers, which are installed first if needed.
pub(crate) fn with_servers(args: &[&str]) -> Result<Command, Error> {
    // Cached so that a user who declines an installation is asked only once.
    static PROGRAMS: OnceLock<Vec<(&str, PathBuf)>> = OnceLock::new();
    if PROGRAMS.get().is_none() {
        let _ = PROGRAMS.set(programs()?);
    }
    let mut command = cargo(args);
    command.envs(PROGRAMS.get().into_iter().flatten().cloned());
    command.env(test_support::skip::LOG_VARIABLE, skipped::log());
    // Most tests wait for a server, so more of them run concurrently than there are cores.
    let cores = thread::available_parallelism().map_or(2, NonZero::get);
    command.env("RUST_TEST_THREADS", (3 * cores).to_string()).env("PROPTEST_CASES", "500");
    Ok(command)
}

/// Returns the programs that tests need, by environment variable. Of these, only Redis is required, except in CI.
fn programs() -> Result<Vec<(&'static str, PathBuf)>, Error> {
    setup::clients()?;
    let mut programs = vec![("IDEM_REDIS_SERVER", setup::redis_server()?)];
    let optional = [
        ("IDEM_POSTGRES", setup::postgres()),
        ("IDEM_PGBOUNCER", setup::pgbouncer()),
        ("IDEM_TWEMPROXY", setup::twemproxy()),
        ("IDEM_PROMETHEUS", setup::prometheus()),
        ("IDEM_LOCALES", setup::locales()),
    ];
    for (variable, found) in optional {
        match found {
            Ok(program) => programs.push((variable, program)),
            Err(missing) if setup::is_set("CI") => return Err(missing),
            Err(missing) => eprintln!("\nxtask: some tests will be skipped: {missing}"),
        }
    }
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_integration_test_is_quick_or_slow() {
        let output = cargo(&["metadata", "--no-deps", "--format-version", "1"]).output().unwrap();
        let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
        let names = targets.filter(|target| target["kind"][0] == "test").filter_map(|target| target["name"].as_str());
        assert_eq!(names.collect::<BTreeSet<_>>(), QUICK.into_iter().chain(SLOW).chain(["drivers"]).collect());
    }
}
