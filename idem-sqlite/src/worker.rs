//! The store's thread, on which waiting requests share a transaction.

use std::time::{Duration, Instant};
use std::{io, thread};

use idem_core::store::StoreError;
use tokio::sync::{mpsc, oneshot};

use crate::error::SqliteError;
use crate::file::File;
use crate::table::Table;
use crate::turns::{Turns, retry_while_busy};

const MAX_BATCH: usize = 64;
/// Limits the cancelled requests that pile up behind a stuck disk. Further requests wait in their callers.
const QUEUE_CAPACITY: usize = 1024;

/// The handle of the thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Worker {
    /// One queue for all requests, so that a withdrawal never overtakes its claim.
    jobs: mpsc::Sender<Job>,
    /// The engine's store timeout.
    pub(crate) timeout: Duration,
}

impl Worker {
    pub(crate) fn spawn(file: File) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel(QUEUE_CAPACITY);
        thread::Builder::new().name("idem-sqlite".to_owned()).spawn(move || serve(&file, queue))?;
        Ok(Self { jobs, timeout: Duration::from_secs(10) })
    }

    /// Runs `work` in a transaction, and returns its output once that is on disk. If the transaction fails, `work` runs
    /// again on a read-only table.
    ///
    /// # Cancellation
    ///
    /// If the future is dropped before `work` has started, it is skipped.
    pub(crate) async fn run<R: Send + 'static>(
        &self,
        work: impl Fn(&mut Table<'_>) -> Result<R, SqliteError> + Send + 'static,
    ) -> Result<R, StoreError> {
        const STOPPED: &str = "the SQLite store's thread has stopped";
        let (caller, reply) = oneshot::channel();
        let now = Instant::now();
        // The engine abandons a claim after half of the timeout, and must then assume that it was written.
        let job = Job {
            request: Box::new(Typed { work, output: None, caller }),
            write_deadline: now + self.timeout / 3,
            read_deadline: now + self.timeout * 2 / 5,
        };
        self.jobs.send(job).await.map_err(|_| StoreError::Unavailable(STOPPED.into()))?;
        reply.await.map_err(|_| StoreError::Ambiguous(STOPPED.into()))?.map_err(SqliteError::into_store_error)
    }
}

struct Job {
    request: Box<dyn Request>,
    /// How long to wait for the write lock.
    write_deadline: Instant,
    /// How long to wait for a read lock if the write has failed.
    read_deadline: Instant,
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

fn serve(file: &File, mut queue: mpsc::Receiver<Job>) {
    let mut turns = Turns::new();
    while let Some(first) = queue.blocking_recv() {
        let mut batch = vec![first];
        let written = write(file, &mut turns, &mut batch, &mut queue);
        turns.on_unlock();
        // Even a read gets its reply only now, because it may have seen a write of the same transaction.
        for mut job in batch {
            let result = written.clone().or_else(|error| read(file, &mut job, error));
            job.request.reply(result);
        }
    }
}

/// Runs the one job in `batch` and commits it, together with the waiting jobs that it adds to `batch`.
fn write(
    file: &File,
    turns: &mut Turns,
    batch: &mut Vec<Job>,
    queue: &mut mpsc::Receiver<Job>,
) -> Result<(), SqliteError> {
    let deadline = batch[0].write_deadline;
    let transaction = turns.lock(deadline, || file.begin_write())?;
    let mut table = Table::new(&transaction);
    batch[0].request.run(&mut table)?;
    while batch.len() < MAX_BATCH
        && !table.is_full()
        && let Ok(mut job) = queue.try_recv()
    {
        let result = job.request.run(&mut table);
        batch.push(job);
        result?;
    }
    file.commit(deadline)
}

/// Runs a job of a failed transaction again without writing, so that finished calls still replay.
fn read(file: &File, job: &mut Job, write_error: SqliteError) -> Result<(), SqliteError> {
    // Only the first error says whether the job may have been written.
    let Ok(transaction) = retry_while_busy(job.read_deadline, || file.begin_read()) else { return Err(write_error) };
    job.request.run(&mut Table::read_only(&transaction, write_error.clone())).map_err(|_| write_error)
}
