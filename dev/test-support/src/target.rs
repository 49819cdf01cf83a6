//! Finds what cargo has built.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Returns the directory of this build's programs, such as `target/debug`.
///
/// Cargo reports it from its configuration and environment, so set `CARGO_TARGET_DIR` instead of passing
/// `--target-dir`.
///
/// # Panics
///
/// Panics if cargo cannot read the workspace.
#[must_use]
pub fn directory() -> &'static Path {
    static DIRECTORY: LazyLock<PathBuf> = LazyLock::new(|| {
        let profile = if cfg!(debug_assertions) { "debug" } else { "release" };
        root().expect("cargo reports its target directory").join(profile)
    });
    &DIRECTORY
}

/// Returns the program of the example `name`.
///
/// # Panics
///
/// Panics if it is missing. `cargo test` builds a package's examples, unless it selects a test or another package.
#[must_use]
#[track_caller]
pub fn example(name: &str) -> PathBuf {
    let program = directory().join("examples").join(name);
    assert!(program.exists(), "{} is missing: build the examples first, as tests/README.md says", program.display());
    program
}

fn root() -> io::Result<PathBuf> {
    let mut cargo = Command::new(env!("CARGO"));
    // A relative `CARGO_TARGET_DIR` starts at the directory in which cargo runs.
    cargo
        .args(["metadata", "--no-deps", "--format-version=1"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let output = cargo.output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }
    let mut metadata: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    Ok(serde_json::from_value(metadata["target_directory"].take())?)
}
