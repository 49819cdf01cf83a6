//! Reports tests that could not run. libtest has no way to skip a running test, and counts it as passed.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::{env, thread};

/// The environment variable with the path of a file that receives the name of each skipped test, one per line.
pub const LOG_VARIABLE: &str = "IDEM_SKIPPED_LOG";

/// Reports that the current test is skipped because `program` is not installed.
///
/// # Panics
/// If `CI` is set, because CI must run every test.
#[track_caller]
pub fn missing(program: &str) {
    let is_ci = env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "this test needs {program}, and CI may not skip it");
    unsupported(&format!("{program}, which `cargo xtask ci` or `release-check` installs"));
}

/// Reports that the current test is skipped because it `needs` another server version or operating system.
///
/// The server matrix of `cargo xtask release-check` fails if a test is skipped on all of its servers.
///
/// # Panics
/// If the log cannot be written.
pub fn unsupported(needs: &str) {
    // libtest names each thread after its test.
    let test = thread::current().name().unwrap_or("an unnamed test").to_owned();
    // Unlike `eprintln!`, this is not captured.
    let _ = writeln!(io::stderr(), "SKIPPED {test}: it needs {needs}");
    if let Some(path) = env::var_os(LOG_VARIABLE) {
        let log = OpenOptions::new().create(true).append(true).open(path);
        log.and_then(|mut log| log.write_all(format!("{test}\n").as_bytes())).expect("a writable log of skipped tests");
    }
}
