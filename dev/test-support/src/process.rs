//! Spawns and terminates a server process.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::Error;
use crate::lifeline::Lifeline;
use crate::port::free_port;
use crate::wait::wait_until;

const PORT_TRIES: u32 = 5;
const START_LIMIT: Duration = Duration::from_mins(1);

/// A running server. It is terminated on drop, or when the process that owns it is killed.
#[derive(Debug)]
pub(crate) struct Process {
    // Declared before `child`: the pid can be reused once the child is reaped, so the guard must be gone by then.
    lifeline: Option<Lifeline>,
    child: Child,
    stop_signal: Signal,
}

impl Process {
    /// Runs `command` on a free port, waits until it is ready, and also returns the port. Retries if another process
    /// binds the port first. The server runs in `dir` and writes to `log` there. It is sent `stop_signal` on drop.
    pub(crate) fn start(
        dir: &Path,
        log: &str,
        stop_signal: Signal,
        command: impl Fn(u16) -> io::Result<Command>,
        is_ready: impl Fn(u16) -> bool,
    ) -> Result<(Self, u16), Error> {
        let mut tries = 0;
        loop {
            tries += 1;
            let port = free_port()?;
            let mut process = Self::spawn(&mut command(port)?, dir, stop_signal)?;
            match process.await_ready(&dir.join(log), START_LIMIT, || is_ready(port)) {
                Ok(()) => return Ok((process, port)),
                Err(Error::Exited { log, .. }) if log.contains("ddress already in use") && tries < PORT_TRIES => {}
                Err(other) => return Err(other),
            }
        }
    }

    /// Runs `command` without waiting for it to be ready.
    pub(crate) fn spawn(command: &mut Command, dir: &Path, stop_signal: Signal) -> Result<Self, Error> {
        let spawned = command.spawn();
        let child = spawned.map_err(|source| Error::Spawn { program: command.get_program().into(), source })?;
        // From here on, `Drop` terminates the child on every early return.
        let mut process = Self { lifeline: None, child, stop_signal };
        process.lifeline = Some(Lifeline::tie(process.child.id(), dir)?);
        Ok(process)
    }

    pub(crate) fn await_ready(
        &mut self,
        log: &Path,
        limit: Duration,
        is_ready: impl Fn() -> bool,
    ) -> Result<(), Error> {
        let mut exited = None;
        let ready = wait_until(limit, || {
            exited = self.child.try_wait().transpose();
            exited.is_some() || is_ready()
        });
        match exited {
            Some(status) => {
                // The pid can now be reused, so the guard must not signal it.
                self.lifeline = None;
                Err(Error::Exited { status: status?, log: fs::read_to_string(log)? })
            }
            None if ready => Ok(()),
            None => Err(Error::Timeout { what: "the start of a server", limit }),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.lifeline = None;
        // An error means that the process has already exited.
        if let Ok(None) = self.child.try_wait()
            && let Some(pid) = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw)
        {
            let _ = kill_process(pid, self.stop_signal);
        }
        let _ = self.child.wait();
    }
}
