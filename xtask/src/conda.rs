//! Installs programs from conda-forge into `target/tools`.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_support::find_program;

use crate::cargo::prepare;
use crate::error::Error;
use crate::tools::install_once;

/// Returns the prefix of an environment that contains `package` (`name=version`), creating it if needed.
pub(crate) fn prefix(package: &'static str) -> Result<PathBuf, Error> {
    install_once(&package.replace('=', "-"), |prefix| {
        let mut create = Command::new(find_program("micromamba").ok_or(Error::NoMicromamba { package })?);
        eprintln!("xtask: installing {package} from conda-forge into {}", prefix.display());
        create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", package]);
        prepare(create.arg("--prefix").arg(prefix).stdin(Stdio::null()))
    })
}

/// Returns the program that has the name of `package`.
pub(crate) fn program(package: &'static str) -> Result<PathBuf, Error> {
    let name = package.split_once('=').map_or(package, |(name, _)| name);
    Ok(prefix(package)?.join("bin").join(name))
}
