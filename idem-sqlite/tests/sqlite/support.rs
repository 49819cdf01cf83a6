//! A file in a private directory, and calls on it.

use std::error::Error as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, iter};

use idem::store::conformance::Intent;
use idem::store::protocol::Claim;
use idem::{Engine, Error, Outcome, SqliteStore};
use rusqlite::Connection;
use tempfile::TempDir;

/// A limit that only a hang exceeds.
pub(crate) const LIMIT: Duration = Duration::from_mins(1);

pub(crate) struct Db {
    pub(crate) path: PathBuf,
    pub(crate) dir: TempDir,
}

impl Db {
    /// Chooses the path without creating the file.
    pub(crate) fn new() -> Self {
        let dir = TempDir::with_prefix("idem-sqlite-").unwrap();
        Self { path: dir.path().join("idem.db"), dir }
    }

    pub(crate) fn store(&self) -> SqliteStore {
        SqliteStore::open(&self.path).unwrap()
    }

    pub(crate) fn engine(&self) -> Engine {
        engine(self.store())
    }

    /// Connects as another program would.
    pub(crate) fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap();
        connection.busy_timeout(LIMIT).unwrap();
        connection
    }

    pub(crate) fn run(&self, sql: &str) {
        self.connect().execute_batch(sql).unwrap();
    }

    pub(crate) fn number(&self, query: &str) -> i64 {
        self.connect().query_row(query, [], |row| row.get(0)).unwrap()
    }

    pub(crate) fn rows(&self) -> i64 {
        self.number("SELECT count(*) FROM idem_records")
    }

    /// Reads the file. This releases the process's locks on it, so nothing else may be using it.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        std::fs::read(&self.path).unwrap()
    }
}

pub(crate) fn engine(store: SqliteStore) -> Engine {
    Engine::builder(store).store_timeout(LIMIT).build().unwrap()
}

pub(crate) async fn ship(engine: &Engine, order: &str) -> Result<Outcome<String>, Error> {
    engine.operation("orders.ship").key(order).run(async |_| Ok(format!("parcel of {order}").into())).await
}

pub(crate) async fn replays(engine: &Engine, order: &str) -> bool {
    let outcome = ship(engine, order).await.unwrap();
    assert_eq!(*outcome, format!("parcel of {order}"));
    outcome.is_replayed()
}

/// Returns a claim whose lease outlasts the test.
pub(crate) fn claim(key: &str) -> Claim {
    let mut claim = Intent::of(key).claim();
    claim.lease = 300_000;
    claim.ttl = 600_000;
    claim
}

/// Asserts that `error` or one of its sources mentions `cause`.
#[track_caller]
pub(crate) fn assert_names(error: &Error, cause: &str) {
    let sources = iter::successors(error.source(), |&source| source.source()).map(ToString::to_string);
    let messages: Vec<_> = iter::once(error.to_string()).chain(sources).collect();
    assert!(messages.iter().any(|message| message.contains(cause)), "{messages:?}");
}

/// Returns a command that runs the test `name` of this binary in a new process.
pub(crate) fn rerun(name: &str) -> Command {
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["--exact", name, "--nocapture"]);
    command
}
