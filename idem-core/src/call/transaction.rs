//! A call in a transaction: its side effect and its record commit together, or neither does.

use std::any::TypeId;
use std::pin::pin;
use std::sync::Once;
use std::time::Duration;

use super::Call;
use super::attempt::Attempt;
use super::record::Recorded;
use super::run::Run;
use super::shape::Storage;
use crate::engine::Engine;
use crate::error::Failure;
use crate::protocol::CompleteReply;
use crate::returns::{Reply, Returns, Verdict, returns};
use crate::store::memory::MemoryStore;
use crate::store::transaction::depth;
use crate::store::{Pool, Transaction};

impl Call {
    /// Begins a transaction on `pool`, runs `body` in it, and commits the body's writes together with its result. If a
    /// result is already stored, this returns that instead.
    ///
    /// There is no lease and no unknown outcome. Make every side effect through the connection that `body` receives,
    /// and pass that to [`run_in`](Self::run_in) for a nested call. The engine's store is not used, except by a
    /// fallback lookup.
    ///
    /// # Errors
    ///
    /// Returns the body's error after a rollback, or an [`Error`](crate::Error) converted to the body's error type:
    ///
    /// - [`Store`](crate::ErrorKind::Store) if the pool has no connection in time, or the transaction cannot commit. If
    ///   the reply to `COMMIT` is lost, it is [`Ambiguous`](crate::store::StoreErrorKind::Ambiguous), and a retry
    ///   replays the result if the commit has succeeded.
    /// - [`Constraint`](crate::ErrorKind::Constraint) if the commit violates a deferred constraint.
    /// - [`Config`](crate::ErrorKind::Config) if an enclosing call has a transaction on the same pool.
    ///
    /// # Cancellation
    ///
    /// After a cancellation or a panic, a task rolls the transaction back, unless its commit has begun. Either way, a
    /// retry is safe. The rollback waits for a running statement, and closes the connection after 30 seconds.
    pub async fn run_on<Via, P, R>(self, pool: &P, body: impl AsyncFnOnce(&mut P::Connection, Attempt) -> R) -> R
    where
        P: Pool<Via>,
        R: Reply,
    {
        self.run_on_as(&returns(), pool, body).await
    }

    /// Runs `body` in the open transaction `tx` and stores its result there, unless a result is already stored.
    ///
    /// The side effect and the result commit together when you commit `tx`, so there is no lease and no unknown
    /// outcome. Make every side effect through `tx`. The engine's store is not used, except by a fallback lookup.
    ///
    /// # Errors
    ///
    /// Returns the body's error, or an [`Error`](crate::Error) converted to the body's error type. Nothing is stored.
    /// On Postgres, a failed body is rolled back to a savepoint, so you can still commit your other work.
    ///
    /// # Cancellation
    ///
    /// Roll back after cancelling. On Postgres, committing an unfinished call fails and rolls back the whole
    /// transaction.
    pub async fn run_in<Via, X, R>(self, tx: &mut X, body: impl AsyncFnOnce(&mut X, Attempt) -> R) -> R
    where
        X: Transaction<Via> + ?Sized,
        R: Reply,
    {
        self.run_in_as(&returns(), tx, body).await
    }

    pub(super) async fn run_on_as<Via, P: Pool<Via>, R, E>(
        self,
        returns: &Returns<R, E>,
        pool: &P,
        body: impl AsyncFnOnce(&mut P::Connection, Attempt) -> R,
    ) -> R {
        let mut tx = pool.own_transaction();
        self.run_in_as(returns, &mut tx, async move |tx, attempt| body(tx.as_mut(), attempt).await).await
    }

    pub(super) async fn run_in_as<Via, X, R, E>(
        self,
        returns: &Returns<R, E>,
        tx: &mut X,
        body: impl AsyncFnOnce(&mut X, Attempt) -> R,
    ) -> R
    where
        X: Transaction<Via> + ?Sized,
    {
        let mut run = match self.begin_in(returns, tx).await {
            Ok(run) => run,
            Err(reply) => return reply,
        };
        let reply = {
            let lent = &mut *tx;
            let body = pin!(run.start(move |attempt| body(lent, attempt)));
            run.run_unleased(body).await
        };
        run.record_in(returns, tx, reply).await
    }

    /// Validates the call, then claims its key in `tx`. `Err` holds the value to return without running the body.
    pub(crate) async fn begin_in<Via, X, R, E>(self, returns: &Returns<R, E>, tx: &mut X) -> Result<Box<Run>, R>
    where
        X: Transaction<Via> + ?Sized,
    {
        if let Some(engine) = &self.operation.engine {
            warn_if_in_memory(engine);
        }
        let storage = if tx.pool_id().is_some() { Storage::OwnTx } else { Storage::CallersTx };
        let claiming = self.validate(false, storage).map_err(|error| returns.refuse(error))?;
        claiming.claim_in(tx).await.map_err(|early| early.into_reply(returns))
    }
}

impl Run {
    /// Records in `tx` the result of the body that ran there, so that both commit together. After any error, the body's
    /// writes are rolled back instead.
    pub(crate) async fn record_in<Via, X, R, E>(self: Box<Self>, returns: &Returns<R, E>, tx: &mut X, reply: R) -> R
    where
        X: Transaction<Via> + ?Sized,
    {
        self.measure();
        self.claim.engine.store().backend().on_transaction_body();
        if !self.claim.is_protected() && !self.is_guarded {
            return (returns.answered)(reply, self.unprotected());
        }
        let verdict = self.judge(returns, &reply);
        // The caller has something to roll back only if the transaction is its own.
        let unrecorded = if tx.pool_id().is_some() { Failure::NotCommitted } else { Failure::CannotRecord };
        if !self.claim.is_protected() {
            if matches!(verdict, Verdict::GivenUp(_)) {
                self.undo_in(tx).await;
            } else {
                let finished = self.span.inside(pin!(tx.finish_keyless_call(depth()))).await;
                if let Err(error) = finished {
                    self.undo_in(tx).await;
                    return returns.refuse(self.span.refuse(unrecorded(error)));
                }
            }
            return (returns.answered)(reply, self.unprotected());
        }
        let Verdict::Finished(ending, encoded) = verdict else {
            self.undo_in(tx).await;
            self.span.end("failed");
            return reply;
        };
        let request = self.claim.complete(ending, self.kept(encoded));
        let finished = self.span.inside(pin!(tx.finish_call(&request, depth()))).await;
        let failure = match finished {
            Ok(CompleteReply::Completed) => {
                self.span.end("executed");
                if let Some(end) = tx.sweep_end() {
                    self.claim.engine.track_sweep(end);
                }
                let stored = if request.kept.codec.is_some() { Recorded::Durably } else { Recorded::No };
                return (returns.answered)(reply, self.answered(false, stored));
            }
            // Another call has committed since this one claimed. A retry replays that call's result.
            Ok(_) => Failure::InFlight { retry_after: Duration::ZERO },
            Err(error) => unrecorded(error),
        };
        self.undo_in(tx).await;
        returns.refuse(self.span.refuse(failure))
    }

    async fn undo_in<Via, X: Transaction<Via> + ?Sized>(&self, tx: &mut X) {
        if let Err(error) = self.span.inside(pin!(tx.roll_back_call(depth()))).await {
            tracing::warn!(
                parent: self.span.tracing_span(),
                operation = self.claim.request.identity.name(),
                error = &error as &dyn std::error::Error,
                "failed to roll back the body; its transaction cannot commit"
            );
        }
    }
}

fn warn_if_in_memory(engine: &Engine) {
    static WARNED: Once = Once::new();
    if engine.store().backend().type_of() == TypeId::of::<MemoryStore>() {
        WARNED.call_once(|| {
            tracing::warn!(
                "the engine is in memory, so functions without `tx` are deduplicated only within this process; \
                 in production, use a shared store or `Engine::transactions_only`"
            );
        });
    }
}
