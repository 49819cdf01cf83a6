//! Why a command could not do its work.

use std::io;
use std::process::ExitCode;

/// A command that could not even begin, or not go on. A check that fails is a result, not an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(
        "{program} is missing and cannot be installed here: install it (on Debian: `sudo apt-get install {package}`) and run this command again"
    )]
    Missing { program: &'static str, package: &'static str },
    #[error("micromamba is needed to install {package} from conda-forge: put it on PATH and run this command again")]
    NoMicromamba { package: &'static str },
    /// This machine cannot build an optional part of the workspace.
    #[error("{0}")]
    NotBuilt(String),
    #[error("cannot run {program}: {source}")]
    Run { program: String, source: io::Error },
}

impl Error {
    pub(crate) fn exit_code(&self) -> ExitCode {
        match self {
            Self::Run { .. } => ExitCode::from(1),
            Self::Missing { .. } | Self::NoMicromamba { .. } | Self::NotBuilt(_) => ExitCode::from(2),
        }
    }
}
