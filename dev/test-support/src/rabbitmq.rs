//! A private RabbitMQ node.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::Error;
use crate::port::free_port;
use crate::process::Process;

const LOG: &str = "rabbitmq.log";
const START_LIMIT: Duration = Duration::from_mins(5);
/// Listens on loopback only, and disables busy waiting.
const ERLANG_FLAGS: &str = "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none";

/// A node from the conda prefix named by `IDEM_RABBITMQ`. It is killed when dropped, or when this process exits.
#[derive(Debug)]
pub struct RabbitMqServer {
    node: Option<Process>,
    port: u16,
    /// Erlang's port mapper, which would otherwise start as a daemon and outlive the test.
    epmd: (Process, u16),
    prefix: PathBuf,
    dir: TempDir,
}

impl RabbitMqServer {
    /// Starts a node and waits until it accepts connections.
    pub fn start() -> Result<Self, Error> {
        let prefix = PathBuf::from(env::var_os("IDEM_RABBITMQ").ok_or(Error::Missing("RabbitMQ (set IDEM_RABBITMQ)"))?);
        let dir = TempDir::with_prefix("idem-rabbitmq-")?;
        fs::write(dir.path().join("plugins"), "[].")?;
        let epmd = |port: u16| {
            let mut command = logged(&prefix.join("bin/epmd"), dir.path())?;
            command.args(["-address", "127.0.0.1", "-port", &port.to_string()]);
            Ok(command)
        };
        let is_listening = |port| std::net::TcpStream::connect(("127.0.0.1", port)).is_ok();
        let epmd = Process::start(dir.path(), LOG, Signal::KILL, epmd, is_listening)?;
        let mut server = Self { node: None, port: 0, epmd, prefix, dir };
        server.restart()?;
        Ok(server)
    }

    /// Kills the node with `SIGKILL` and starts it again on the same data, with a new [`url`](Self::url).
    pub fn restart(&mut self) -> Result<(), Error> {
        self.node = None;
        let dir = self.dir.path();
        let (port, distribution_port) = (free_port()?, free_port()?);
        let mut command = logged(&self.prefix.join("lib/rabbitmq/sbin/rabbitmq-server"), dir)?;
        command
            .env_clear()
            .env("PATH", format!("{}/bin:/usr/bin:/bin", self.prefix.display()))
            .env("HOME", dir)
            .env("LANG", "C.UTF-8")
            // Makes the script `exec` the VM, so that killing the child kills the node.
            .env("RUNNING_UNDER_SYSTEMD", "true")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.epmd.1.to_string())
            .env("RABBITMQ_NODENAME", "idem@localhost")
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", port.to_string())
            .env("RABBITMQ_DIST_PORT", distribution_port.to_string())
            .env("RABBITMQ_MNESIA_BASE", dir.join("data"))
            .env("RABBITMQ_LOG_BASE", dir)
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", dir.join("plugins"))
            .env("RABBITMQ_CONFIG_FILE", dir.join("none"))
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", ERLANG_FLAGS);
        // On a busy machine, even the first line of the log can take longer than `Process::start` allows.
        let mut node = Process::spawn(&mut command, dir, Signal::KILL)?;
        let log = dir.join(LOG);
        let has_started = || fs::read_to_string(&log).is_ok_and(|log| log.contains("Server startup complete"));
        node.await_ready(&log, START_LIMIT, has_started)?;
        self.node = Some(node);
        self.port = port;
        Ok(())
    }

    /// Runs `rabbitmqctl` on this node.
    pub fn control(&self, arguments: &[&str]) -> Result<(), Error> {
        let output = Command::new(self.prefix.join("lib/rabbitmq/sbin/rabbitmqctl"))
            .env_clear()
            .env("PATH", format!("{}/bin:/usr/bin:/bin", self.prefix.display()))
            .env("HOME", self.dir.path())
            .env("LANG", "C.UTF-8")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.epmd.1.to_string())
            .env("RABBITMQ_NODENAME", "idem@localhost")
            .env("RABBITMQ_CTL_ERL_ARGS", ERLANG_FLAGS)
            .args(arguments)
            .output()?;
        if output.status.success() {
            Ok(())
        } else {
            Err(std::io::Error::other(String::from_utf8_lossy(&output.stderr)).into())
        }
    }

    /// Returns the AMQP port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the AMQP URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("amqp://127.0.0.1:{}/%2f", self.port)
    }
}

fn logged(program: &Path, dir: &Path) -> std::io::Result<Command> {
    let log = File::create(dir.join(LOG))?;
    let mut command = Command::new(program);
    command.current_dir(dir).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Ok(command)
}
