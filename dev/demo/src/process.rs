//! A worker process as the broker sees it.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use crate::booker;
use crate::error::Error;
use crate::wire::{Answer, Delivery, Report, Request};
use crate::worker::URL_VARIABLE;

/// The timeout for a worker's next message. It is far longer than a worker needs, so only a bug can exceed it.
const LIMIT: Duration = Duration::from_secs(30);

/// How to start workers.
#[derive(Debug, Clone)]
pub(crate) struct Setup {
    pub(crate) redis_url: String,
    pub(crate) prefix: String,
    /// Whether the server is the user's own. It needs no AOF, because the demo never restarts it.
    pub(crate) is_shared: bool,
    pub(crate) ledger: PathBuf,
    pub(crate) lease: Duration,
}

/// A running worker. It is killed on drop, so that it does not outlive this process. If this process is itself killed,
/// the worker exits when its standard input closes.
#[derive(Debug)]
pub(crate) struct Worker {
    child: Child,
    stdin: Option<ChildStdin>,
    reports: Receiver<Result<Report, Error>>,
}

impl Worker {
    /// Starts a worker that charges, and waits until it is ready.
    pub(crate) fn start(setup: &Setup) -> Result<Self, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .arg("worker")
            .args(["--prefix", &setup.prefix, "--lease-ms", &setup.lease.as_millis().to_string()])
            .arg("--ledger")
            .arg(&setup.ledger)
            .args(setup.is_shared.then_some("--allow-data-loss"))
            .env(URL_VARIABLE, &setup.redis_url);
        Self::run(&mut command)
    }

    /// Starts a worker that books in the Postgres at `url`, and waits until it is ready.
    pub(crate) fn booker(url: &str, redis_url: &str, is_bare: bool) -> Result<Self, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("booker").args(is_bare.then_some("--bare")).env(booker::URL_VARIABLE, url);
        command.env(URL_VARIABLE, redis_url);
        Self::run(&mut command)
    }

    pub(crate) fn run(command: &mut Command) -> Result<Self, Error> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdin = child.stdin.take();
        let stdout = child.stdout.take();
        let worker = Self { child, stdin, reports: listen(stdout) };
        match worker.report()? {
            Report::Ready => Ok(worker),
            said => Err(worker.unexpected(said)),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn deliver(&mut self, delivery: Delivery) -> Result<(), Error> {
        self.send(&Request::Deliver(delivery))
    }

    /// Resumes the paused charge.
    pub(crate) fn resume(&mut self) -> Result<(), Error> {
        self.send(&Request::Resume)
    }

    /// Waits for the worker's next message.
    pub(crate) fn report(&self) -> Result<Report, Error> {
        let pid = self.pid();
        self.reports.recv_timeout(LIMIT).map_err(|error| match error {
            RecvTimeoutError::Timeout => Error::WorkerSilent { pid, limit: LIMIT },
            RecvTimeoutError::Disconnected => Error::WorkerEnded { pid },
        })?
    }

    /// Waits for the response to the delivery that is in flight.
    pub(crate) fn answer(&self) -> Result<Answer, Error> {
        loop {
            match self.report()? {
                Report::Answer(answer) => return Ok(answer),
                Report::Charging | Report::Charged => {}
                said => return Err(self.unexpected(said)),
            }
        }
    }

    /// Kills the worker with `SIGKILL` to simulate a crash, and waits until it has exited.
    pub(crate) fn kill(self) {
        drop(self);
    }

    /// Shuts the worker down gracefully, and returns its metrics.
    pub(crate) fn finish(mut self) -> Result<String, Error> {
        self.stdin = None;
        let metrics = match self.report()? {
            Report::Metrics(metrics) => metrics,
            said => return Err(self.unexpected(said)),
        };
        self.child.wait()?;
        Ok(metrics)
    }

    pub(crate) fn send(&mut self, request: &impl serde::Serialize) -> Result<(), Error> {
        let mut line = serde_json::to_vec(request)?;
        line.push(b'\n');
        let pid = self.pid();
        self.stdin.as_mut().ok_or(Error::WorkerEnded { pid })?.write_all(&line)?;
        Ok(())
    }

    pub(crate) fn unexpected(&self, said: Report) -> Error {
        Error::Unexpected { pid: self.pid(), said }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // An error means that the process has already exited, so it can be ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads a worker's messages on a dedicated thread, because waiting with a timeout requires a channel, and a worker
/// must never block on its reader.
fn listen(stdout: Option<ChildStdout>) -> Receiver<Result<Report, Error>> {
    let (reports, inbox) = mpsc::channel();
    thread::spawn(move || {
        for line in stdout.into_iter().flat_map(|stdout| BufReader::new(stdout).lines()) {
            let report = line.map_err(Error::from).and_then(|line| Ok(serde_json::from_str(&line)?));
            if reports.send(report).is_err() {
                return;
            }
        }
    });
    inbox
}
