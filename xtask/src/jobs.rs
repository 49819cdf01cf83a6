//! The manual's scheduled and background jobs, whose package is outside the workspace.

use crate::cargo::{Outcome, cargo, check_some};
use crate::error::Error;
use crate::{setup, threads};

pub(crate) const MANIFEST: [&str; 2] = ["--manifest-path", "tests/examples/scheduled_job/schedulers/Cargo.toml"];

/// Runs replicas of the scheduled job under each scheduler and through a simulated year, and the background job on
/// apalis.
pub(crate) fn check() -> Result<Outcome, Error> {
    setup::build_tools()?;
    let mut test = cargo(&["test", "--test", "replicas", "--test", "runner", "--test", "year"]);
    test.args(MANIFEST).env("IDEM_REDIS_SERVER", setup::redis_server()?);
    check_some(test.env("RUST_TEST_THREADS", threads::for_tests().to_string()))
}
