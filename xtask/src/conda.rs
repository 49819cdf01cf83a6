//! Installs programs from conda-forge into `target/tools`.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use test_support::{find_program, reuse_or_remove};

use crate::cargo::{prepare, workspace_root};
use crate::error::Error;

/// This file is written last, so that an interrupted installation is repeated.
const INSTALLED: &str = ".installed";

/// Returns the prefix of an environment that contains `package` (`name=version`), creating it if needed.
pub(crate) fn prefix(package: &'static str) -> Result<PathBuf, Error> {
    let prefix = workspace_root().join("target/tools").join(package.replace('=', "-"));
    let failed = |source| Error::Run { program: "micromamba".into(), source };
    if !reuse_or_remove(&prefix, INSTALLED).map_err(failed)? {
        let mut create = Command::new(find_program("micromamba").ok_or(Error::NoMicromamba { package })?);
        eprintln!("xtask: installing {package} from conda-forge into {}", prefix.display());
        create.args(["create", "--quiet", "--yes", "--override-channels", "--channel", "conda-forge", package]);
        prepare(create.arg("--prefix").arg(&prefix).stdin(Stdio::null()))?;
        std::fs::write(prefix.join(INSTALLED), "").map_err(failed)?;
    }
    Ok(prefix)
}

/// Returns the program that has the name of `package`.
pub(crate) fn program(package: &'static str) -> Result<PathBuf, Error> {
    let name = package.split_once('=').map_or(package, |(name, _)| name);
    Ok(prefix(package)?.join("bin").join(name))
}
