//! Runs `demo serve`.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

pub(crate) fn serve(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_demo"));
    command.arg("serve").args(args);
    command
}

/// Returns the error that `demo serve` prints for invalid arguments.
pub(crate) fn refusal(args: &[&str]) -> String {
    let output = serve(args).output().expect("the demo starts");
    assert!(!output.status.success());
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A running `demo serve`. It stops on drop, and also if this process is killed, because that closes its standard
/// input.
pub(crate) struct Served {
    pub(crate) child: Child,
    output: BufReader<ChildStdout>,
}

impl Served {
    pub(crate) fn start(args: &[&str]) -> Self {
        Self::spawn(serve(args).stderr(Stdio::null()))
    }

    pub(crate) fn spawn(serve: &mut Command) -> Self {
        let serve = serve.arg("--while-stdin").stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = serve.spawn().expect("the demo starts");
        let output = BufReader::new(child.stdout.take().expect("standard output is piped"));
        Self { child, output }
    }

    /// Waits until the demo serves its metrics, and returns the port.
    pub(crate) fn port(&mut self) -> u16 {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("the demo prints its address");
        let port = line.trim().strip_suffix("/metrics").and_then(|url| url.rsplit(':').next()?.parse().ok());
        port.unwrap_or_else(|| panic!("no address in {line:?}"))
    }

    /// Returns the URL and port of the dashboard, which the demo prints after those of its metrics.
    pub(crate) fn dashboard(&mut self) -> (String, u16) {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("a second line");
        let port =
            line.strip_prefix("dashboard: http://127.0.0.1:").and_then(|url| url.split('/').next()?.parse().ok());
        let port = port.unwrap_or_else(|| panic!("no dashboard in {line:?}"));
        (line.trim().replace("dashboard: ", ""), port)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        // Closing standard input shuts the demo down gracefully, so that it stops its Redis and removes its directory.
        self.child.stdin = None;
        let _ = self.child.wait();
    }
}
