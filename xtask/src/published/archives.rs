//! Builds each published crate from its archive.
//!
//! `cargo package` can do that too, but it takes the other crates from a temporary registry, whose sources it unpacks
//! and compiles only once for each version. A second run would therefore verify the code of the first.

use std::fs;
use std::path::PathBuf;

use super::{Application, failed, name, patches};
use crate::cargo::{Outcome, workspace_root};
use crate::error::Error;

pub(super) fn check(packages: &[PathBuf]) -> Result<Outcome, Error> {
    let application = Application::new("archives", &patches(packages, "members"))?;
    // As members, the packages are built with their binaries and their default features.
    fs::rename(super::target().join("unpacked"), application.0.join("members")).map_err(failed)?;
    fs::copy(workspace_root().join("Cargo.lock"), application.0.join("Cargo.lock")).map_err(failed)?;
    let mut outcome = Outcome::Passed;
    for package in packages.iter().filter_map(|package| name(package)) {
        outcome = outcome.and(&mut application.cargo(&["build", "--quiet", "--package", package]))?;
    }
    Ok(outcome)
}
