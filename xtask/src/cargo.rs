//! Runs cargo and other commands.

use std::ffi::{OsStr, OsString};
use std::io::{BufRead, BufReader, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{env, io, thread};

use crate::error::Error;
use crate::transcript::Transcript;

/// The environment for builds that only check Rust code. Optimizing librdkafka would take minutes.
pub(crate) const UNOPTIMIZED_C: [(&str, &str); 2] = [("CFLAGS", "-O0 -g0"), ("CXXFLAGS", "-O0 -g0")];

/// Replaces librdkafka's `-g -O2` in the builds for testing. Only make reads this, whereas `CFLAGS` would also rebuild
/// blake3, and with it every crate of idem.
pub(crate) const UNOPTIMIZED_LIBRDKAFKA: [(&str, &str); 1] = [("GNUMAKEFLAGS", r"CPPFLAGS=-fPIC\ -I.")];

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
    command.args(args).args(["--", "-D", "warnings"]).envs(UNOPTIMIZED_LIBRDKAFKA);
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
    /// Holds the failed tests with their messages, or another explanation.
    Failed(String),
    /// An optional step lacks a program.
    Skipped(String),
    /// A required step lacks a program.
    Missing(String),
}

impl Outcome {
    pub(crate) fn exit_status(&self) -> u8 {
        match self {
            Self::Passed | Self::Skipped(_) => 0,
            Self::Failed(_) => 1,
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
    Ok(check_counting(command)?.0)
}

/// Like [`check`], for `cargo test` with a filter. It fails if the filter selects no test.
pub(crate) fn check_some(command: &mut Command) -> Result<Outcome, Error> {
    Ok(match check_counting(command)? {
        (Outcome::Passed, 0) => Outcome::Failed("no test of this build matches the filter".to_owned()),
        (outcome, _) => outcome,
    })
}

/// Returns the outcome of a command, and the number of tests that it ran.
fn check_counting(command: &mut Command) -> Result<(Outcome, usize), Error> {
    let program = Path::new(command.get_program()).file_name().unwrap_or_default().to_owned();
    let words: Vec<_> = [&*program].into_iter().chain(command.get_args()).map(OsStr::to_string_lossy).collect();
    eprintln!("xtask: {}", words.join(" "));
    let followed = follow(command);
    let (status, transcript) =
        followed.map_err(|source| Error::Run { program: program.to_string_lossy().into_owned(), source })?;
    let tests = transcript.tests;
    let outcome = if status.success() { Outcome::Passed } else { Outcome::Failed(transcript.explain()) };
    Ok((outcome, tests))
}

/// Runs a command, and copies both of its output streams to standard output, in the order in which it wrote them.
fn follow(command: &mut Command) -> io::Result<(ExitStatus, Transcript)> {
    if io::stdout().is_terminal() && env::var_os("CARGO_TERM_COLOR").is_none() {
        command.env("CARGO_TERM_COLOR", "always");
    }
    let (reader, writer) = io::pipe()?;
    let spawned = command.stdout(writer.try_clone()?).stderr(writer).spawn();
    // This closes our ends of the pipe.
    command.stdout(Stdio::inherit()).stderr(Stdio::inherit());
    let mut child = spawned?;

    let (sender, lines) = mpsc::channel();
    thread::spawn(move || BufReader::new(reader).split(b'\n').try_for_each(|line| sender.send(line)));
    let mut transcript = Transcript::default();
    loop {
        match lines.recv_timeout(Duration::from_secs(1)) {
            Ok(line) => {
                let line = String::from_utf8_lossy(&line?).into_owned();
                println!("{line}");
                transcript.push(&line);
            }
            // A process that outlives the command can keep the pipe open.
            Err(RecvTimeoutError::Timeout) if child.try_wait()?.is_none() => {}
            Err(_) => return Ok((child.wait()?, transcript)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[test]
    fn a_failure_holds_the_output_of_both_streams() {
        let outcome = check(&mut shell("echo one; echo two >&2; printf three; exit 1"));
        assert_eq!(outcome.unwrap(), Outcome::Failed("one\ntwo\nthree".to_owned()));
    }

    #[test]
    fn a_filter_that_selects_no_test_fails() {
        let status = |passed: u8| {
            let mut tests = shell(&format!("echo 'test result: ok.' {passed} 'passed; 0 failed;'"));
            check_some(&mut tests).unwrap().exit_status()
        };
        assert_eq!([0, 1].map(status), [1, 0]);
    }
}
