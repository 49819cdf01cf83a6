//! The store's thread, on which waiting requests share a transaction.

use std::time::{Duration, Instant};
use std::{io, mem, thread};

use idem_core::store::StoreError;
use idem_core::timing;
use rusqlite::Connection;
use tokio::sync::{mpsc, oneshot};

use crate::error::SqliteError;
use crate::file::File;
use crate::table::Table;
use crate::turns::{LOCK_WAIT, Turns, retry_while_busy};

/// One flush can take seconds on a busy disk. A claim that times out meanwhile is still written, and blocks an
/// `at_most_once` key if the process exits before it is withdrawn.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

const MAX_BATCH: usize = 64;
/// Limits the cancelled requests that pile up behind a stuck disk. Further requests wait in their callers.
const QUEUE_CAPACITY: usize = 1024;

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct WorkerHandle {
    /// One queue for all requests, so that a claim is never written after its withdrawal. While writes wait for a lock,
    /// a withdrawal can get its reply first, but its claim has been cancelled by then and is skipped.
    jobs: mpsc::Sender<Job>,
    /// The engine's store timeout.
    pub(crate) timeout: Duration,
}

impl WorkerHandle {
    pub(crate) fn spawn(file: File) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE_CAPACITY);
        let worker = Worker { queue, jobs: Vec::new(), sweep_debt: 0, has_warned: false };
        thread::Builder::new().name("idem-sqlite".to_owned()).spawn(move || worker.serve(&file))?;
        Ok(Self { jobs, timeout: DEFAULT_TIMEOUT })
    }

    /// Runs `work` in a transaction, and returns its output once that is on disk. If the transaction fails, `work` runs
    /// again, possibly on a read-only table.
    ///
    /// # Cancellation
    ///
    /// If the future is dropped before `work` has started, it is skipped.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        work: impl Fn(&mut Table<'_>) -> Result<R, SqliteError> + Send + 'static,
    ) -> Result<R, StoreError> {
        self.run_within(timing::shed(self.timeout), work).await
    }

    /// Like [`run`](Self::run), but waits up to `limit` for the locks of other connections.
    pub(crate) async fn run_within<R: Send + 'static>(
        &self,
        limit: Duration,
        work: impl Fn(&mut Table<'_>) -> Result<R, SqliteError> + Send + 'static,
    ) -> Result<R, StoreError> {
        const STOPPED: &str = "the SQLite store's thread has stopped";
        let (caller, reply) = oneshot::channel();
        let request = Box::new(Typed { work, output: None, caller });
        let job = Job { request, deadline: Instant::now() + limit, timeout: self.timeout, needs_write: false };
        self.jobs.send(job).await.map_err(|_| StoreError::Unavailable(STOPPED.into()))?;
        reply.await.map_err(|_| StoreError::Ambiguous(STOPPED.into()))?.map_err(SqliteError::into_store_error)
    }
}

struct Job {
    request: Box<dyn Request>,
    /// When to stop waiting for the locks of other connections.
    deadline: Instant,
    /// The engine's store timeout.
    timeout: Duration,
    /// Whether the job has already failed on a read-only table.
    needs_write: bool,
}

/// A [`Typed`] request without its type parameters.
trait Request: Send {
    /// Does the work and keeps its output, unless the caller has stopped waiting.
    fn run(&mut self, table: &mut Table<'_>) -> Result<(), SqliteError>;

    /// Sends the output of the last run, or the error that invalidates it.
    fn reply(self: Box<Self>, result: Result<(), SqliteError>);
}

struct Typed<F, R> {
    work: F,
    output: Option<R>,
    caller: oneshot::Sender<Result<R, SqliteError>>,
}

impl<F: Fn(&mut Table<'_>) -> Result<R, SqliteError> + Send, R: Send> Request for Typed<F, R> {
    fn run(&mut self, table: &mut Table<'_>) -> Result<(), SqliteError> {
        if !self.caller.is_closed() {
            self.output = Some((self.work)(table)?);
        }
        Ok(())
    }

    fn reply(self: Box<Self>, result: Result<(), SqliteError>) {
        let Self { output, caller, .. } = *self;
        if let Some(reply) = result.map(|()| output).transpose() {
            drop(caller.send(reply));
        }
    }
}

/// The state of the thread.
struct Worker {
    queue: mpsc::Receiver<Job>,
    /// The jobs that have left the queue but have no reply yet, oldest first.
    jobs: Vec<Job>,
    /// The [`Table::sweep_debt`] of the last transaction. A failed one leaves none, because sweeping may be the cause.
    sweep_debt: usize,
    has_warned: bool,
}

impl Worker {
    fn serve(mut self, file: &File) {
        let mut turns = Turns::new();
        loop {
            if self.jobs.is_empty() {
                let Some(job) = self.queue.blocking_recv() else { return };
                self.jobs.push(job);
            }
            let written = turns.lock(|| file.begin_write()).and_then(|transaction| self.write(file, &transaction));
            turns.on_unlock(written.as_ref().is_err_and(SqliteError::is_busy));
            match written {
                // Even a read gets its reply only now, because it may have seen a write of the same transaction.
                Ok(count) => self.jobs.drain(..count).for_each(|job| job.request.reply(Ok(()))),
                Err(error) => self.end_failed_jobs(file, &error),
            }
        }
    }

    /// Runs the oldest jobs in the open transaction and commits it. Returns how many it has run.
    fn write(&mut self, file: &File, connection: &Connection) -> Result<usize, SqliteError> {
        let mut table = Table::new(connection, mem::take(&mut self.sweep_debt));
        let mut count = 0;
        while count < MAX_BATCH && !table.is_full() && (count < self.jobs.len() || self.take_job()) {
            self.jobs[count].request.run(&mut table)?;
            count += 1;
        }
        // Even an empty commit would wait for readers, and lock out other processes meanwhile.
        if table.has_written() {
            let began = Instant::now();
            file.commit(began + LOCK_WAIT)?;
            self.warn_if_slow(began.elapsed());
        }
        self.sweep_debt = table.sweep_debt;
        Ok(count)
    }

    /// Ends the jobs of a failed transaction. If a lock was the cause, they stay for another try until their deadlines.
    fn end_failed_jobs(&mut self, file: &File, error: &SqliteError) {
        if error.is_busy() {
            // Replays must not wait behind the writes.
            while self.jobs.len() < QUEUE_CAPACITY && self.take_job() {}
        }
        self.read(file, error);
        let now = Instant::now();
        for job in self.jobs.extract_if(.., |job| !error.is_busy() || job.deadline <= now) {
            job.request.reply(Err(error.clone()));
        }
    }

    /// Finishes the jobs that need no write, so that finished calls replay while writes fail with `error`.
    fn read(&mut self, file: &File, error: &SqliteError) {
        if self.jobs.iter().all(|job| job.needs_write) {
            return;
        }
        let Ok(transaction) = retry_while_busy(Instant::now() + LOCK_WAIT, || file.begin_read()) else { return };
        let mut table = Table::read_only(&transaction, error.clone());
        for mut job in mem::take(&mut self.jobs) {
            if !job.needs_write && job.request.run(&mut table).is_ok() {
                job.request.reply(Ok(()));
            } else {
                self.jobs.push(Job { needs_write: true, ..job });
            }
        }
    }

    /// Moves a job from the queue to `jobs`. Returns `false` if there is none.
    fn take_job(&mut self) -> bool {
        let Ok(job) = self.queue.try_recv() else { return false };
        self.jobs.push(job);
        true
    }

    fn warn_if_slow(&mut self, commit: Duration) {
        if commit > timing::slow_commit(self.jobs[0].timeout) && !mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "a SQLite commit took {} ms, so calls may time out; if that is usual for this disk, raise \
                 `store_timeout` to ten times as much",
                commit.as_millis()
            );
        }
    }
}
