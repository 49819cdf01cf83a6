//! Replicas that share a Redis and a ledger.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use test_support::{RedisServer, Signal, wait_until};

/// A limit that only a lost tick exceeds.
const LIMIT: Duration = Duration::from_mins(5);

pub(crate) struct Fleet {
    program: String,
    replicas: BTreeMap<u32, Child>,
    directory: TempDir,
    redis: RedisServer,
}

/// A line of the ledger.
#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) event: String,
    pub(crate) pid: u32,
    /// In Unix milliseconds.
    pub(crate) tick: i64,
}

impl Fleet {
    pub(crate) fn new(variant: &str, scheduler: &str) -> Self {
        let directory = TempDir::new().unwrap();
        fs::write(directory.path().join("clock.c"), include_str!("clock.c")).unwrap();
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-o", "clock.so", "clock.c", "-ldl"]).current_dir(&directory);
        assert!(compile.status().unwrap().success());
        let redis = RedisServer::start().unwrap();
        Self { program: format!("{variant}_{scheduler}"), replicas: BTreeMap::new(), directory, redis }
    }

    /// Starts a replica whose clock is off by `offset_millis`, and waits until it has fired a tick.
    pub(crate) fn start(&mut self, offset_millis: i64) -> u32 {
        let mut command = Command::new(env!("CARGO_BIN_EXE_jobs"));
        command.arg(&self.program).current_dir(&self.directory).env("REDIS_URL", self.redis.url());
        command.env("LD_PRELOAD", self.directory.path().join("clock.so"));
        command.env("CLOCK_OFFSET_MS", offset_millis.to_string());
        let replica = command.stdin(Stdio::piped()).stdout(self.open_ledger()).spawn().unwrap();
        let pid = replica.id();
        self.replicas.insert(pid, replica);
        self.wait_for("fired", |entry| entry.pid == pid);
        pid
    }

    pub(crate) fn stop(&mut self, pid: u32) {
        test_support::stop(&mut self.replicas.remove(&pid).unwrap(), Signal::TERM).unwrap();
    }

    /// Kills the replica that has `hung`, and notes the end of that run.
    pub(crate) fn kill(&mut self, hung: &Entry) {
        let mut replica = self.replicas.remove(&hung.pid).unwrap();
        replica.kill().unwrap();
        self.open_ledger().write_all(format!("ended {} {}\n", hung.pid, hung.tick).as_bytes()).unwrap();
        replica.wait().unwrap();
    }

    pub(crate) fn is_running(&self, pid: u32) -> bool {
        self.replicas.contains_key(&pid)
    }

    /// Gives or withdraws an order to the job's body.
    pub(crate) fn order(&self, name: &str, is_given: bool) {
        let file = self.directory.path().join(name);
        if is_given { fs::write(file, "") } else { fs::remove_file(file) }.unwrap();
    }

    fn open_ledger(&self) -> File {
        File::options().create(true).append(true).open(self.directory.path().join("ledger")).unwrap()
    }

    /// Returns the entries, without the program's own output.
    pub(crate) fn ledger(&self) -> Vec<Entry> {
        let text = fs::read_to_string(self.directory.path().join("ledger")).unwrap();
        let parse = |line: &str| {
            let mut words = line.strip_suffix('\n')?.split(' ');
            Some(Entry {
                event: words.next()?.into(),
                pid: words.next()?.parse().ok()?,
                tick: words.next()?.parse().ok()?,
            })
        };
        text.split_inclusive('\n').filter_map(parse).collect()
    }

    pub(crate) fn entries(&self, event: &str) -> Vec<Entry> {
        self.ledger().into_iter().filter(|entry| entry.event == event).collect()
    }

    pub(crate) fn count(&self, event: &str, tick: i64) -> usize {
        self.entries(event).iter().filter(|entry| entry.tick == tick).count()
    }

    #[track_caller]
    pub(crate) fn wait_for(&self, event: &str, selects: impl Fn(&Entry) -> bool) -> Entry {
        let find = || self.entries(event).into_iter().find(&selects);
        assert!(wait_until(LIMIT, || find().is_some()), "nothing has {event}: {:#?}", self.ledger());
        find().unwrap()
    }

    /// Asserts that each run has ended before the next one started.
    pub(crate) fn assert_no_overlap(&self) {
        let mut running = None;
        for entry in self.ledger() {
            match entry.event.as_str() {
                "started" => assert_eq!(running.replace((entry.pid, entry.tick)), None, "{entry:?}"),
                "ended" => assert_eq!(running.take(), Some((entry.pid, entry.tick))),
                _ => {}
            }
        }
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for replica in self.replicas.values_mut() {
            let _ = replica.kill();
            let _ = replica.wait();
        }
    }
}
