//! Several processes on one file, and processes that are killed. Each test runs itself again as its child processes.

use std::io::{BufRead, BufReader, Lines, Read, stdin};
use std::process::{self, Child, ChildStdout, Stdio};
use std::time::Duration;
use std::{env, future, thread};

use futures_util::future::join_all;
use idem::{Engine, Error, ErrorKind, OnConflict, Policy, SqliteStore};
use test_support::Out;

use crate::support::{Db, LIMIT, engine, replays, rerun, ship};

const VARIABLE: &str = "IDEM_CHILD_FILE";

/// A child process, which is killed when this is dropped.
struct Process {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn start(test: &str, db: &Db) -> Self {
        let mut command = rerun(&format!("processes::{test}"));
        let mut child = command.env(VARIABLE, &db.path).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        Self { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    /// Returns the next text that the child has passed to [`report`].
    fn next_report(&mut self) -> String {
        let report = self.lines.find_map(|line| Some(line.unwrap().split_once("report: ")?.1.to_owned()));
        report.expect("the child has exited")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// In a child process, returns an engine on the parent's file. The child exits with its parent, or after `LIMIT`.
fn child_engine() -> Option<Engine> {
    let path = env::var_os(VARIABLE)?;
    thread::spawn(|| {
        let _ = stdin().read(&mut [0]);
        process::exit(1);
    });
    thread::spawn(|| {
        thread::sleep(LIMIT);
        process::exit(1);
    });
    Some(engine(SqliteStore::open(path).unwrap()))
}

fn report(text: &str) {
    Out::Stdout.line(format_args!("report: {text}"));
}

/// Keeps the store busy with new keys, and passes each finished one to `on_finished`.
async fn saturate(engine: &Engine, on_finished: impl Fn(&str)) {
    let caller = async |caller: u32| {
        for number in 0..u64::MAX {
            let order = format!("{}-{caller}-{number}", process::id());
            assert!(ship(engine, &order).await.unwrap().is_recorded());
            on_finished(&order);
        }
    };
    join_all((0..16).map(caller)).await;
}

#[tokio::test]
async fn four_busy_processes_run_each_key_once_and_none_starves() {
    const KEYS: usize = 40;
    if let Some(engine) = child_engine() {
        let race = async {
            for key in 0..KEYS {
                let policy = Policy::new().on_conflict(OnConflict::Wait(LIMIT));
                let call = engine.operation("orders.pack").policy(policy).key(&key).run(async |_| {
                    report(&key.to_string());
                    Ok::<_, Error>(key)
                });
                assert_eq!(call.await.unwrap(), key);
            }
            report("done");
        };
        tokio::join!(saturate(&engine, |_| ()), race);
    }

    let db = Db::new();
    let mut children = [(); 4].map(|()| Process::start("four_busy_processes_run_each_key_once_and_none_starves", &db));
    let mut runs = Vec::new();
    // Each child keeps the file busy until all have finished.
    for child in &mut children {
        while let Ok(key) = child.next_report().parse::<usize>() {
            runs.push(key);
        }
    }
    runs.sort_unstable();
    assert_eq!(runs, (0..KEYS).collect::<Vec<_>>());
}

#[tokio::test]
async fn every_acknowledged_result_survives_a_kill() {
    if let Some(engine) = child_engine() {
        saturate(&engine, report).await;
    }

    let db = Db::new();
    let mut finished = Vec::new();
    for round in 1..=5 {
        let mut child = Process::start("every_acknowledged_result_survives_a_kill", &db);
        finished.extend((0..round * 23).map(|_| child.next_report()));
    }
    let engine = db.engine();
    for order in &finished {
        assert!(replays(&engine, order).await);
    }
    assert_eq!(db.number("SELECT integrity_check = 'ok' FROM pragma_integrity_check"), 1);
}

#[tokio::test]
async fn a_process_that_is_killed_during_an_at_most_once_call_blocks_the_key_until_it_is_resolved() {
    let charge = |engine: &Engine| {
        let policy = Policy::new().lease(Duration::from_secs(2)).on_conflict(OnConflict::Wait(LIMIT));
        engine.operation("payments.charge").policy(policy).key("order").at_most_once()
    };
    if let Some(engine) = child_engine() {
        let call = charge(&engine).run(async |_| {
            report("charged");
            future::pending::<Result<u32, Error>>().await
        });
        call.await.unwrap();
    }

    let db = Db::new();
    let name = "a_process_that_is_killed_during_an_at_most_once_call_blocks_the_key_until_it_is_resolved";
    assert_eq!(Process::start(name, &db).next_report(), "charged");
    let engine = db.engine();
    let retry = || charge(&engine).run(async |_| -> Result<u32, Error> { panic!("the card is charged again") });
    let error = retry().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::UnknownOutcome);
    engine.resolve(error.identity().unwrap(), error.fence().unwrap()).completed(&7).await.unwrap();
    assert_eq!(retry().await.unwrap(), 7);
}
