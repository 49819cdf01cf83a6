//! One SQLite file that all workers share.

use std::path::PathBuf;
use std::thread;

use idem::SqliteStore;
use rand::seq::IndexedRandom;
use rusqlite::Connection;
use tempfile::TempDir;

use super::{Deployment, Round};
use crate::error::Error;
use crate::fault::{Harm, Kind, OUTAGE, Reach};

/// A backup, a forgotten write transaction, and a `VACUUM`.
const LOCKS: [&str; 3] = ["BEGIN; SELECT count(*) FROM idem_records", "BEGIN IMMEDIATE", "BEGIN EXCLUSIVE"];

pub(crate) struct Sqlite {
    path: PathBuf,
    _dir: TempDir,
}

impl Sqlite {
    pub(crate) fn start() -> Result<Self, Error> {
        // The page cache survives a killed process, so a real disk would only make the run depend on its speed.
        let dir = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let path = dir.path().join("idem.db");
        SqliteStore::open(&path).map_err(Error::setup)?;
        Ok(Self { path, _dir: dir })
    }
}

impl Deployment for Sqlite {
    fn urls(&self, _: usize) -> Vec<String> {
        vec![self.path.to_string_lossy().into_owned()]
    }

    fn faults(&self) -> Vec<Kind> {
        vec![Kind::LockedFile]
    }

    fn inject(&mut self, _: Kind, round: Round<'_>) -> Result<(Reach, Harm), Error> {
        let lock = LOCKS.choose(round.rng).expect("there are locks");
        let connection = Connection::open(&self.path).map_err(Error::setup)?;
        connection.busy_timeout(15 * OUTAGE).map_err(Error::setup)?;
        connection.execute_batch(lock).map_err(Error::setup)?;
        thread::sleep(OUTAGE);
        Ok((Reach::All, Harm::Interrupts))
    }
}
