//! Collects the tests that reported themselves as skipped.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs, process};

/// Returns the file that tests append their names to.
pub(crate) fn log() -> PathBuf {
    env::temp_dir().join(format!("idem-skipped-{}", process::id()))
}

/// Returns the tests that were skipped since the last call.
pub(crate) fn take() -> BTreeSet<String> {
    // The file exists only if a test was skipped.
    let names = fs::read_to_string(log()).unwrap_or_default();
    let _ = fs::remove_file(log());
    names.lines().map(str::to_owned).collect()
}
