//! The two builds of the tests: the default one of `cargo xtask test`, and the full one that all other steps share.

use std::env;
use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use crate::cargo::{Outcome, UNOPTIMIZED_LIBRDKAFKA, cargo, check, check_some, prepare};
use crate::error::Error;
use crate::features::Features;
use crate::{setup, skipped, threads};

/// What a default build of idem contains. `macros` tests the attribute, and `callers` the stores.
const DEFAULT_PACKAGES: [&str; 6] = ["idem-rs", "idem-core", "idem-macros", "idem-redis", "macros", "callers"];
/// The integration tests of those packages that are quick to build and run.
const QUICK: [&str; 5] = ["allocations", "callers", "codec", "engine", "redis"];
/// Modules of the quick tests that simulate tens of thousands of calls each, and so run only if a filter selects them.
const SIMULATIONS: [&str; 2] = ["refusal::", "workloads::"];

/// The last lines of `cargo xtask test`.
pub(crate) const LEFT_OUT: &str = "\
These tests cover a default build of idem: the core, the macros and a standalone Redis.
Left out: optional features, HTTP, Postgres, queues, the CLI, the test kit, Cluster and Sentinel,
examples, simulations and the previous release. To run those too: cargo xtask ci";

/// Runs the tests of the default build, or those whose names contain `filter`.
pub(crate) fn default(filter: Option<&str>) -> Result<Outcome, Error> {
    let programs = redis_programs()?;
    let command = |args: &[&str]| {
        let mut command = with_programs(&programs);
        command.args(DEFAULT_PACKAGES.iter().flat_map(|name| ["--package", name])).args(args);
        command
    };
    let mut quick = command(&["--lib"]);
    quick.args(QUICK.iter().flat_map(|name| ["--test", name])).arg("--");
    match filter {
        Some(filter) => check_some(quick.arg(filter)),
        None => check(quick.args(skip(&SIMULATIONS)))?.and(&mut command(&["--doc"])),
    }
}

/// Runs the tests of the full build whose names contain `filter`, or else all but those that `other_steps` select.
pub(crate) fn full(filter: Option<&str>, other_steps: &[&str]) -> Result<Outcome, Error> {
    // Some tests run the examples, which cargo builds only if no target is selected.
    let built = check(&mut tests(&["--no-run"])?)?;
    if built != Outcome::Passed {
        return Ok(built);
    }
    let mut all = tests(&["--tests", "--"])?;
    match filter {
        Some(filter) => check_some(all.arg(filter)),
        None => check(all.args(skip(other_steps)))?.and(&mut tests(&["--doc"])?),
    }
}

/// Returns `cargo test` for the tests of the full build whose names contain one of `filters`.
pub(crate) fn named(filters: &[&str]) -> Result<Command, Error> {
    let mut command = tests(&["--tests", "--"])?;
    command.args(filters);
    Ok(command)
}

/// Returns `cargo test` for the full build, followed by `args`.
pub(crate) fn tests(args: &[&str]) -> Result<Command, Error> {
    tests_with(&Features::get().all(), args)
}

/// Returns `cargo test` for the workspace with `features`, followed by `args`.
pub(crate) fn tests_with(features: &str, args: &[&str]) -> Result<Command, Error> {
    let mut command = with_all_programs()?;
    command.args(["--workspace", "--features", features]).args(args).envs(UNOPTIMIZED_LIBRDKAFKA);
    // With these, the build of the previous release reuses the dependencies of this one.
    command.envs(Features::get().optional().map(|features| ("IDEM_EXTRA_FEATURES", features)));
    Ok(command)
}

/// Returns `cargo test` with every program that a test can need.
pub(crate) fn with_all_programs() -> Result<Command, Error> {
    // Cached so that a user who declines an installation is asked only once.
    static PROGRAMS: OnceLock<Programs> = OnceLock::new();
    if PROGRAMS.get().is_none() {
        let _ = PROGRAMS.set(all_programs()?);
    }
    Ok(with_programs(PROGRAMS.get().expect("it was just set")))
}

/// Returns the program `name` of the full build, which comes with the integration test `test`. A build of its package
/// alone would compile its dependencies again.
pub(crate) fn program(name: &str, test: &str) -> Result<Command, Error> {
    prepare(&mut tests(&["--no-run", "--test", test])?)?;
    let xtask = env::current_exe().map_err(|source| Error::Run { source, program: name.to_owned() })?;
    Ok(Command::new(xtask.with_file_name(name)))
}

fn skip<'a>(filters: &'a [&str]) -> impl Iterator<Item = &'a str> {
    filters.iter().flat_map(|filter| ["--skip", filter])
}

/// The programs that tests need, by environment variable.
type Programs = Vec<(&'static str, PathBuf)>;

fn with_programs(programs: &Programs) -> Command {
    let mut command = cargo(&["test", "--no-fail-fast"]);
    command.envs(programs.iter().cloned());
    command.env(test_support::skip::LOG_VARIABLE, skipped::log());
    command.env("RUST_TEST_THREADS", threads::for_tests().to_string()).env("PROPTEST_CASES", "500");
    command
}

/// Finds or installs the programs of the default build's tests.
fn redis_programs() -> Result<Programs, Error> {
    let mut programs = vec![("IDEM_REDIS_SERVER", setup::redis_server()?)];
    if cfg!(target_os = "linux") {
        programs.extend(optional("IDEM_LOCALES", setup::locales())?);
    }
    Ok(programs)
}

/// Finds or installs the programs of the full build's tests, except for the brokers.
fn all_programs() -> Result<Programs, Error> {
    setup::clients()?;
    let mut programs = redis_programs()?;
    programs.extend(optional("IDEM_POSTGRES", setup::postgres())?);
    programs.extend(optional("IDEM_PGBOUNCER", setup::pgbouncer())?);
    programs.extend(optional("IDEM_TWEMPROXY", setup::twemproxy())?);
    programs.extend(optional("IDEM_PROMETHEUS", setup::prometheus())?);
    Ok(programs)
}

/// Tolerates a missing program, except in CI.
fn optional(variable: &str, found: Result<PathBuf, Error>) -> Result<Option<(&str, PathBuf)>, Error> {
    match found {
        Ok(program) => Ok(Some((variable, program))),
        Err(missing) if setup::is_set("CI") => Err(missing),
        Err(missing) => {
            eprintln!("\nxtask: some tests will be skipped: {missing}");
            Ok(None)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn has_tests(path: &Path) -> bool {
        if path.is_dir() {
            return fs::read_dir(path).unwrap().any(|entry| has_tests(&entry.unwrap().path()));
        }
        let is_test = |line: &str| ["#[test]", "#[tokio::test"].iter().any(|start| line.trim().starts_with(start));
        path.extension().is_some_and(|extension| extension == "rs")
            && fs::read_to_string(path).unwrap().lines().any(is_test)
    }

    /// A test in a target with `test = false` would never run.
    #[test]
    fn a_library_or_program_is_built_for_testing_if_and_only_if_it_has_tests() {
        let output = cargo(&["metadata", "--no-deps", "--format-version", "1"]).output().unwrap();
        let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        for target in packages.iter().flat_map(|package| package["targets"].as_array().unwrap()) {
            if ["lib", "proc-macro", "bin"].iter().any(|kind| target["kind"][0] == *kind) {
                let directory = Path::new(target["src_path"].as_str().unwrap()).parent().unwrap();
                assert_eq!(target["test"], has_tests(directory), "{}", directory.display());
            }
        }
    }
}
