//! A private Postgres server.

mod pgbouncer;
mod template;

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::{Signal, geteuid};
use tempfile::TempDir;

pub use self::pgbouncer::PgBouncer;
use crate::process::Process;
use crate::program::named_or_found;
use crate::{Error, skip};

/// The environment variable that overrides the path of `postgres`.
const PROGRAM_VARIABLE: &str = "IDEM_POSTGRES";
const PROGRAM: &str = "postgres";
/// Debian has a folder for each version here, and none of them on `PATH`.
const VERSIONS: &str = "/usr/lib/postgresql";
const LOG: &str = "postgres.log";
/// The user and the group `nobody` of most systems. Postgres refuses to run as root.
const NOBODY: u32 = 65534;

/// The `postgres` of this machine: the one named by `IDEM_POSTGRES`, else one on `PATH` or in the usual places, else
/// one of Debian's.
#[must_use]
pub fn find() -> Option<PathBuf> {
    named_or_found(PROGRAM_VARIABLE, PROGRAM).or_else(|| {
        let versions = fs::read_dir(VERSIONS).ok()?.flatten().map(|version| version.path().join("bin").join(PROGRAM));
        versions.filter(|program| program.is_file()).max()
    })
}

/// A private server on a loopback port, with fsync disabled. The server is killed and its temporary directory is
/// removed on drop, or when this process is killed.
#[derive(Debug)]
pub struct Postgres {
    // Declared before `dir`, so that the process exits before its files are removed.
    _process: Process,
    port: u16,
    dir: TempDir,
    program: PathBuf,
}

impl Postgres {
    /// Starts a server with these settings, such as `max_connections=60`, and waits until it is ready.
    pub fn start(settings: &[&str]) -> Result<Self, Error> {
        Self::start_program(&find().ok_or(Error::Missing(PROGRAM))?, settings)
    }

    /// Like [`start`](Self::start), but runs `program` instead of the `postgres` that [`find`] returns.
    pub fn start_program(program: &Path, settings: &[&str]) -> Result<Self, Error> {
        Self::run(program, Self::init(program)?, settings, None)
    }

    /// Starts a server on which [`fail_next_flush`](Self::fail_next_flush) works. Requires Linux and `cc`.
    pub fn start_on_failing_disk() -> Result<Self, Error> {
        let program = find().ok_or(Error::Missing(PROGRAM))?;
        let dir = Self::init(&program)?;
        let library = crate::disk::compile(include_str!("failing_disk.c"), dir.path())?;
        // The delay leaves the flushes to the sessions that commit.
        Self::run(&program, dir, &["fsync=on", "wal_writer_delay=10s"], Some(&library))
    }

    /// Makes the next flush of the write-ahead log report an error, although its data is written.
    pub fn fail_next_flush(&self) -> io::Result<()> {
        fs::write(self.dir.path().join("fail-next-flush"), "")
    }

    /// Creates a directory that has a new data directory in it.
    fn init(program: &Path) -> Result<TempDir, Error> {
        let dir = private_dir()?;
        let initdb = || fill(dir.path(), &sibling(program, "initdb"), &["-A", "trust", "-E", "UTF8", "--locale=C"]);
        template::copy_or_create(program, &dir.path().join("data"), initdb)?;
        Ok(dir)
    }

    /// Starts a streaming replica of this server. `SELECT pg_promote()` promotes it.
    pub fn replica(&self) -> Result<Self, Error> {
        let dir = private_dir()?;
        let tool = sibling(&self.program, "pg_basebackup");
        fill(dir.path(), &tool, &["-d", &self.url(), "--write-recovery-conf", "--checkpoint=fast"])?;
        Self::run(&self.program, dir, &[], None)
    }

    /// Starts a server on the data directory in `dir`.
    fn run(program: &Path, dir: TempDir, settings: &[&str], preload: Option<&Path>) -> Result<Self, Error> {
        let command = |port: u16| {
            let mut command = as_user(program, dir.path())?;
            let port = port.to_string();
            command.args(["-D", "data", "-h", "127.0.0.1", "-p", &port, "-c", "fsync=off", "-k"]).arg(dir.path());
            command.args(settings.iter().flat_map(|setting| ["-c", setting]));
            command.envs(preload.map(|library| ("LD_PRELOAD", library)));
            Ok(command)
        };
        // The last line of this file is the server's status, which Postgres' own tools read too.
        let state = dir.path().join("data/postmaster.pid");
        let is_ready = |_| fs::read_to_string(&state).is_ok_and(|text| text.trim_end().ends_with("\nready"));
        // Unlike SIGKILL, SIGQUIT lets the server release its shared memory.
        let (process, port) = Process::start(dir.path(), LOG, Signal::QUIT, command, is_ready)?;
        Ok(Self { _process: process, port, dir, program: program.to_owned() })
    }

    /// Like [`start`](Self::start), but returns `None` if Postgres is not installed, and the caller skips its test.
    /// `cargo xtask ci` installs Postgres where it can, so that these tests run.
    ///
    /// # Panics
    /// If Postgres is installed but fails to start.
    #[must_use]
    pub fn start_or_skip(settings: &[&str]) -> Option<Self> {
        if find().is_none() {
            skip::missing(PROGRAM);
            return None;
        }
        Some(Self::start(settings).expect("a private postgres"))
    }

    /// Returns the port that the server listens on.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the connection URL, which needs no password.
    #[must_use]
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Runs `sql` with psql, and returns one line per row.
    pub fn psql(&self, sql: &str) -> Result<String, Error> {
        psql(&self.url(), sql)
    }

    /// Returns the server's log.
    pub fn log(&self) -> io::Result<String> {
        fs::read_to_string(self.dir.path().join(LOG))
    }
}

fn psql(url: &str, sql: &str) -> Result<String, Error> {
    let psql = sibling(&find().ok_or(Error::Missing(PROGRAM))?, "psql");
    let output = Command::new(psql).args(["-XAtq", "-d", url, "-c", sql]).output()?;
    if !output.status.success() {
        return Err(Error::Exited { status: output.status, log: String::from_utf8_lossy(&output.stderr).into() });
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Creates the data directory in `dir` with `tool`.
fn fill(dir: &Path, tool: &Path, arguments: &[&str]) -> Result<(), Error> {
    let mut tool = as_user(tool, dir)?;
    let status = tool.args(["-D", "data", "-U", "postgres", "--no-sync"]).args(arguments).status()?;
    if !status.success() {
        return Err(Error::Exited { status, log: fs::read_to_string(dir.join(LOG))? });
    }
    Ok(())
}

/// Returns the path of a tool from the server's installation. The `postgres` on `PATH` may be a symbolic link.
fn sibling(program: &Path, tool: &str) -> PathBuf {
    program.canonicalize().as_deref().unwrap_or(program).with_file_name(tool)
}

/// Creates a directory that [`as_user`] commands can write to.
fn private_dir() -> io::Result<TempDir> {
    let dir = TempDir::with_prefix("idem-postgres-")?;
    if geteuid().is_root() {
        chown(dir.path(), Some(NOBODY), Some(NOBODY))?;
    }
    Ok(dir)
}

/// A command in `dir` that does not run as root, and writes to the log there.
fn as_user(program: &Path, dir: &Path) -> io::Result<Command> {
    let log = File::options().create(true).append(true).open(dir.join(LOG))?;
    let mut command = Command::new(program);
    command.current_dir(dir).env("LC_ALL", "C").stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    if geteuid().is_root() {
        command.uid(NOBODY).gid(NOBODY);
    }
    Ok(command)
}
