//! Runs cargo and other commands.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::{env, io};

use crate::error::Error;

/// The environment for builds that only check Rust code. Optimizing librdkafka would take minutes.
pub(crate) const UNOPTIMIZED_C: [(&str, &str); 2] = [("CFLAGS", "-O0 -g0"), ("CXXFLAGS", "-O0 -g0")];

/// The root of the workspace. Cargo says where this package is when it runs it; the place it was built at is for a run
/// without cargo.
pub(crate) fn workspace_root() -> PathBuf {
    let xtask = env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| OsString::from(env!("CARGO_MANIFEST_DIR")));
    let mut root = PathBuf::from(xtask);
    root.pop();
    root
}

/// The cargo that runs us, in the root of the workspace.
///
/// It does not see what cargo says of this package: build scripts, such as ring's, read such variables, and would build
/// everything again whenever `cargo xtask` and a plain `cargo` take turns.
pub(crate) fn cargo(args: &[&str]) -> Command {
    let program = env::var_os("CARGO").unwrap_or_else(|| OsString::from("cargo"));
    let mut command = Command::new(program);
    command.args(args).current_dir(workspace_root());
    for (name, _) in env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns Clippy for all targets of the packages that `args` select, with warnings as errors.
pub(crate) fn clippy(args: &[&str]) -> Command {
    let mut command = cargo(&["clippy", "--all-targets", "--keep-going"]);
    command.args(args).args(["--", "-D", "warnings"]);
    command
}

/// Runs a command to its end; its output goes where ours goes, unchanged.
pub(crate) fn status(command: &mut Command) -> Result<ExitStatus, Error> {
    command
        .status()
        .map_err(|source| Error::Run { program: command.get_program().to_string_lossy().into_owned(), source })
}

/// Runs a set-up command that has to succeed. Its output goes to standard error.
pub(crate) fn prepare(command: &mut Command) -> Result<(), Error> {
    let status = status(command.stdout(io::stderr()))?;
    let program = command.get_program().to_string_lossy().into_owned();
    if status.success() { Ok(()) } else { Err(Error::Run { program, source: io::Error::other(status.to_string()) }) }
}

/// Whether a step succeeded.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    Failed,
    /// An optional step lacks a program.
    Skipped(String),
    /// A required step lacks a program.
    Missing(String),
}

impl Outcome {
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Passed | Self::Skipped(_) => 0,
            Self::Failed => 1,
            Self::Missing(_) => 2,
        }
    }

    /// Runs `next` if this outcome is a pass.
    pub(crate) fn and(self, next: &mut Command) -> Result<Self, Error> {
        if self == Self::Passed { check(next) } else { Ok(self) }
    }
}

/// Prints and runs a command whose exit status decides a step.
pub(crate) fn check(command: &mut Command) -> Result<Outcome, Error> {
    let program = Path::new(command.get_program()).file_name().unwrap_or_default();
    let words: Vec<_> = [program].into_iter().chain(command.get_args()).map(OsStr::to_string_lossy).collect();
    eprintln!("xtask: {}", words.join(" "));
    Ok(if status(command)?.success() { Outcome::Passed } else { Outcome::Failed })
}
