//! Runs the binary and creates records for it.

use std::path::Path;
use std::process::{Command, Stdio};

use idem::call::{Errors, Keepable};
use idem::{Engine, Error, IdempotencyKey, RedisStore};
use serde_json::Value;
use tempfile::TempDir;
use test_support::RedisServer;

pub(crate) const PATIENCE: std::time::Duration = std::time::Duration::from_secs(60);

/// A shell in an empty directory, with `idem` on its path and `IDEM_URL` set.
pub(crate) struct Shell {
    pub(crate) url: String,
    dir: TempDir,
}

impl Shell {
    pub(crate) fn new(url: impl Into<String>) -> Self {
        Self { url: url.into(), dir: TempDir::new().unwrap() }
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.dir.path().join(name), content).unwrap();
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let bin = Path::new(env!("CARGO_BIN_EXE_idem")).parent().unwrap();
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(&self.dir).stdin(Stdio::null());
        shell.env_clear().env("PATH", bin).env("HOME", self.dir.path()).env("IDEM_URL", &self.url);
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
        self.exits(0, &format!("{line} --json")).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    #[track_caller]
    pub(crate) fn show(&self, id: &str) -> Value {
        self.json(&format!("idem show {id} --result")).remove(0)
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

pub(crate) fn redis() -> (RedisServer, Engine, Shell) {
    let server = RedisServer::start().unwrap();
    let url = server.url();
    (server, engine(RedisStore::from_url(&url).unwrap()), Shell::new(url))
}

/// Calls the operation `pay`, which returns `value` if it runs.
pub(crate) async fn pay<T: Keepable>(engine: &Engine, key: &str, value: T) -> Result<T, Error> {
    engine.operation("pay").key(key).run(async |_| Ok(value)).await
}

pub(crate) async fn leave_unknown(engine: &Engine, operation: &'static str, key: impl IdempotencyKey) {
    let call = engine.operation(operation).key(&key).errors(Errors::new().unknown(|_: &Option<Error>| true));
    assert!(matches!(call.run(async |_| Err::<(), _>(None)).await, Err(None)));
}
