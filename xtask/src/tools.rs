//! Keeps the programs that xtask installs in `target/tools`.

use std::fs;
use std::path::{Path, PathBuf};

use test_support::reuse_or_remove;

use crate::cargo::workspace_root;
use crate::error::Error;

/// This file is written last, so that an interrupted installation is repeated.
const INSTALLED: &str = ".installed";

/// Returns the directory of the tool `name`, and calls `install` with it unless an earlier installation has finished.
pub(crate) fn install_once(name: &str, install: impl FnOnce(&Path) -> Result<(), Error>) -> Result<PathBuf, Error> {
    let directory = workspace_root().join("target/tools").join(name);
    let failed = |source| Error::Run { program: format!("the installation of {name}"), source };
    if !reuse_or_remove(&directory, INSTALLED).map_err(failed)? {
        install(&directory)?;
        fs::write(directory.join(INSTALLED), "").map_err(failed)?;
    }
    Ok(directory)
}
