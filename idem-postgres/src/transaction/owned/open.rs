//! An open transaction on a pool's connection: the time limit of idem's statements, and the ways to end it.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::pools::PoolState;
use super::session::Session;
use crate::abandoned::new_tag;
use crate::adapter::Adapter;
use crate::error::{ABORTED, PostgresError, READ_ONLY, warn_outdated_schema};
use crate::sweep::{SWEEP, Sweep};

/// How long each of idem's own statements may take. That includes the wait for one that the body has left running.
const STATEMENT_LIMIT: Duration = Duration::from_secs(30);

/// The two times are equal only in the first statement of a transaction, and only in a simple query.
const IS_OUTSIDE_TRANSACTION: &str = "SELECT now() = statement_timestamp()";

/// What happens to the connection at the end of its transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Release,
    CloseAfterRollback,
    Close,
}

/// How a transaction ends.
pub(super) enum Ending {
    /// The call has committed, and may have to delete expired records.
    Committed(Option<Sweep>),
    /// The call has replayed a result. Its transaction commits, because monitoring counts rollbacks as errors.
    Replayed,
    /// The call has no claim, and no statement is running.
    Unclaimed,
    /// The call has failed or was dropped, so the connection can be in any state. The sender is dropped once the
    /// transaction has ended.
    Failed(Option<oneshot::Sender<()>>),
}

pub(super) struct Open<S> {
    pub(super) session: S,
    pub(super) pool: Arc<PoolState>,
    /// The advisory lock by which other calls find this transaction if it is [abandoned](crate::abandoned).
    pub(super) tag: String,
    /// Whether the server's session can outlive the connection. The server checks for a closed connection neither in
    /// the statement that enables that check, nor in a `COMMIT` that waits for a standby.
    pub(super) may_outlive_connection: bool,
    fate: Fate,
    /// The runtime on which the transaction began. A call may be dropped outside that runtime.
    runtime: Handle,
}

impl<S: Session> Open<S> {
    pub(super) fn new(session: S, pool: Arc<PoolState>) -> Self {
        let runtime = Handle::current();
        Self { session, pool, tag: new_tag(), may_outlive_connection: true, fate: Fate::Release, runtime }
    }

    pub(super) async fn begin(&mut self) -> Result<(), PostgresError> {
        let reply = timeout(STATEMENT_LIMIT, self.session.begin()).await;
        self.note(reply)
    }

    /// See [`Session::query_flag`].
    pub(super) async fn query_flag(&mut self, sql: &str) -> Result<bool, PostgresError> {
        let reply = timeout(STATEMENT_LIMIT, self.session.query_flag(sql)).await;
        self.note(reply)
    }

    async fn commit(&mut self) -> Result<(), PostgresError> {
        self.may_outlive_connection = true;
        let reply = timeout(STATEMENT_LIMIT, self.session.commit()).await;
        self.note(reply)
    }

    async fn roll_back(&mut self) -> Result<(), PostgresError> {
        let reply = timeout(STATEMENT_LIMIT, self.session.roll_back()).await;
        self.note(reply)
    }

    /// Notes what the end of a statement means for the connection.
    fn note<T>(&mut self, reply: Result<Result<T, PostgresError>, Elapsed>) -> Result<T, PostgresError> {
        let Ok(reply) = reply else {
            self.fate = Fate::Close;
            self.pool.abandoned.add(self.may_outlive_connection.then_some(&self.tag));
            return Err(PostgresError::timed_out());
        };
        match reply.as_ref().err().and_then(PostgresError::sqlstate) {
            // This may be the error of a statement that sqlx has queued for the body, such as an advisory unlock.
            Some(ABORTED) => self.fate = Fate::CloseAfterRollback,
            Some(READ_ONLY) => self.note_unwritable(),
            _ => {}
        }
        reply
    }

    /// Notes that the server accepts no writes. The pool's address may lead to another server by now.
    ///
    /// The connection is closed inside its transaction, so that pgbouncer closes its own connection to the server too.
    pub(super) fn note_unwritable(&mut self) {
        if self.pool.may_replace() {
            self.fate = Fate::Close;
        }
    }

    /// Ends the transaction in a task, which then releases or closes the connection.
    pub(super) fn end(self, ending: Ending) {
        let runtime = self.runtime.clone();
        // A runtime that has shut down drops the task at once, and sqlx needs a current runtime to drop a connection.
        let _entered = runtime.enter();
        runtime.spawn(self.finish(ending));
    }

    async fn finish(mut self, ending: Ending) {
        let is_reusable = match ending {
            _ if self.fate == Fate::Close => false,
            Ending::Committed(sweep) => self.finish_committed(sweep).await,
            Ending::Replayed => self.commit().await.is_ok(),
            Ending::Unclaimed => self.roll_back().await.is_ok(),
            Ending::Failed(ended) => {
                let is_reusable = self.finish_failed().await;
                drop(ended);
                is_reusable
            }
        };
        if is_reusable && self.fate == Fate::Release {
            let _ = timeout(STATEMENT_LIMIT, self.session.release()).await;
        }
    }

    async fn finish_committed(&mut self, sweep: Option<Sweep>) -> bool {
        if S::COUNTS_TRANSACTIONS && self.commit().await.is_err() {
            return false;
        }
        let Some(sweep) = sweep else { return true };
        // Checking the schema in every claim would cost the server a search of `pg_proc` per call.
        if matches!(self.query_flag(concat!("SELECT ", is_schema_current!())).await, Ok(false)) {
            warn_outdated_schema();
        }
        if self.fate == Fate::Close {
            return false;
        }
        let result = self.execute(SWEEP).await;
        sweep.end(&result);
        !result.is_err_and(|error| error.is_disconnect())
    }

    /// The rollback waits for a statement that is still running. Closing the connection at once would let the pool open
    /// another one beside that statement.
    async fn finish_failed(&mut self) -> bool {
        if self.roll_back().await.is_ok()
            && (!S::COUNTS_TRANSACTIONS || self.query_flag(IS_OUTSIDE_TRANSACTION).await.unwrap_or(false))
        {
            return true;
        }
        // sqlx has miscounted, or has reported the error of an earlier statement. That statement may have been meant to
        // release an advisory lock, which now ends only with the session. Roll back first, to free the key at once.
        if self.fate != Fate::Close {
            let _ = self.execute("ROLLBACK").await;
        }
        false
    }
}

impl<S: Session> Adapter<S::Via> for Open<S> {
    async fn execute(&mut self, sql: &str) -> Result<(), PostgresError> {
        let reply = timeout(STATEMENT_LIMIT, self.session.connection().execute(sql)).await;
        self.note(reply)
    }

    async fn query(&mut self, sql: &'static str, params: &[&[u8]]) -> Result<Vec<Vec<u8>>, PostgresError> {
        let reply = timeout(STATEMENT_LIMIT, self.session.connection().query(sql, params)).await;
        self.note(reply)
    }
}
