//! Runs the binary and creates records for it.

use std::cell::RefCell;
use std::collections::HashMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use idem::call::{Errors, Keepable};
use idem::postgres::{PostgresStore, SCHEMA};
use idem::redis::RedisStoreBuilder;
use idem::{Engine, Error, ErrorKind, IdempotencyKey, Policy, RedisStore, SqliteStore};
use serde_json::Value;
use sqlx::PgPool;
use tempfile::TempDir;
use test_support::{Cluster, Postgres, RedisServer};

pub(crate) const PATIENCE: Duration = Duration::from_mins(1);
pub(crate) const DAY: Duration = Duration::from_hours(24);

/// A shell in an empty directory, with `idem` on its path and `IDEM_URL` set.
pub(crate) struct Shell {
    pub(crate) url: String,
    /// The value of `IDEM_PREFIX`.
    pub(crate) prefix: Option<&'static str>,
    dir: TempDir,
}

impl Shell {
    pub(crate) fn new(url: impl Into<String>) -> Self {
        Self { url: url.into(), prefix: None, dir: TempDir::new().unwrap() }
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.dir.path().join(name), content).unwrap();
    }

    /// Creates a file of zeros that occupies no disk space.
    pub(crate) fn write_sparse(&self, name: &str, size: u64) {
        std::fs::File::create(self.dir.path().join(name)).unwrap().set_len(size).unwrap();
    }

    pub(crate) fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.dir.path().join(name)).unwrap()
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let bin = Path::new(env!("CARGO_BIN_EXE_idem")).parent().unwrap();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(&self.dir).stdin(Stdio::null());
        shell.env_clear().env("PATH", bin).env("HOME", self.dir.path()).env("IDEM_URL", &self.url);
        shell.envs(self.prefix.map(|prefix| ("IDEM_PREFIX", prefix)));
        shell
    }

    /// Checks the exit code and returns standard output followed by standard error.
    #[track_caller]
    pub(crate) fn exits(&self, code: i32, line: &str) -> String {
        let output = self.command(line).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}\n{text}");
        text
    }

    #[track_caller]
    pub(crate) fn prints(&self, code: i32, line: &str, expected: &str) {
        let text = self.exits(code, line);
        assert!(text.contains(expected), "{line}\n{text}");
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Vec<Value> {
        let printed = self.exits(0, &format!("{line} --json"));
        let objects = printed.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        objects.filter(|object| object["note"].is_null()).collect()
    }

    #[track_caller]
    pub(crate) fn show(&self, id: &str) -> Value {
        self.json(&format!("idem show {id} --result")).remove(0)
    }

    #[track_caller]
    pub(crate) fn days_left(&self, id: &str) -> u64 {
        (self.show(id)["ttl_seconds"].as_u64().unwrap() + 3600) / DAY.as_secs()
    }

    /// Returns `ID --fence N`.
    #[track_caller]
    pub(crate) fn target(&self, id: &str) -> String {
        format!("{id} --fence {}", self.show(id)["fence"])
    }
}

pub(crate) fn engine(store: impl idem::store::Store) -> Engine {
    Engine::builder(store).store_timeout(PATIENCE).build().unwrap()
}

pub(crate) fn connect(url: &str) -> Engine {
    if url.starts_with("postgres") {
        engine(PostgresStore::new(&PgPool::connect_lazy(url).unwrap()))
    } else if let Some(path) = url.strip_prefix("sqlite:") {
        engine(SqliteStore::open(path).unwrap())
    } else {
        engine(RedisStore::from_url(url).unwrap())
    }
}

pub(crate) fn postgres() -> Option<Postgres> {
    let server = Postgres::start_or_skip(&[])?;
    server.psql(SCHEMA).unwrap();
    Some(server)
}

/// Returns an engine and a shell that both use the prefix `shop`.
pub(crate) fn with_prefix(server: &RedisServer) -> (Engine, Shell) {
    let store = RedisStoreBuilder::from_url(&server.url()).unwrap().prefix("shop").build().unwrap();
    (engine(store), Shell { prefix: Some("shop"), ..Shell::new(server.url()) })
}

/// Plays an incident on one Redis with and without a prefix, a cluster, SQLite and Postgres, and checks that it charges
/// each order exactly once.
pub(crate) async fn on_every_store(incident: impl AsyncFn(&Shop, &Shell)) {
    let redis = RedisServer::start().unwrap();
    let cluster = Cluster::start(3, 0).unwrap();
    let postgres = postgres();
    let dir = TempDir::new().unwrap();
    let sqlite = format!("sqlite:{}", dir.path().join("idem.db").display());
    let urls = [redis.url(), cluster.masters[0].url(), sqlite].into_iter().chain(postgres.as_ref().map(Postgres::url));
    // The prefix comes last, so that the server already has the same keys under the default one.
    for (engine, shell) in urls.map(|url| (connect(&url), Shell::new(url))).chain([with_prefix(&redis)]) {
        println!("on {} with the prefix {:?}", shell.url, shell.prefix);
        let shop = Shop { engine, charges: RefCell::default() };
        incident(&shop, &shell).await;
        let charges = shop.charges.take();
        assert!(!charges.is_empty() && charges.values().all(|count| *count == 1), "{charges:?}");
    }
}

/// A service with a retention of 30 days, and a count of its side effects.
pub(crate) struct Shop {
    pub(crate) engine: Engine,
    charges: RefCell<HashMap<String, u32>>,
}

impl Shop {
    pub(crate) fn charge(&self, order: &str) {
        *self.charges.borrow_mut().entry(order.to_owned()).or_default() += 1;
    }

    /// Calls the operation `pay`. In `body`, `Err(None)` is a timeout, which leaves the outcome unknown.
    pub(crate) async fn call(
        &self,
        order: &str,
        body: impl AsyncFnOnce() -> Result<u32, Option<Error>>,
    ) -> Result<u32, Option<ErrorKind>> {
        let call = self.engine.operation("pay").policy(Policy::new().retention(30 * DAY)).key(order).fingerprint(order);
        let result = call.errors(Errors::new().unknown(Option::<Error>::is_none)).run(async |_| body().await).await;
        result.map_err(|error| error.map(|error| error.kind()))
    }

    pub(crate) async fn pay(&self, order: &str) -> Result<u32, Option<ErrorKind>> {
        let body = async || {
            self.charge(order);
            Ok(1)
        };
        self.call(order, body).await
    }

    pub(crate) async fn time_out(&self, order: &str, is_charged: bool) {
        assert_eq!(self.call(order, async || Err(None)).await, Err(None));
        if is_charged {
            self.charge(order);
        }
    }
}

pub(crate) fn redis() -> (RedisServer, Engine, Shell) {
    let server = RedisServer::start().unwrap();
    let url = server.url();
    (server, engine(RedisStore::from_url(&url).unwrap()), Shell::new(url))
}

/// Returns a shell whose store is an idle port, for input that is rejected before the store is contacted.
pub(crate) fn offline() -> (std::net::TcpListener, Shell) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let shell = Shell::new(format!("redis://{}", listener.local_addr().unwrap()));
    (listener, shell)
}

/// Calls the operation `pay`, which returns `value` if it runs.
pub(crate) async fn pay<T: Keepable>(engine: &Engine, key: &str, value: T) -> Result<T, Error> {
    engine.operation("pay").key(key).run(async |_| Ok(value)).await
}

pub(crate) async fn leave_unknown(engine: &Engine, operation: &'static str, key: impl IdempotencyKey) {
    let call = engine.operation(operation).key(&key).errors(Errors::new().unknown(|_: &Option<Error>| true));
    assert!(matches!(call.run(async |_| Err::<(), _>(None)).await, Err(None)));
}
