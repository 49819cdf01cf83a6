//! The checks that run before a release.

use std::process::Command;

use test_support::find_program;

use crate::cargo::{Outcome, UNOPTIMIZED_C, cargo, check, prepare, workspace_root};
use crate::error::Error;
use crate::{conda, links, readme};

/// The latest release, and its libraries.
pub(crate) const BASELINE: &str = "56e7b1d1";
const LIBRARIES: [&str; 8] =
    ["idem-core", "idem-http", "idem-postgres", "idem-queue", "idem-redis", "idem-rs", "idem-sqlite", "idem-testing"];

pub(crate) fn semver() -> Result<Outcome, Error> {
    let installed = workspace_root().join("target/tools/bin/cargo-semver-checks");
    let program = find_program("cargo-semver-checks").unwrap_or(installed);
    if !program.exists() {
        eprintln!("xtask: building cargo-semver-checks into target/tools");
        prepare(&mut cargo(&[
            "install",
            "cargo-semver-checks@0.52.0",
            "--locked",
            "--debug",
            "--root",
            "target/tools",
        ]))?;
    }
    let mut command = Command::new(program);
    // Otherwise each version of each library compiles its dependencies again.
    command.env("CARGO_BUILD_BUILD_DIR", workspace_root().join("target/semver-build")).envs(UNOPTIMIZED_C);
    command.args(["semver-checks", "--baseline-rev", BASELINE]);
    check(command.args(LIBRARIES.iter().flat_map(|name| ["--package", name])).current_dir(workspace_root()))
}

/// Builds the API documentation with all features, and follows the manual's links in it.
pub(crate) fn docs() -> Result<Outcome, Error> {
    let mut command = cargo(&["doc", "--no-deps", "--all-features", "--target-dir", "target/all-features"]);
    command.args(LIBRARIES.iter().chain(&["idem-macros", "idem-sqlite"]).flat_map(|name| ["--package", name]));
    match check(command.env("RUSTDOCFLAGS", "-D warnings").envs(UNOPTIMIZED_C))? {
        Outcome::Passed => links::check(&workspace_root().join("target/all-features/doc/idem")),
        failed => Ok(failed),
    }
}

pub(crate) fn deny() -> Result<Outcome, Error> {
    let mut command = Command::new(conda::program("cargo-deny=0.19")?);
    check(
        command
            .args(["--workspace", "check", "--hide-inclusion-graph", "bans", "licenses", "sources"])
            .current_dir(workspace_root()),
    )
}

/// Checks the example's detached refund at the default recursion limit, of which the next solver uses more.
pub(crate) fn next_solver() -> Result<Outcome, Error> {
    let mut command =
        cargo(&["check", "--target-dir", "target/next-solver", "--example", "checkout", "--features", "axum"]);
    // A stable compiler accepts the flag only with `RUSTC_BOOTSTRAP`.
    check(command.env("RUSTC_BOOTSTRAP", "1").env("RUSTFLAGS", "-Znext-solver"))
}

pub(crate) fn workflow() -> Result<Outcome, Error> {
    check(Command::new(conda::program("actionlint=1.7")?).current_dir(workspace_root()))
}

pub(crate) fn install() -> Result<Outcome, Error> {
    let project = tempfile::tempdir().map_err(|source| Error::Run { program: "README's program".into(), source })?;
    let source = format!("git = {:?}", format!("file://{}", workspace_root().display()));
    match readme::check_with_newest(project.path(), &source)? {
        // In the same directory, the two programs share the builds of their dependencies.
        Outcome::Passed => readme::payment::check(project.path(), &source),
        failed => Ok(failed),
    }
}
