//! A private `redis-server` that a test can kill, freeze and restart.

mod process;

use std::fs;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tempfile::TempDir;

use crate::port::free_port;
use crate::program::{find_program, named};
use crate::{Client, Error, Reply};
use process::{Launch, Process, Readiness};

/// The environment variable that overrides the path of `redis-server`.
const PROGRAM_VARIABLE: &str = "IDEM_REDIS_SERVER";
const PROGRAM: &str = "redis-server";
/// How many ports to try, because another process may bind one first.
const PORT_TRIES: u32 = 20;
const START_LIMIT: Duration = Duration::from_secs(30);
const DIR_PREFIX: &str = "idem-redis-";
/// A file system in memory, on Linux.
const TMPFS: &str = "/dev/shm";
/// An AOF, without which idem refuses calls that must not repeat. The page cache survives a killed process, so an fsync
/// or a rewrite would only make tests depend on the disk's speed.
const PERSISTENCE: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "no", "--auto-aof-rewrite-percentage", "0"];

/// Returns the path in `IDEM_REDIS_SERVER`, or else a `redis-server` on `PATH` or in the usual places, or else a
/// `valkey-server`. The variable is not validated, so a wrong path causes an error instead of a silent fallback.
#[must_use]
pub fn find() -> Option<PathBuf> {
    named(PROGRAM_VARIABLE).or_else(|| installed(find_program))
}

fn installed(find: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    [PROGRAM, "valkey-server"].into_iter().find_map(find)
}

/// Ends the process with one message, instead of failing every test with the same one.
fn exit_without_server() -> ! {
    // Holding the lock keeps other test threads from printing it again.
    let mut stderr = io::stderr().lock();
    let _ = writeln!(stderr, "\nerror: {}. `cargo xtask test` installs it for you.", Error::NotFound);
    std::process::exit(2)
}

/// A private server on a loopback port. The server is killed and its temporary directory is removed on drop, or when
/// this process is killed.
///
/// All methods take `&self`, so that a test can share the server with its tasks.
#[derive(Debug)]
pub struct RedisServer {
    // Declared before `dir`, so that the process exits before its files are removed.
    process: Mutex<Option<Process>>,
    launch: Launch,
    port: u16,
    dir: TempDir,
}

/// Options for a [`RedisServer`].
#[must_use = "a builder does nothing until `start` is called"]
#[derive(Debug)]
pub struct Builder {
    program: Option<PathBuf>,
    config: Option<String>,
    args: Vec<String>,
    envs: Vec<(String, String)>,
    start_limit: Duration,
}

impl Builder {
    /// Uses this `redis-server` instead of the one that [`find`] finds. A script in its place must `exec` the server.
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.program = Some(path.into());
        self
    }

    /// Sets one configuration directive, such as `("appendfsync", "always")`.
    pub fn option(self, name: &str, value: &str) -> Self {
        self.args([format!("--{name}").as_str(), value])
    }

    /// Restores Redis's own defaults for the AOF, so that the server loses its data when it is killed.
    pub fn without_aof(self) -> Self {
        self.option("appendonly", "no").option("appendfsync", "everysec")
    }

    /// Sets the text of the configuration file, which arguments override. Redis Sentinel requires one, and rewrites it.
    pub fn config_file(mut self, text: impl Into<String>) -> Self {
        self.config = Some(text.into());
        self
    }

    /// Adds raw arguments, such as `["--maxmemory", "1mb"]`. They override earlier ones and this crate's defaults.
    pub fn args<'a>(mut self, args: impl IntoIterator<Item = &'a str>) -> Self {
        self.args.extend(args.into_iter().map(str::to_owned));
        self
    }

    /// Sets an environment variable for the server, such as `("LC_ALL", "de_DE.UTF-8")`.
    pub fn env(mut self, name: &str, value: &str) -> Self {
        self.envs.push((name.to_owned(), value.to_owned()));
        self
    }

    /// How long the server may take to be ready, at the start and at each restart. Thirty seconds unless set.
    pub fn start_limit(mut self, limit: Duration) -> Self {
        self.start_limit = limit;
        self
    }

    /// Starts the server and waits until it is ready.
    pub fn start(self) -> Result<RedisServer, Error> {
        let dir = self.create_dir()?;
        if let Some(text) = self.config {
            fs::write(dir.path().join(process::CONFIG_FILE), text)?;
        }
        let launch = Launch {
            program: self.program.or_else(find).unwrap_or_else(|| exit_without_server()),
            args: self.args,
            envs: self.envs,
            dir: dir.path().to_owned(),
            start_limit: self.start_limit,
        };
        let mut taken_port = 0;
        for _ in 0..PORT_TRIES {
            let port = free_port()?;
            match launch.run(port, Readiness::Serving) {
                Ok(process) => {
                    return Ok(RedisServer { process: Mutex::new(Some(process)), launch, port, dir });
                }
                Err(Error::PortTaken(_)) => taken_port = port,
                Err(other) => return Err(other),
            }
        }
        Err(Error::PortTaken(taken_port))
    }

    /// Cluster nodes and sentinels fsync their configuration on the main thread whenever the topology changes. On a
    /// busy disk that blocks them for longer than a call's timeout, so they keep their files in memory where possible.
    fn create_dir(&self) -> io::Result<TempDir> {
        let saves_topology = self.args.iter().any(|arg| arg == "--cluster-enabled" || arg == "--sentinel");
        if saves_topology && let Ok(dir) = TempDir::with_prefix_in(DIR_PREFIX, TMPFS) {
            return Ok(dir);
        }
        TempDir::with_prefix(DIR_PREFIX)
    }
}

impl RedisServer {
    /// Starts a server that has an AOF, but never calls fsync for a write.
    pub fn start() -> Result<Self, Error> {
        Self::builder().start()
    }

    /// Returns a builder. Set its options, then call [`Builder::start`].
    pub fn builder() -> Builder {
        let args = PERSISTENCE.map(str::to_owned).into();
        Builder { program: None, config: None, args, envs: Vec::new(), start_limit: START_LIMIT }
    }

    /// Returns `redis://127.0.0.1:<port>`, which stays the same across restarts.
    #[must_use]
    pub fn url(&self) -> String {
        format!("redis://{}:{}", Ipv4Addr::LOCALHOST, self.port)
    }

    /// Returns the port, which stays the same across restarts.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the server's pid, or `None` while it is down.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.process().as_ref().map(Process::id)
    }

    /// Returns the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the server's log across all restarts, for use in failure messages.
    pub fn log(&self) -> Result<String, Error> {
        self.launch.log()
    }

    /// Sends one command on a new connection and returns the reply. A server error is a [`Reply::Error`].
    pub fn command<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<Reply, Error> {
        self.client()?.call(words)
    }

    /// Opens a persistent connection, as needed for `SELECT`, `MULTI` or a blocking command.
    pub fn client(&self) -> Result<Client, Error> {
        Client::connect(self.port)
    }

    /// Sends one command, and fails if the reply is an error.
    pub fn accepts<W: AsRef<[u8]>>(&self, words: &[W]) -> Result<(), Error> {
        match self.command(words)? {
            Reply::Error(text) => Err(Error::Refused(text)),
            _ => Ok(()),
        }
    }

    /// Returns a section of `INFO`, or an empty string if the server does not reply.
    #[must_use]
    pub fn info(&self, section: &str) -> String {
        self.command(&["INFO", section]).ok().and_then(|info| info.text()).unwrap_or_default()
    }

    /// Returns the command that stores a result on this server: `SET` if it supports `IFEQ`, and otherwise `EVALSHA`.
    #[must_use]
    pub fn completion_command(&self) -> &'static str {
        // A cluster node only accepts keys of its own slots.
        let mut replies = (0..1000).map(|number| self.command(&["SET", &format!("absent-{number}"), "", "IFEQ", ""]));
        let reply = replies.find(|reply| !matches!(reply, Ok(Reply::Error(text)) if text.starts_with("MOVED")));
        if matches!(reply, Some(Ok(Reply::Bulk(None)))) { "SET" } else { "EVALSHA" }
    }

    /// Whether this is a replica that has all data of its primary.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.info("replication").contains("master_link_status:up")
    }

    /// Returns the hundredths of a second until a client's connection sends its next probe, if one has keepalive.
    ///
    /// # Panics
    ///
    /// Panics if the kernel's table of sockets cannot be read.
    #[cfg(target_os = "linux")]
    #[must_use]
    pub fn hundredths_until_probe(&self) -> Option<u64> {
        const KEEPALIVE_TIMER: &str = "02:";
        let port = format!(":{:04X}", self.port());
        let sockets = fs::read_to_string("/proc/net/tcp").expect("the table of sockets");
        let rows = sockets.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let mut timers = rows.filter(|row| row[2].ends_with(&port)).map(|row| row[5]);
        let timer = timers.find_map(|timer| timer.strip_prefix(KEEPALIVE_TIMER))?;
        u64::from_str_radix(timer, 16).ok()
    }

    /// Kills the server with `SIGKILL`. Data that is not on disk is lost.
    pub fn kill(&self) -> Result<(), Error> {
        // Dropping the process kills it and waits for it to exit.
        self.take_process().map(drop)
    }

    /// Sends `SIGTERM` and waits for the server to exit. Data survives only with `appendonly` or `save`.
    pub fn stop(&self) -> Result<(), Error> {
        self.take_process()?.stop()
    }

    /// Restarts the server on the same port and directory, and waits until it is ready. A running server first saves
    /// all its data. After [`kill`](Self::kill) or [`stop`](Self::stop), only what is already on disk survives.
    pub fn restart(&self) -> Result<(), Error> {
        self.relaunch(Readiness::Serving)
    }

    /// Replaces the configuration file, which the next restart reads.
    pub fn set_config_file(&self, text: &str) -> Result<(), Error> {
        Ok(fs::write(self.dir().join(process::CONFIG_FILE), text)?)
    }

    /// Like [`restart`](Self::restart), but returns as soon as the server replies, even with `LOADING`. To prolong that
    /// state, set `key-load-delay` and `loading-process-events-interval-bytes`. Also disable `rdbcompression`, because
    /// compressed data rarely fills that interval.
    pub fn restart_while_loading(&self) -> Result<(), Error> {
        self.relaunch(Readiness::Replying)
    }

    /// Suspends the server with `SIGSTOP`. Connections stay open and the kernel still accepts new ones, but the server
    /// does not reply.
    pub fn freeze(&self) -> Result<(), Error> {
        self.process().as_ref().ok_or(Error::NotRunning)?.freeze()
    }

    /// Resumes a frozen server with `SIGCONT`. It then executes the commands that arrived in the meantime.
    pub fn thaw(&self) -> Result<(), Error> {
        self.process().as_ref().ok_or(Error::NotRunning)?.thaw()
    }

    fn relaunch(&self, readiness: Readiness) -> Result<(), Error> {
        let mut process = self.process();
        if let Some(running) = process.as_ref() {
            running.thaw()?;
            save_and_shut_down(self.port)?;
            running.await_exit()?;
            *process = None;
        }
        *process = Some(self.launch.run(self.port, readiness)?);
        Ok(())
    }

    fn take_process(&self) -> Result<Process, Error> {
        self.process().take().ok_or(Error::NotRunning)
    }

    /// Ignores poisoning, so that `Drop` still cleans up after a test panics.
    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The server replies to `SHUTDOWN` only if the command fails.
fn save_and_shut_down(port: u16) -> Result<(), Error> {
    match Client::connect(port)?.call(&["SHUTDOWN", "SAVE"]) {
        Ok(Reply::Error(text)) => Err(Error::Refused(text)),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valkey_stands_in_for_a_missing_redis() {
        assert_eq!(installed(|name| Some(name.into())), Some("redis-server".into()));
        assert_eq!(installed(|name| (name != PROGRAM).then(|| name.into())), Some("valkey-server".into()));
    }
}
