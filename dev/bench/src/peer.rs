//! Controls the program in `dev/bench/peer`, which runs the same load on the `idempotent` crate.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::failure::Failure;
use crate::load::Round;

pub(crate) const NAME: &str = "idempotent 2.0";

pub(crate) struct Peer(Child);

impl Peer {
    /// Starts the program that `IDEM_BENCH_PEER` names, if the variable is set. `api` is `function`, `http`, or a
    /// case of the section `sizes` as JSON.
    pub(crate) fn start(url: &str, api: &str) -> Result<Option<Self>, Failure> {
        let Some(program) = std::env::var_os("IDEM_BENCH_PEER") else {
            eprintln!("  SKIPPED the `idempotent` crate: `cargo xtask bench` builds it");
            return Ok(None);
        };
        Ok(Some(Self(Command::new(program).args([url, api]).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?)))
    }

    pub(crate) fn round(&mut self, callers: usize, length: Duration, keys: usize) -> Result<Round, Failure> {
        let (stdin, stdout) = self.0.stdin.as_mut().zip(self.0.stdout.as_mut()).expect("both are piped");
        writeln!(stdin, "{}", serde_json::to_string(&(callers, length, keys))?)?;
        let line = BufReader::new(stdout).lines().next().ok_or("the peer exited")??;
        let (per_second, took) = serde_json::from_str(&line)?;
        Ok(Round { per_second, took })
    }
}

impl Drop for Peer {
    fn drop(&mut self) {
        // `wait` closes standard input, which ends the program.
        let _ = self.0.wait();
    }
}
