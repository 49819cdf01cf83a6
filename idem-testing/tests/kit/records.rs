//! `check_records`, on pairs of a deployed program and a changed one.

/// Creates a [`Program`] with one call, from the attribute's arguments, the function's arguments and its result.
macro_rules! program {
    ([$($attribute:tt)*] ($($name:ident: $type:ty = $value:expr),*)) => {
        program!([$($attribute)*] ($($name: $type = $value),*) -> u32 = 7)
    };
    ([$($attribute:tt)*] ($($name:ident: $type:ty = $value:expr),*) -> $result:ty = $body:expr) => {{
        #[idem::idempotent($($attribute)*)]
        #[allow(unused_variables)]
        async fn call($($name: $type),*) -> Result<$result, idem::Error> {
            $crate::records::count_run();
            Ok($body)
        }
        $crate::records::Program::new(|| Box::pin(async { call($($value),*).await.map(drop) }))
    }};
}

mod arguments;
mod files;
mod moves;
mod results;
mod scenarios;
mod service;

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;

use futures_util::future::LocalBoxFuture;
use idem::testing::{Failure, check_records_adding};
use idem::{Engine, EngineBuilder, Error, ErrorKind, MemoryStore, with_engine};
use tempfile::TempDir;

use crate::bank::assert_fails;

const UNRECORDED: &str = "not recorded yet";
const ADDED: &str = "The missing lines were added";

thread_local! {
    static RUNS: Cell<u32> = const { Cell::new(0) };
}

fn count_run() {
    RUNS.set(RUNS.get() + 1);
}

/// One version of a service.
#[derive(Clone, Copy)]
struct Program {
    call: fn() -> LocalBoxFuture<'static, Result<(), Error>>,
    configure: fn(EngineBuilder) -> EngineBuilder,
}

impl Program {
    fn new(call: fn() -> LocalBoxFuture<'static, Result<(), Error>>) -> Self {
        Self { call, configure: |builder| builder }
    }

    fn with(self, configure: fn(EngineBuilder) -> EngineBuilder) -> Self {
        Self { configure, ..self }
    }
}

/// A user's repository, which has no directory for the file at first.
struct Repository {
    path: PathBuf,
    _directory: TempDir,
}

impl Repository {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self { path: directory.path().join("tests/data/records.jsonl"), _directory: directory }
    }

    async fn of(program: Program) -> Self {
        let repository = Self::new();
        assert_fails(repository.run(true, program).await, ADDED);
        repository.run(false, program).await.unwrap();
        repository
    }

    async fn run(&self, may_add: bool, program: Program) -> Result<(), Failure> {
        check_records_adding(may_add, &self.path, program.configure, async |_| drop((program.call)().await)).await
    }

    async fn check(&self, may_add: bool, scenario: impl AsyncFnOnce(&Engine)) -> Result<(), Failure> {
        check_records_adding(may_add, &self.path, |builder| builder, scenario).await
    }

    fn text(&self) -> String {
        fs::read_to_string(&self.path).unwrap()
    }

    /// Asserts that `program` fails with all of `texts`, before, during and after a run that may add lines.
    async fn assert_fails(&self, program: Program, texts: &[&str]) {
        let before = self.text();
        for may_add in [false, true, false] {
            let message = self.run(may_add, program).await.unwrap_err().to_string();
            assert!(texts.iter().all(|text| message.contains(text)), "{texts:?} in {message}");
        }
        assert_eq!(self.text(), before);
    }

    /// Asserts that `program` passes, at most after lines were added.
    async fn assert_passes(&self, program: Program) {
        let before = self.text();
        if let Err(failure) = self.run(true, program).await {
            assert!(failure.to_string().contains(ADDED), "{failure}");
        }
        self.run(false, program).await.unwrap();
        let after = self.text();
        assert!(before.lines().all(|line| after.lines().any(|kept| kept == line)), "{after}");
    }
}

/// What a retry really gets after a deploy.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Retry {
    Replays,
    RunsAgain,
    Fails(ErrorKind),
}

/// Makes the call of `old`, and retries it with `new` on the same store.
async fn retry(old: Program, new: Program) -> Retry {
    let store = MemoryStore::new();
    let run = async |program: Program| {
        RUNS.set(0);
        with_engine((program.configure)(Engine::builder(store.clone())).build().unwrap(), (program.call)()).await
    };
    run(old).await.unwrap();
    match run(new).await {
        Err(error) => Retry::Fails(error.kind()),
        Ok(()) if RUNS.get() == 0 => Retry::Replays,
        Ok(()) => Retry::RunsAgain,
    }
}

/// Asserts that a real retry gets `expected`, that the check fails with `texts`, and that undoing the change cures it.
async fn assert_breaks(old: Program, new: Program, expected: Retry, texts: &[&str]) {
    assert_eq!(retry(old, new).await, expected);
    let repository = Repository::of(old).await;
    repository.assert_fails(new, texts).await;
    repository.run(false, old).await.unwrap();
}

/// Asserts that a real retry is replayed, and that the check passes.
async fn assert_replays(old: Program, new: Program) {
    assert_eq!(retry(old, new).await, Retry::Replays);
    Repository::of(old).await.assert_passes(new).await;
}

async fn assert_both_replay(one: Program, other: Program) {
    assert_replays(one, other).await;
    assert_replays(other, one).await;
}

async fn assert_both_mismatch(one: Program, other: Program) {
    let texts = ["records.jsonl:2: `pay`", "`Mismatch` (422)", "an `Option`", "The scenario itself may have changed"];
    assert_breaks(one, other, Retry::Fails(ErrorKind::Mismatch), &texts).await;
    assert_breaks(other, one, Retry::Fails(ErrorKind::Mismatch), &texts).await;
}

async fn assert_both_run_again(one: Program, other: Program, cause: &str) {
    let texts = [cause, "would run again", "The scenario itself may have changed"];
    assert_breaks(one, other, Retry::RunsAgain, &texts).await;
    assert_breaks(other, one, Retry::RunsAgain, &texts).await;
}
