//! Why a command could not do its work.

use std::io;
use std::process::ExitCode;

use test_support::find_program;

/// A command that could not even begin, or not go on. A check that fails is a result, not an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("{program} is missing: {}", advice(program, package, find_program("apt-get").is_some()))]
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

/// Says how to get `program`, whose Debian package is `package`.
fn advice(program: &str, package: &str, has_apt: bool) -> String {
    let server = match program {
        "redis-server" => Some(("redis", "IDEM_REDIS_SERVER")),
        "postgres" => Some(("postgresql", "IDEM_POSTGRES")),
        "prometheus" => Some(("prometheus", "IDEM_PROMETHEUS")),
        _ => None,
    };
    let install = match server {
        _ if has_apt => format!("run `sudo apt-get install {package}`"),
        Some((formula, _)) => format!("install it with your package manager (with Homebrew, `brew install {formula}`)"),
        None => "install it with your package manager".to_owned(),
    };
    match server {
        Some((_, variable)) => format!("{install}, put micromamba on PATH, or set {variable} to the program's path"),
        None => install,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_for_a_missing_server_suits_the_system() {
        for has_apt in [false, true] {
            let advice = advice("redis-server", "redis-server", has_apt);
            assert!(advice.contains("micromamba") && advice.contains("IDEM_REDIS_SERVER"), "{advice}");
            assert_eq!([advice.contains("apt-get"), advice.contains("Homebrew")], [has_apt, !has_apt], "{advice}");
        }
    }
}
