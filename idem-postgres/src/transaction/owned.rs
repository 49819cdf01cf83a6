//! The transaction that a call begins on a pool, for every driver that has a [`Session`].
//!
//! It needs no savepoint, because a failed call rolls back the whole transaction. It keeps the guard's cursor, which
//! makes a body's own `COMMIT` fail, and shows whether the body has rolled back.

mod open;
mod pools;
pub(crate) mod session;
mod setup;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use idem_core::protocol::locate::Finding;
use idem_core::protocol::{Claim, ClaimReply, Complete, CompleteReply};
use idem_core::store::{StoreError, SweepEnd, Transaction};
use tokio::sync::oneshot;
use tokio::time::timeout;

use self::open::{Ending, Open};
use self::pools::PoolState;
use self::session::Session;
use super::{
    COMPLETE, Claimed, INSERT, LOCKED, NO_TABLE, declare, execute, find_call, guard, insert, lock_call, probe_call,
    supersede,
};
use crate::adapter::Adapter;
use crate::error::{PostgresError, SERIALIZATION_FAILURE, sqlstate};

/// How long a failed call waits for its rollback, which is behind any statement that the body has left running.
const ROLLBACK_WAIT: Duration = Duration::from_secs(1);

/// A transaction that begins with its first statement, and ends with its call.
pub struct Owned<S: Session> {
    pool: S::Pool,
    open: Option<Open<S>>,
    /// Whether the claim has found a row, such as an expired one.
    has_found_row: bool,
    /// The pool's state, if the commit has started a sweep.
    sweeping: Option<Arc<PoolState>>,
}

impl<S: Session> Owned<S> {
    pub(crate) fn new(pool: S::Pool) -> Self {
        Self { pool, open: None, has_found_row: false, sweeping: None }
    }

    /// Returns the open transaction, and first begins one if there is none.
    async fn begun(&mut self) -> Result<&mut Open<S>, StoreError> {
        if self.open.is_none() {
            let session = S::acquire(&self.pool).await.map_err(PostgresError::unconnected)?;
            // The session is stored before `BEGIN` is sent, so that a cancellation finds it and rolls it back.
            let open = self.open.insert(Open::new(session, PoolState::of::<S>(&self.pool)));
            if let Err(error) = open.begin().await {
                self.end(Ending::Failed(None));
                // A pooler connects to the server only at this point.
                return Err(error.unconnected());
            }
            open.check_budget().await?;
        }
        Ok(self.open())
    }

    /// Like [`begun`](Self::begun), for the statements of a migration, which precede the claim.
    async fn set_up(&mut self) -> Result<&mut Open<S>, StoreError> {
        if self.open.is_none() {
            self.begun().await?.set_up("").await?;
        }
        Ok(self.open())
    }

    fn open(&mut self) -> &mut Open<S> {
        self.open.as_mut().expect("a body runs only after its transaction has begun")
    }

    /// Fails a call whose body's first write would fail, which a consumer would count against its message.
    fn refuse_read_only(&mut self) -> StoreError {
        self.open().note_unwritable();
        PostgresError::read_only().uncommitted()
    }

    /// Frees the key, so that the engine can claim it again with a new snapshot.
    async fn report_stale_snapshot(&mut self) -> Result<ClaimReply, StoreError> {
        self.undo_call(0).await?;
        Ok(ClaimReply::InFlight { left: Duration::ZERO })
    }

    async fn commit(&mut self, depth: u32) -> Result<(), StoreError> {
        // `CLOSE` fails in a transaction that is aborted or has ended, where `COMMIT` would report success. The
        // driver's own commit would only release a savepoint that the body has left open, so `AND CHAIN` begins an
        // empty transaction for that commit to end.
        let chain = if S::COUNTS_TRANSACTIONS { " AND CHAIN" } else { "" };
        let open = self.open();
        open.may_outlive_connection = true;
        open.execute(&format!("CLOSE {}; COMMIT{chain}", guard(depth))).await.map_err(PostgresError::at_commit)
    }

    async fn end_committed(&mut self, has_record: bool) {
        let Some(open) = self.open.take() else { return };
        let sweep = if has_record { open.pool.sweeper.on_call() } else { None };
        self.sweeping = sweep.is_some().then(|| Arc::clone(&open.pool));
        if S::COUNTS_TRANSACTIONS || sweep.is_some() {
            open.end(Ending::Committed(sweep));
        } else {
            open.session.release().await;
        }
    }

    fn end(&mut self, ending: Ending) {
        if let Some(open) = self.open.take() {
            open.end(ending);
        }
    }
}

impl<S: Session> Transaction<S::Via> for Owned<S> {
    async fn claim(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        self.enter_call(request, 0).await
    }

    async fn complete(&mut self, request: &Complete) -> Result<CompleteReply, StoreError> {
        self.finish_call(request, 0).await
    }

    /// Waits for the rollback, so that an immediate retry finds the key free.
    async fn undo_call(&mut self, _: u32) -> Result<(), StoreError> {
        let (ended, has_ended) = oneshot::channel();
        self.end(Ending::Failed(Some(ended)));
        // However the task ends, nothing can commit the transaction any more.
        let _ = timeout(ROLLBACK_WAIT, has_ended).await;
        Ok(())
    }

    fn pool_id(&self) -> Option<usize> {
        Some(S::pool_id(&self.pool))
    }

    fn leave_call(&mut self, is_replay: bool) {
        self.end(if is_replay { Ending::Replayed } else { Ending::Unclaimed });
    }

    fn sweep_end(&mut self) -> Option<SweepEnd> {
        self.sweeping.take()?.sweeper.sweep_end()
    }

    async fn find_call(&mut self, request: &Claim) -> Result<Finding, StoreError> {
        find_call(self.set_up().await?, request).await
    }

    async fn lock_call(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        match lock_call(self.set_up().await?, request).await {
            Err(error) if sqlstate(&error) == Some(SERIALIZATION_FAILURE) => self.report_stale_snapshot().await,
            reply => reply,
        }
    }

    async fn enter_call(&mut self, request: &Claim, depth: u32) -> Result<ClaimReply, StoreError> {
        let Claimed { reply, row, table, conditions: [keeps_snapshot, is_read_only] } =
            self.begun().await?.claim(request).await?;
        if let ClaimReply::Acquired(_) = reply {
            if is_read_only {
                return Err(self.refuse_read_only());
            }
            self.has_found_row = row.is_some();
            let tx = self.open();
            // The snapshot is older than the lock, so it can hide a duplicate that has committed in between.
            let is_stale = match supersede(tx, request, row).await {
                Ok(true) => keeps_snapshot && probe_call(tx, request).await?.is_some(),
                Ok(false) => return Ok(LOCKED),
                Err(error) if sqlstate(&error) == Some(SERIALIZATION_FAILURE) => true,
                Err(error) => return Err(error),
            };
            if is_stale {
                return self.report_stale_snapshot().await;
            }
            execute(tx, &declare(&guard(depth), table)).await?;
        }
        Ok(reply)
    }

    async fn finish_call(&mut self, request: &Complete, depth: u32) -> Result<CompleteReply, StoreError> {
        // Without a row at the claim, there is no expired one to replace, so the plain insert is enough.
        let statements = if self.has_found_row { &COMPLETE[..] } else { &[INSERT] };
        let reply = insert(self.open(), statements, request, &guard(depth), &guard(depth + 1)).await?;
        if reply == CompleteReply::Completed {
            self.commit(depth).await?;
            self.end_committed(true).await;
        }
        Ok(reply)
    }

    async fn enter_keyless_call(&mut self, depth: u32) -> Result<bool, StoreError> {
        let is_read_only = self.begun().await?.set_up(&format!("{};", declare(&guard(depth), NO_TABLE))).await?;
        if is_read_only { Err(self.refuse_read_only()) } else { Ok(true) }
    }

    async fn finish_keyless_call(&mut self, depth: u32) -> Result<(), StoreError> {
        self.commit(depth).await?;
        self.end_committed(false).await;
        Ok(())
    }
}

impl<S: Session> AsMut<S::Connection> for Owned<S> {
    fn as_mut(&mut self) -> &mut S::Connection {
        self.open().session.connection()
    }
}

impl<S: Session> Drop for Owned<S> {
    fn drop(&mut self) {
        self.end(Ending::Failed(None));
    }
}

/// Omits the pool, whose options can contain a password.
impl<S: Session> fmt::Debug for Owned<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Owned").field("is_open", &self.open.is_some()).finish_non_exhaustive()
    }
}
