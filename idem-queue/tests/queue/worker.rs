//! Runs the current test again in a child process that can be killed.

use std::process::{self, Child, Command, Stdio};
use std::{env, io, thread};

const VARIABLE: &str = "IDEM_QUEUE_WORKER";

/// Sends `SIGKILL` when dropped.
pub(crate) struct Worker(Child);

impl Worker {
    pub(crate) fn spawn(arguments: &[&str]) -> Self {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(["--exact", thread::current().name().unwrap(), "--include-ignored", "--nocapture"])
            .env(VARIABLE, arguments.join(" "));
        Self(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap())
    }

    pub(crate) fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }

    /// Sends `SIGTERM`, and expects the worker to exit successfully.
    #[cfg(all(feature = "outbox", feature = "redis-streams"))]
    pub(crate) fn terminate(mut self) {
        test_support::stop(&mut self.0, test_support::Signal::TERM).unwrap();
    }

    /// Returns the arguments if this process is a worker, which then exits with its parent.
    pub(crate) fn arguments<const N: usize>() -> Option<[String; N]> {
        let arguments: Vec<_> = env::var(VARIABLE).ok()?.split(' ').map(str::to_owned).collect();
        thread::spawn(|| {
            let _ = io::stdin().read_line(&mut String::new());
            process::exit(1);
        });
        Some(arguments.try_into().unwrap())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
