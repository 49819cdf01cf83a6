//! The transaction that a call begins on a pool, for every driver that has a [`Session`].
//!
//! It needs no savepoint, because a failed call rolls back the whole transaction. It keeps the guard's cursor, which
//! makes a body's own `COMMIT` fail, and shows whether the body has rolled back.

use std::fmt;
use std::time::Duration;

use idem_core::protocol::locate::Finding;
use idem_core::protocol::{Claim, ClaimReply, Complete, CompleteReply};
use idem_core::store::{StoreError, Transaction};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::{
    LOCKED, SERIALIZATION_FAILURE, UNFINISHED, ask, execute, find_call, guard, insert, lock_call, probe_call, supersede,
};
use crate::adapter::Adapter;
use crate::error::PostgresError;

/// A new transaction has no other call, so this replaces the check for an open guard. It returns instead whether all
/// statements share one snapshot, and whether the transaction is read-only.
const FIRST_CLAIM: &str = claim!(
    "current_setting('transaction_isolation') IN ('repeatable read', 'serializable')",
    "current_setting('transaction_read_only')::bool"
);

const READ_ONLY: &str = "Postgres is read-only, as a standby is";

/// How long a rollback may wait for the server, and for a statement that a cancelled call has left running.
const ROLLBACK_LIMIT: Duration = Duration::from_secs(30);

/// A connection from a pool. Dropping a session must never let the pool lend the connection inside a transaction.
pub trait Session: Send + Sized + 'static {
    /// The driver's marker type.
    type Via;
    /// The driver's pool.
    type Pool: Send + Sync;
    /// What the body receives.
    type Connection: Adapter<Self::Via>;

    /// Whether the driver counts its transactions, and [`release`](Self::release) therefore sends a `ROLLBACK`.
    const ROLLS_BACK_ON_RELEASE: bool;

    /// Returns a number that all clones of `pool` share, and that no other live pool has.
    fn pool_id(pool: &Self::Pool) -> usize;

    /// Takes a connection from `pool`. This must be safe to cancel.
    fn acquire(pool: &Self::Pool) -> impl Future<Output = Result<Self, PostgresError>> + Send;

    /// Begins the transaction. If this fails or is cancelled, the next step is [`roll_back`](Self::roll_back).
    fn begin(&mut self) -> impl Future<Output = Result<(), PostgresError>> + Send;

    /// Returns the connection.
    fn connection(&mut self) -> &mut Self::Connection;

    /// Gives the pool a connection whose statements have all finished. It is inside a transaction if and only if
    /// [`ROLLS_BACK_ON_RELEASE`](Self::ROLLS_BACK_ON_RELEASE) is set.
    fn release(self);

    /// Rolls back a connection in any state. The pool gets it back only if it is then outside a transaction.
    fn roll_back(self) -> impl Future<Output = ()> + Send;
}

/// A transaction that begins with its first statement, and ends with its call.
pub struct Owned<S: Session> {
    pool: S::Pool,
    /// The session, and the runtime on which it began. A call may be dropped outside that runtime.
    open: Option<(S, Handle)>,
}

impl<S: Session> Owned<S> {
    pub(crate) fn new(pool: S::Pool) -> Self {
        Self { pool, open: None }
    }

    /// Returns the connection, and first begins a transaction if there is none.
    async fn begun(&mut self) -> Result<&mut S::Connection, StoreError> {
        if self.open.is_none() {
            let session = S::acquire(&self.pool).await.map_err(PostgresError::unconnected)?;
            // The session is stored before `BEGIN` is sent, so that a cancellation finds it and rolls it back.
            let (session, _) = self.open.insert((session, Handle::current()));
            if let Err(error) = session.begin().await {
                self.spawn_rollback();
                // A pooler connects to the server only at this point.
                return Err(error.unconnected());
            }
        }
        Ok(self.as_mut())
    }

    async fn open_guard(&mut self, depth: u32) -> Result<(), StoreError> {
        execute(self.begun().await?, &format!("DECLARE {} CURSOR WITH HOLD FOR {UNFINISHED}", guard(depth))).await
    }

    async fn commit(&mut self, depth: u32) -> Result<(), StoreError> {
        // `CLOSE` fails in a transaction that is aborted or has ended, where `COMMIT` would report success. `AND CHAIN`
        // begins an empty transaction for the driver to roll back, which shares a round trip with the pool's ping.
        let chain = if S::ROLLS_BACK_ON_RELEASE { " AND CHAIN" } else { "" };
        let commit = format!("CLOSE {}; COMMIT{chain}", guard(depth));
        self.as_mut().execute(&commit).await.map_err(PostgresError::at_commit)?;
        self.release();
        Ok(())
    }

    fn release(&mut self) {
        if let Some((session, _)) = self.open.take() {
            session.release();
        }
    }

    /// Rolls back in a task, which first waits for any statement that is still running. Closing the connection would
    /// not stop that statement, and would let the pool open another connection beside it.
    fn spawn_rollback(&mut self) -> Option<JoinHandle<()>> {
        let (session, runtime) = self.open.take()?;
        // A runtime that has shut down drops the task at once, and sqlx needs a current runtime to drop a connection.
        let _entered = runtime.enter();
        Some(runtime.spawn(async move {
            let _ = tokio::time::timeout(ROLLBACK_LIMIT, session.roll_back()).await;
        }))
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
        if let Some(rollback) = self.spawn_rollback() {
            // However the task ends, nothing can commit the transaction any more.
            let _ = rollback.await;
        }
        Ok(())
    }

    fn pool_id(&self) -> Option<usize> {
        Some(S::pool_id(&self.pool))
    }

    fn leave_call(&mut self) {
        if S::ROLLS_BACK_ON_RELEASE {
            self.release();
        } else {
            self.spawn_rollback();
        }
    }

    async fn find_call(&mut self, request: &Claim) -> Result<Finding, StoreError> {
        find_call(self.begun().await?, request).await
    }

    async fn lock_call(&mut self, request: &Claim) -> Result<ClaimReply, StoreError> {
        lock_call(self.begun().await?, request).await
    }

    async fn enter_call(&mut self, request: &Claim, depth: u32) -> Result<ClaimReply, StoreError> {
        let tx = self.begun().await?;
        let (reply, row, [keeps_snapshot, is_read_only]) =
            ask(tx, request, FIRST_CLAIM, &[request.identity.text().as_bytes()]).await?;
        if let ClaimReply::Acquired(_) = reply {
            // The body's first write would fail, which a consumer would count against its message.
            if is_read_only {
                return Err(StoreError::Unavailable(PostgresError::new(Some("25006"), READ_ONLY).into()));
            }
            // The snapshot is older than the lock, so it can hide a duplicate that has committed in between.
            let is_stale = match supersede(tx, request, row).await {
                Ok(true) => keeps_snapshot && probe_call(tx, request).await?.is_some(),
                Ok(false) => return Ok(LOCKED),
                Err(error) if is_serialization_failure(&error) => true,
                Err(error) => return Err(error),
            };
            if is_stale {
                return Ok(ClaimReply::InFlight { left: Duration::ZERO });
            }
            self.open_guard(depth).await?;
        }
        Ok(reply)
    }

    async fn finish_call(&mut self, request: &Complete, depth: u32) -> Result<CompleteReply, StoreError> {
        let reply = insert(self.as_mut(), request, &guard(depth), &guard(depth + 1)).await?;
        if reply == CompleteReply::Completed {
            self.commit(depth).await?;
        }
        Ok(reply)
    }

    async fn enter_keyless_call(&mut self, depth: u32) -> Result<bool, StoreError> {
        self.open_guard(depth).await.map(|()| true)
    }

    async fn finish_keyless_call(&mut self, depth: u32) -> Result<(), StoreError> {
        self.commit(depth).await
    }
}

fn is_serialization_failure(error: &StoreError) -> bool {
    PostgresError::find(error).and_then(PostgresError::sqlstate) == Some(SERIALIZATION_FAILURE)
}

impl<S: Session> AsMut<S::Connection> for Owned<S> {
    fn as_mut(&mut self) -> &mut S::Connection {
        self.open.as_mut().expect("a body runs only after its transaction has begun").0.connection()
    }
}

impl<S: Session> Drop for Owned<S> {
    fn drop(&mut self) {
        self.spawn_rollback();
    }
}

/// Omits the pool, whose options can contain a password.
impl<S: Session> fmt::Debug for Owned<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Owned").field("is_open", &self.open.is_some()).finish_non_exhaustive()
    }
}
