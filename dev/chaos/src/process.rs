//! A worker process. It prints one line when it is ready, and then reads one job per line.

use std::io::{self, BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use crate::error::Error;
use crate::service::{Job, READY};

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Dropping this kills the worker. If this process is killed instead, the worker exits at the end of its input.
#[derive(Debug)]
pub(crate) struct Worker(Child);

impl Worker {
    /// Starts `command` and waits until the worker is ready.
    pub(crate) fn run(command: &mut Command) -> Result<Self, Error> {
        let mut worker = Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let stdout = worker.0.stdout.take().expect("standard output is piped");
        let (sender, first_line) = mpsc::channel();
        thread::spawn(move || sender.send(BufReader::new(stdout).lines().next()));
        match first_line.recv_timeout(START_TIMEOUT) {
            Ok(Some(Ok(line))) if line == READY => Ok(worker),
            _ => Err(Error::NotReady { pid: worker.pid() }),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn send(&mut self, job: &Job) -> Result<(), Error> {
        let mut line = serde_json::to_vec(job)?;
        line.push(b'\n');
        let stdin = self.0.stdin.as_mut().ok_or_else(|| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(stdin.write_all(&line)?)
    }

    /// Sends `SIGKILL` and waits for the worker to exit.
    pub(crate) fn kill(self) {
        drop(self);
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // These fail only if the worker has already exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
