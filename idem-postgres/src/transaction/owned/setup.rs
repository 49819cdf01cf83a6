//! Keeps the server from collecting the sessions of connections that idem has closed.
//!
//! A transaction enables `client_connection_check_interval`, with which the server ends a statement whose client has
//! gone. It also takes its [tag](crate::abandoned), for the statements that this check cannot end. An ordinary call
//! does both in its claim, to save a round trip.

use std::sync::atomic::Ordering::Relaxed;

use idem_core::protocol::Claim;
use idem_core::store::StoreError;

use super::open::Open;
use super::session::Session;
use crate::Adapter;
use crate::abandoned::{Budget, RUNNING, RUNNING_DESPITE_CHECK, Stalled};
use crate::error::{NO_PRIVILEGE, PostgresError, sqlstate};
use crate::transaction::{Claimed, ask, execute};

/// A `WHERE` clause that always holds, and enables the check for the transaction unless it is enabled already.
macro_rules! enable_check {
    () => {
        " WHERE CASE current_setting('client_connection_check_interval', true)
            WHEN '0' THEN set_config('client_connection_check_interval', '2s', true) END IS DISTINCT FROM ''"
    };
}

/// A new transaction has no other call, so this replaces the check for an open guard. It returns instead whether all
/// statements share one snapshot, and whether the transaction is read-only. It takes the tag `$2` before it can block.
macro_rules! first_claim {
    () => {
        claim!(
            "CASE WHEN pg_try_advisory_xact_lock_shared(encode($2, 'escape')::bigint) IS NOT NULL THEN $1 END";
            "current_setting('transaction_isolation') IN ('repeatable read', 'serializable')",
            "current_setting('transaction_read_only')::bool"
        )
    };
}

/// How a server can reject the check: as an invalid value, which Windows does, or as a setting or function that is
/// forbidden, unknown, fixed or unsupported.
const REJECTIONS: [&str; 5] = ["22023", NO_PRIVILEGE, "42704", "55P02", "0A000"];

impl<S: Session> Open<S> {
    /// Fails while an abandoned claim or commit is still running on the server. This transaction would get stuck too.
    pub(super) async fn check_budget(&mut self) -> Result<(), StoreError> {
        loop {
            let tags = match self.pool.abandoned.budget() {
                Budget::Available => return Ok(()),
                Budget::Exhausted => {
                    // After its standby is promoted, the old primary still replies but never commits again.
                    self.note_unwritable();
                    return Err(StoreError::Unavailable(Stalled.into()));
                }
                Budget::Uncertain { tags, .. } => tags,
            };
            // Postgres shows what a session waits for only to its login role, which this one may have left. An idle
            // session whose connection was lost would then count as stalled until the server notices.
            execute(self, "SET LOCAL ROLE NONE").await?;
            let query = if self.pool.rejects_check.load(Relaxed) { RUNNING } else { RUNNING_DESPITE_CHECK };
            let running = match self.query(query, &[tags.join(",").as_bytes()]).await {
                Err(error) if error.sqlstate() == Some(NO_PRIVILEGE) => None,
                reply => Some(reply.map_err(PostgresError::uncommitted)?),
            };
            // This comes first, because a stall is remembered for less time than a slow round trip takes.
            self.restart().await?;
            match running {
                Some(running) => self.pool.abandoned.update(&tags, &running),
                None => self.pool.abandoned.forget_unreadable(&tags),
            }
        }
    }

    /// Runs the claim, and sets the transaction up unless an earlier statement has.
    pub(super) async fn claim(&mut self, request: &Claim) -> Result<Claimed<2>, StoreError> {
        let tag = self.tag.clone();
        let params = [request.identity.text().as_bytes(), tag.as_bytes()];
        let enables_check = self.may_outlive_connection && !self.pool.rejects_check.load(Relaxed);
        let statement = if enables_check { concat!(first_claim!(), enable_check!()) } else { first_claim!() };
        let mut claimed = ask(self, request, statement, &params).await;
        if enables_check && claimed.as_ref().is_err_and(may_be_rejection) {
            self.restart().await?;
            self.set_up("").await?;
            claimed = ask(self, request, first_claim!(), &params).await;
        }
        claimed.inspect(|_| self.may_outlive_connection = false)
    }

    /// Sets the transaction up without a claim, in the same round trip as `statements`, which must end with a
    /// semicolon. Returns whether the transaction is read-only.
    pub(super) async fn set_up(&mut self, statements: &str) -> Result<bool, StoreError> {
        let plain = format!(
            "{statements} SELECT current_setting('transaction_read_only')::bool \
             FROM pg_try_advisory_xact_lock_shared({})",
            self.tag
        );
        let check = if self.pool.rejects_check.load(Relaxed) { "" } else { enable_check!() };
        let mut reply = self.query_flag(&format!("{plain}{check}")).await.map_err(PostgresError::uncommitted);
        if !check.is_empty() && reply.as_ref().is_err_and(may_be_rejection) {
            self.restart().await?;
            reply = self.query_flag(&plain).await.map_err(PostgresError::uncommitted);
            self.pool.rejects_check.fetch_or(reply.is_ok(), Relaxed);
        }
        reply.inspect(|_| self.may_outlive_connection = false)
    }

    /// Replaces the transaction with a new one, which leaves the driver's count as it is.
    async fn restart(&mut self) -> Result<(), StoreError> {
        execute(self, "ROLLBACK AND CHAIN").await
    }
}

fn may_be_rejection(error: &StoreError) -> bool {
    sqlstate(error).is_some_and(|code| REJECTIONS.contains(&code))
}
