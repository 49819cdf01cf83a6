//! Worker processes on shared servers, and a ledger of what they did.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Lines, Write};
use std::ops::Range;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use test_support::{Postgres, RedisServer};

use crate::previous;
use crate::worker::protocol::{Batch, Config, Entry, Flaw, Migration, Phase, Report};

pub(crate) const ORDERS: u32 = 200;
const BATCH: u32 = 10;

pub(crate) struct Worker {
    child: Child,
    reports: Lines<BufReader<ChildStdout>>,
}

impl Worker {
    fn send(&mut self, value: &impl serde::Serialize) {
        let line = serde_json::to_string(value).unwrap() + "\n";
        self.child.stdin.as_ref().unwrap().write_all(line.as_bytes()).expect("the worker exited");
    }

    fn report(&mut self) -> Report {
        serde_json::from_str(&self.reports.next().expect("the worker exited").unwrap()).unwrap()
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[derive(Debug, Default)]
pub(crate) struct Order {
    pub(crate) successes: usize,
    failures: usize,
    receipts: Vec<String>,
    receipts_due: usize,
    downstream_keys: BTreeSet<String>,
}

pub(crate) struct Fleet {
    entry: Entry,
    migration: Migration,
    redis: RedisServer,
    postgres: Option<Postgres>,
    crashes: u32,
    pub(crate) checks_downstream_keys: bool,
    pub(crate) group_commit: bool,
    pub(crate) ledger: Vec<Order>,
}

impl Fleet {
    /// Returns `None` if the test needs Postgres and is skipped.
    pub(crate) fn start(entry: Entry, migration: Migration) -> Option<Self> {
        let mut postgres = None;
        if matches!(entry, Entry::Tx | Entry::Nested) || migration == Migration::Move {
            let server = postgres.insert(Postgres::start_or_skip(&["fsync=off", "max_connections=200"])?);
            server.psql("CREATE TABLE bookings (id bigint)").unwrap();
        }
        Some(Self {
            entry,
            migration,
            redis: RedisServer::start().unwrap(),
            postgres,
            crashes: 0,
            checks_downstream_keys: true,
            group_commit: false,
            ledger: Vec::new(),
        })
    }

    pub(crate) fn previous(&self, phase: Phase) -> Worker {
        self.spawn(previous::worker(), phase)
    }

    pub(crate) fn current(&self, phase: Phase) -> Worker {
        self.spawn(env!("CARGO_BIN_EXE_compat-worker").as_ref(), phase)
    }

    fn spawn(&self, program: &Path, phase: Phase) -> Worker {
        let mut child = Command::new(program).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut worker = Worker { reports: BufReader::new(child.stdout.take().unwrap()).lines(), child };
        let (redis, postgres) = (self.redis.url(), self.postgres.as_ref().map(Postgres::url));
        let Self { entry, migration, group_commit, .. } = *self;
        worker.send(&Config { entry, migration, phase, redis, postgres, group_commit });
        worker.report();
        worker
    }

    fn new_batch(&mut self) -> Range<u32> {
        let start = self.ledger.len() as u32;
        self.ledger.resize_with((start + BATCH) as usize, Order::default);
        start..start + BATCH
    }

    /// Delivers `orders` to all of `workers` at once.
    fn deliver(&mut self, workers: &mut [&mut Worker], orders: &Range<u32>, fails: bool) {
        for worker in &mut *workers {
            worker.send(&Batch { orders: orders.clone().collect(), fails, flaw: None });
        }
        for Report { attempts, receipts } in workers.iter_mut().map(|worker| worker.report()) {
            for (id, key) in attempts {
                let order = &mut self.ledger[id as usize];
                *(if fails { &mut order.failures } else { &mut order.successes }) += 1;
                order.downstream_keys.insert(key);
            }
            for (id, receipt) in receipts {
                self.ledger[id as usize].receipts.push(receipt);
            }
            for id in orders.clone() {
                let order = &mut self.ledger[id as usize];
                assert!(!fails || order.failures > 0, "order {id} was not attempted");
                // A stream delivers a failed message again.
                order.receipts_due += usize::from(!fails || self.entry == Entry::Streams);
            }
        }
    }

    /// Delivers 200 new orders to each worker in turn, and 200 more concurrently. The workers alternate in going first.
    pub(crate) fn duplicate(&mut self, workers: &mut [&mut Worker]) {
        for at_once in [1, workers.len()] {
            for _ in 0..ORDERS / BATCH {
                let orders = self.new_batch();
                workers.chunks_mut(at_once).for_each(|workers| self.deliver(workers, &orders, false));
                workers.reverse();
            }
        }
    }

    /// Fails new orders in `first`, and retries them in `second`.
    pub(crate) fn retry(&mut self, first: &mut Worker, second: &mut Worker) {
        let orders = self.new_batch();
        self.deliver(&mut [first], &orders, true);
        self.deliver(&mut [second], &orders, false);
    }

    /// Runs new orders in `first`. Checks that `second` rejects flawed requests for them, both before and after.
    #[track_caller]
    pub(crate) fn reject(&mut self, first: &mut Worker, second: &mut Worker, flaw: Flaw) {
        let (untouched, rejected) = (self.new_batch(), self.new_batch());
        let mut assert_rejected = |orders: Range<u32>| {
            second.send(&Batch { orders: orders.collect(), fails: false, flaw: Some(flaw) });
            let report = second.report();
            assert!(report.attempts.is_empty() && report.receipts.is_empty(), "{flaw:?}: {report:?}");
        };
        assert_rejected(rejected.clone());
        let orders = untouched.start..rejected.end;
        self.deliver(&mut [first], &orders, false);
        assert_rejected(orders);
        self.assert_each_ran_once();
    }

    /// Kills `first` while its handlers run, and checks that `second` finds their claims.
    #[track_caller]
    pub(crate) fn crash(&mut self, mut first: Worker, second: &mut Worker) {
        // These orders never finish, so they stay out of the ledger.
        self.crashes += 1;
        let orders = (0..BATCH).map(|order| u32::MAX - self.crashes * BATCH - order);
        let batch = |flaw| Batch { orders: orders.clone().collect(), fails: false, flaw: Some(flaw) };
        first.send(&batch(Flaw::Hang));
        first.report();
        drop(first);
        second.send(&batch(Flaw::Claimed));
        let report = second.report();
        assert!(report.attempts.is_empty() && report.receipts.is_empty(), "{report:?}");
    }

    /// Checks duplicates and retries between two workers, in both directions.
    #[track_caller]
    pub(crate) fn side_by_side(&mut self, a: &mut Worker, b: &mut Worker) {
        self.duplicate(&mut [a, b]);
        self.retry(a, b);
        self.retry(b, a);
        self.assert_each_ran_once();
    }

    /// Checks that `worker` replays every order so far.
    #[track_caller]
    pub(crate) fn replay(&mut self, worker: &mut Worker) {
        for start in (0..self.ledger.len() as u32).step_by(BATCH as usize) {
            self.deliver(&mut [worker], &(start..start + BATCH), false);
        }
        self.assert_each_ran_once();
    }

    /// Returns whether any two records in Postgres were last written by the same transaction.
    pub(crate) fn has_shared_commits(&self) -> bool {
        let postgres = self.postgres.as_ref().expect("Postgres");
        postgres.psql("SELECT count(DISTINCT xmin::text) < count(*) FROM idem_records").unwrap() == "t"
    }

    #[track_caller]
    fn assert_each_ran_once(&self) {
        for (id, order) in self.ledger.iter().enumerate() {
            assert_eq!(order.successes, 1, "order {id} must run once: {order:?}");
            let has_one_key = order.downstream_keys.len() == 1;
            assert!(has_one_key || !self.checks_downstream_keys, "order {id} changed its downstream key: {order:?}");
            assert!(order.receipts.len() >= order.receipts_due, "order {id} lost a delivery: {order:?}");
            assert_eq!(BTreeSet::from_iter(&order.receipts).len(), 1, "order {id} changed its result: {order:?}");
        }
        if let (Entry::Tx, Some(postgres)) = (self.entry, &self.postgres) {
            let counts = postgres.psql("SELECT count(*) || ' ' || count(DISTINCT id) FROM bookings").unwrap();
            assert_eq!(counts.trim(), format!("{0} {0}", self.ledger.len()));
        }
    }
}
