//! The fault of a SQLite file. A full disk and a wrong clock need a process of their own, so idem-sqlite tests those.

use std::time::Duration;

use idem::{Engine, SqliteStore};
use rusqlite::Connection;
use tempfile::TempDir;
use test_support::Proxy;

use super::components::Store;
use super::drill::Faulty;
use crate::until;

pub(super) enum Fault {
    Locked,
}

pub(super) struct File {
    other_program: Connection,
    _directory: TempDir,
}

impl Fault {
    #[expect(clippy::unused_async, reason = "the table starts every server in the same way")]
    pub(super) async fn start(self) -> File {
        let directory = TempDir::new().unwrap();
        let other_program = Connection::open(directory.path().join("idem.db")).unwrap();
        File { other_program, _directory: directory }
    }
}

impl Faulty for File {
    fn proxy(&self) -> Option<&Proxy> {
        None
    }

    async fn set_broken(&self, is_broken: bool) {
        let sql = if is_broken { "BEGIN EXCLUSIVE" } else { "COMMIT" };
        until(async || self.other_program.execute_batch(sql).is_ok()).await;
    }
}

impl Store for File {
    fn engine(&self) -> Engine {
        let store = SqliteStore::open(self.other_program.path().unwrap()).unwrap();
        // With the default, calls would outlast the usual fault instead of failing.
        Engine::builder(store).store_timeout(Duration::from_secs(1)).build().unwrap()
    }
}
