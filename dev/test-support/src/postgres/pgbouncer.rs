//! A private pgbouncer.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use super::{LOG, Postgres, as_user, private_dir, psql};
use crate::process::Process;
use crate::program::named_or_found;
use crate::{Error, skip};

/// Consecutive transactions of one client get different server connections.
const TRANSACTION_MODE: &str = "pool_mode = transaction\ndefault_pool_size = 2\nserver_round_robin = 1";
/// Has room for a pool of sqlx's default size, a store and a few other clients.
const SESSION_MODE: &str = "pool_mode = session\ndefault_pool_size = 24";
/// The first minor version that has `max_prepared_statements`.
const TRACKS_STATEMENTS_SINCE: u32 = 21;

/// A private pgbouncer in front of a [`Postgres`].
#[derive(Debug)]
pub struct PgBouncer {
    _process: Process,
    port: u16,
    _dir: TempDir,
}

impl PgBouncer {
    /// Returns the program named by `IDEM_PGBOUNCER`, or else the installed pgbouncer.
    #[must_use]
    pub fn find() -> Option<PathBuf> {
        named_or_found("IDEM_PGBOUNCER", "pgbouncer")
    }

    /// Starts pgbouncer in transaction mode, with two server connections. Returns `None` if it is not installed, and
    /// the caller skips its test.
    ///
    /// # Panics
    /// If pgbouncer fails to start.
    #[must_use]
    pub fn start_or_skip(server: &Postgres) -> Option<Self> {
        Some(Self::start(&find_or_skip()?, server.port, TRANSACTION_MODE).expect("a private pgbouncer"))
    }

    /// Like [`start_or_skip`](Self::start_or_skip), but with the setup that the manual gives for the program's version.
    ///
    /// # Panics
    /// If pgbouncer fails to start.
    #[must_use]
    pub fn as_documented_or_skip(server: &Postgres) -> Option<Self> {
        Self::in_front_of_or_skip(server.port)
    }

    /// Like [`as_documented_or_skip`](Self::as_documented_or_skip), for a server that it reaches through the proxy at
    /// `port`.
    ///
    /// # Panics
    /// If pgbouncer fails to start.
    #[must_use]
    pub fn in_front_of_or_skip(port: u16) -> Option<Self> {
        let program = find_or_skip()?;
        let settings = if minor_version(&program).expect("pgbouncer's version") >= TRACKS_STATEMENTS_SINCE {
            format!("{TRANSACTION_MODE}\nmax_prepared_statements = 200")
        } else {
            SESSION_MODE.to_owned()
        };
        Some(Self::start(&program, port, &settings).expect("a private pgbouncer"))
    }

    fn start(program: &Path, target: u16, settings: &str) -> Result<Self, Error> {
        let dir = private_dir()?;
        let command = |port: u16| {
            let config = format!(
                "[databases]\npostgres = host=127.0.0.1 port={target} user=postgres\n\
                 [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
                 admin_users = postgres\nignore_startup_parameters = extra_float_digits\n{settings}\n"
            );
            fs::write(dir.path().join("pgbouncer.ini"), config)?;
            let mut command = as_user(program, dir.path())?;
            command.arg("pgbouncer.ini");
            Ok(command)
        };
        let is_ready = |_| fs::read_to_string(dir.path().join(LOG)).is_ok_and(|log| log.contains("process up"));
        let (process, port) = Process::start(dir.path(), LOG, Signal::KILL, command, is_ready)?;
        Ok(Self { _process: process, port, _dir: dir })
    }

    /// Returns the port that it listens on.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Runs `command` on the admin console.
    pub fn admin(&self, command: &str) -> Result<String, Error> {
        psql(&format!("postgres://postgres@127.0.0.1:{}/pgbouncer", self.port), command)
    }
}

fn find_or_skip() -> Option<PathBuf> {
    let program = PgBouncer::find();
    if program.is_none() {
        skip::missing("pgbouncer");
    }
    program
}

/// Returns 18 for a program that prints `PgBouncer 1.18.0`.
fn minor_version(program: &Path) -> Option<u32> {
    let output = Command::new(program).arg("--version").output().ok()?;
    String::from_utf8_lossy(&output.stdout).split('.').nth(1)?.parse().ok()
}
