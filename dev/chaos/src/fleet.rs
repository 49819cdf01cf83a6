//! The worker processes of one run, and the faults that affect them.

use std::collections::HashMap;
use std::ops::Range;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{io, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::fault::{Fault, Harm, Kind, OUTAGE, Reach};
use super::journal::{CallId, Entry, Event, Reader, Reply, Step, Time, now};
use super::options::Options;
use super::payment::FIRST_KEY;
use super::provider::Provider;
use super::service::{Job, Work};
use super::setup::Setup;
use crate::error::Error;
use crate::process::Worker;

pub(super) const WORKERS: usize = 3;
/// The keys of an overload. Each is sent to one worker four times, all at once.
const OVERLOAD: usize = 100;
/// A burst has as many calls as this many seconds of the steady load.
const BURST_SECONDS: u32 = 20;

pub(super) struct Fleet {
    pub(super) setup: Setup,
    pub(super) options: Options,
    without_at_most_once: bool,
    workers: Vec<Mutex<Worker>>,
    /// Declared after `workers`, so that it is dropped after them.
    provider: Provider,
    journal: NamedTempFile,
    log: Mutex<Log>,
    keys: AtomicU32,
    calls: AtomicU32,
    next_payment: AtomicU32,
    payment_calls: AtomicU32,
}

struct Log {
    reader: Reader,
    entries: Vec<Entry>,
    replies: HashMap<CallId, Reply>,
    last_stall: Time,
}

impl Fleet {
    pub(super) const FAULTS: [Kind; 4] = [Kind::FreezeWorker, Kind::Burst, Kind::KillWorker, Kind::Overload];

    pub(super) fn start(
        setup: Setup,
        options: Options,
        without_at_most_once: bool,
        urls: impl Fn(usize) -> Vec<String>,
    ) -> Result<Self, Error> {
        let journal = NamedTempFile::with_prefix("idem-chaos-")?;
        let log =
            Log { reader: Reader::open(journal.path())?, entries: Vec::new(), replies: HashMap::new(), last_stall: 0 };
        let mut fleet = Self {
            setup,
            options,
            without_at_most_once,
            workers: Vec::new(),
            provider: Provider::start(journal.path())?,
            journal,
            log: log.into(),
            keys: 0.into(),
            calls: 0.into(),
            next_payment: FIRST_KEY.into(),
            payment_calls: 0.into(),
        };
        for worker in 0..WORKERS {
            fleet.workers.push(fleet.spawn(worker, &urls(worker))?.into());
        }
        Ok(fleet)
    }

    fn spawn(&self, worker: usize, urls: &[String]) -> Result<Worker, Error> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["worker", &self.setup.to_string(), &self.options.to_string(), &worker.to_string()]);
        command.arg(self.journal.path()).arg(self.provider.socket()).args(urls);
        command.args(self.without_at_most_once.then_some("--without-at-most-once"));
        // In its own process group, a frozen worker receives SIGHUP if this process dies.
        Worker::run(command.process_group(0))
    }

    pub(super) fn new_key(&self) -> u32 {
        self.keys.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn keys(&self) -> u32 {
        self.keys.load(Ordering::Relaxed)
    }

    pub(super) fn calls(&self) -> u32 {
        self.calls.load(Ordering::Relaxed)
    }

    pub(super) fn new_charge_and_refund(&self) -> [u32; 2] {
        let charge = self.next_payment.fetch_add(2, Ordering::Relaxed);
        [charge, charge + 1]
    }

    /// Returns the keys of all payments so far. [`keys`](Self::keys) and [`calls`](Self::calls) don't count payments.
    pub(super) fn payments(&self) -> Range<u32> {
        FIRST_KEY..self.next_payment.load(Ordering::Relaxed)
    }

    /// Starts a call without waiting for its reply.
    pub(super) fn deliver(&self, worker: usize, key: u32, work: Work) -> Result<CallId, Error> {
        let calls = if matches!(work, Work::Pay(_)) { &self.payment_calls } else { &self.calls };
        let call = CallId { key, number: calls.fetch_add(1, Ordering::Relaxed) };
        lock(&self.workers[worker]).send(&Job(call, work))?;
        Ok(call)
    }

    /// Returns the reply to each of `calls`, or `None` if it has not returned.
    pub(super) fn replies(&self, calls: &[CallId]) -> Result<Vec<Option<Reply>>, Error> {
        let log = self.log()?;
        Ok(calls.iter().map(|call| log.replies.get(call).cloned()).collect())
    }

    /// Returns when a worker last reported a stall, or 0.
    pub(super) fn last_stall(&self) -> Result<Time, Error> {
        Ok(self.log()?.last_stall)
    }

    /// Catches up with the journal.
    fn log(&self) -> Result<MutexGuard<'_, Log>, Error> {
        let mut log = lock(&self.log);
        for entry in log.reader.read()? {
            match &entry {
                Entry::Event(Event { call, step: Step::Returned(reply), .. }) => {
                    log.replies.insert(*call, reply.clone());
                }
                Entry::Stall { end, .. } => log.last_stall = *end,
                Entry::Event(_) => {}
            }
            log.entries.push(entry);
        }
        Ok(log)
    }

    /// Injects one of [`FAULTS`](Self::FAULTS) and heals it. A replacement worker connects to `urls`, and `rate`
    /// is that of the steady load. `before_signal` runs just before the worker is killed or frozen.
    pub(super) fn inject(
        &self,
        kind: Kind,
        worker: usize,
        urls: &[String],
        rate: u32,
        before_signal: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Fault, Error> {
        let mut start = now();
        let harm = match kind {
            Kind::KillWorker => {
                let replacement = self.spawn(worker, urls)?;
                before_signal()?;
                start = now();
                std::mem::replace(&mut *lock(&self.workers[worker]), replacement).kill();
                Harm::Interrupts
            }
            Kind::FreezeWorker => {
                before_signal()?;
                start = now();
                let pid = lock(&self.workers[worker]).pid().cast_signed();
                signal(pid, Signal::STOP)?;
                thread::sleep(OUTAGE);
                signal(pid, Signal::CONT)?;
                Harm::Interrupts
            }
            Kind::Overload => {
                for key in (0..OVERLOAD).flat_map(|_| [self.new_key(); 4]) {
                    self.deliver(worker, key, Work::Take(5))?;
                }
                Harm::None
            }
            Kind::Burst => {
                for _ in 0..rate * BURST_SECONDS {
                    self.deliver(worker, self.new_key(), Work::Take(5))?;
                }
                Harm::None
            }
            _ => unreachable!("{kind:?} is not a worker fault"),
        };
        let end = now();
        // A worker that is frozen during a transaction keeps the file locked.
        let holds_lock = self.setup == Setup::Sqlite && kind == Kind::FreezeWorker;
        let reach = if holds_lock { Reach::All } else { Reach::Worker(worker) };
        Ok(Fault { kind, reach, harm, start, restored: end, end })
    }

    /// Stops the workers, waits for their last requests to the provider, and returns the whole journal.
    pub(super) fn finish(self) -> Result<Vec<Entry>, Error> {
        drop(self.workers);
        drop(self.provider);
        let Log { mut reader, mut entries, .. } = self.log.into_inner().unwrap_or_else(PoisonError::into_inner);
        entries.extend(reader.read()?);
        Ok(entries)
    }
}

pub(super) fn signal(pid: i32, signal: Signal) -> io::Result<()> {
    Ok(kill_process(Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?, signal)?)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
