//! The caller's transaction, in which a side effect and its record commit together.

use std::future::Future;

use crate::protocol::locate::Finding;
use crate::protocol::{Claim, ClaimReply, Complete, CompleteReply};

use super::{Cause, StoreError, SweepEnd};

/// A database transaction in which a side effect and its record commit together.
///
/// `Via` is a marker type of the implementing crate, which lets that crate implement the trait for a driver's type. The
/// compiler infers it.
///
/// For a Postgres driver or ORM, implement `idem::postgres::Adapter` instead, which also prevents an unfinished call
/// from committing. With a direct implementation, the caller must roll back after a panic or a cancellation.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a supported transaction type",
    label = "expected a Postgres transaction",
    note = "enable your driver's feature of `idem-rs` (`postgres` for sqlx 0.9, `tokio-postgres` or `deadpool-postgres`), or implement `idem::postgres::Adapter`"
)]
pub trait Transaction<Via>: Send {
    /// Decides a claim without writing a record or waiting for another transaction. An acquired claim holds until the
    /// transaction ends.
    ///
    /// Under [`OnConflict::Wait`](crate::OnConflict::Wait), idem repeats this while it returns
    /// [`ClaimReply::InFlight`]. Return an error if the transaction's snapshot hides a committed record. If that goes
    /// undetected, the body runs again, and only [`complete`](Self::complete) can keep its side effect from committing.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the transaction is no longer usable.
    fn claim(&mut self, request: &Claim) -> impl Future<Output = Result<ClaimReply, StoreError>> + Send;

    /// Writes the [finished](Complete::finished) record. If another transaction has committed one since the claim, this
    /// returns [`CompleteReply::Lost`] and the side effect must not be able to commit.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`] if the record cannot be written for another reason.
    fn complete(&mut self, request: &Complete) -> impl Future<Output = Result<CompleteReply, StoreError>> + Send;

    /// Undoes the writes of a call whose body has run, but whose result was not stored. This follows an error of the
    /// body, and a [`complete`](Self::complete) that did not succeed.
    ///
    /// It must roll back the body's writes, or make the transaction's commit fail. Otherwise they would commit without
    /// a record, and a retry would repeat them. Making the commit fail is simpler, because calls can be nested, and
    /// because a call without a key runs without a [`claim`](Self::claim). `depth` is the number of calls with `tx`
    /// whose bodies enclose this call.
    ///
    /// # Errors
    ///
    /// Returns a [`StoreError`], which idem logs, if the rollback has failed. The commit must then fail too.
    fn undo_call(&mut self, depth: u32) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Identifies the [`Pool`](super::Pool) of a transaction that ends with its call. Not public API.
    #[doc(hidden)]
    fn pool_id(&self) -> Option<usize> {
        None
    }

    /// Reports that the call has no claim, and will return or wait. No statement is running. Not public API.
    #[doc(hidden)]
    fn leave_call(&mut self, _is_replay: bool) {}

    /// Returns the end of the sweep that the call's commit has started, if any. Not public API.
    #[doc(hidden)]
    fn sweep_end(&mut self) -> Option<SweepEnd> {
        None
    }

    /// Looks up the record of a claim, if possible without locking it. Not public API.
    #[doc(hidden)]
    fn find_call(&mut self, request: &Claim) -> impl Future<Output = Result<Finding, StoreError>> + Send {
        async { self.claim(request).await.map(|reply| Finding::of_claim_reply(&reply)) }
    }

    /// Locks a key and replies as `claim` does, but leaves its record unchanged. A migration uses this when the result
    /// may be stored under another name, so the claim may never be completed. Not public API.
    #[doc(hidden)]
    fn lock_call(&mut self, request: &Claim) -> impl Future<Output = Result<ClaimReply, StoreError>> + Send {
        self.claim(request)
    }

    /// Claims the key for a body that runs inside `depth` other transactional bodies. Once the claim is acquired, the
    /// implementation may prevent the transaction from committing until `finish_call` or `roll_back_call` succeeds.
    /// Not public API.
    #[doc(hidden)]
    fn enter_call(
        &mut self,
        request: &Claim,
        _depth: u32,
    ) -> impl Future<Output = Result<ClaimReply, StoreError>> + Send {
        self.claim(request)
    }

    /// Checks, after `enter_call`, whether the transaction's snapshot may hide a record that a duplicate has committed.
    /// If so, returns the database error that shows it. Not public API.
    #[doc(hidden)]
    fn probe_call(&mut self, _request: &Claim) -> impl Future<Output = Result<Option<Cause>, StoreError>> + Send {
        async { Ok(None) }
    }

    /// Completes a claim from `enter_call`. Not public API.
    #[doc(hidden)]
    fn finish_call(
        &mut self,
        request: &Complete,
        _depth: u32,
    ) -> impl Future<Output = Result<CompleteReply, StoreError>> + Send {
        self.complete(request)
    }

    /// Starts a call without a key. Returns whether it must end with `finish_keyless_call` or `roll_back_call`. Not
    /// public API.
    #[doc(hidden)]
    fn enter_keyless_call(&mut self, _depth: u32) -> impl Future<Output = Result<bool, StoreError>> + Send {
        async { Ok(true) }
    }

    /// Allows the writes since `enter_keyless_call` to commit. Not public API.
    #[doc(hidden)]
    fn finish_keyless_call(&mut self, _depth: u32) -> impl Future<Output = Result<(), StoreError>> + Send {
        async { Ok(()) }
    }

    /// Rolls back the writes since the call was entered. Not public API.
    #[doc(hidden)]
    fn roll_back_call(&mut self, depth: u32) -> impl Future<Output = Result<(), StoreError>> + Send {
        self.undo_call(depth)
    }
}

/// The cause of [`StoreError::Unavailable`] if a transaction cannot commit because of what its body has done. The call
/// reports this instead of the store's error. Not public API.
#[doc(hidden)]
#[derive(Debug, thiserror::Error)]
pub enum BodyFault {
    /// The commit has violated a constraint.
    #[error("the body's writes violate a deferred constraint, so the transaction was rolled back")]
    Constraint(#[source] Cause),
    /// The transaction was aborted when the body returned. The ignored error may have been temporary, as a deadlock is.
    #[error(
        "the body ignored a failed statement, so the transaction cannot commit; return that error, run the statement \
         in a savepoint, or avoid the error with `ON CONFLICT`"
    )]
    IgnoredError(#[source] Cause),
}

impl From<BodyFault> for StoreError {
    fn from(fault: BodyFault) -> Self {
        Self::Unavailable(fault.into())
    }
}

impl StoreError {
    /// Returns the body's fault that has caused this error, or else the error itself.
    pub(crate) fn into_body_fault(self) -> Result<BodyFault, Self> {
        let Self::Unavailable(cause) = self else { return Err(self) };
        cause.downcast().map(|fault| *fault).map_err(Self::Unavailable)
    }
}

tokio::task_local! {
    static DEPTH: u32;
}

/// Returns how many transactional bodies enclose the running code. A call that finds an unfinished call in its
/// transaction needs this to tell whether it is nested inside that call, or whether that call was cancelled.
pub(crate) fn depth() -> u32 {
    DEPTH.try_with(|depth| *depth).unwrap_or(0)
}

/// Polls a transactional body with `depth` increased by one.
pub(crate) fn nested<T>(poll: impl FnOnce() -> T) -> T {
    DEPTH.sync_scope(depth() + 1, poll)
}
