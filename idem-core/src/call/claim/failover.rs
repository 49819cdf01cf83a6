//! Lets a nested or detached call wait out a possible failover, instead of failing.
//!
//! The call withdraws its claim, pauses, and claims again, so a process that exits meanwhile leaves no key blocked. These
//! rules are frozen, together with the Redis store's wait for replicas.

use std::mem;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Claiming, Decision};
use crate::clock::Instant;
use crate::engine::Engine;
use crate::error::Failure;
use crate::protocol::Claim;
use crate::timing::{DESERTED_WAIT, REPLICA_WAIT};

/// The longest pause between two claims. The replica may return, or the address may move, at any time.
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// The longest that a call waits in all, which outlasts the doubt about two replicas that leave one after the other.
const LONGEST_WAIT: Duration = REPLICA_WAIT.saturating_add(DESERTED_WAIT);

/// One call's wait for a failover.
#[derive(Default)]
pub(super) struct FailoverWait {
    /// When the call first paused.
    since: Option<Instant>,
    /// The claims that the call has withdrawn, and their engines.
    withdrawn: Mutex<Vec<(Engine, Claim)>>,
}

impl FailoverWait {
    pub(super) fn begin(&mut self) {
        self.since.get_or_insert_with(Instant::now);
    }

    pub(super) fn note_withdrawal(&self, engine: &Engine, claim: &Claim) {
        self.withdrawn().push((engine.clone(), claim.clone()));
    }

    /// Returns whether the obstacle that `decision` reports may be an earlier claim of this call. A replica can be promoted
    /// between receiving a claim and its withdrawal.
    pub(super) fn may_have_met_itself(&self, decision: &Result<Decision, Failure>) -> bool {
        matches!(decision, Err(Failure::InFlight { .. } | Failure::Settling { .. } | Failure::UnknownOutcome { .. }))
            && !self.withdrawn().is_empty()
    }

    fn withdrawn(&self) -> MutexGuard<'_, Vec<(Engine, Claim)>> {
        self.withdrawn.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Claiming {
    /// Returns how long the call pauses before it claims again, or `None` if it fails now. Its confirmation `began` at
    /// that time.
    ///
    /// An ordinary call fails, because a pause would use up its caller's deadline, and its body would then be cancelled.
    /// No deadline cancels a detached call, and the error of a nested one could block its caller's key.
    pub(super) fn pause_for_failover(&self, retry_after: Duration, began: Instant) -> Option<Duration> {
        let may_wait = self.nesting.is_detached || self.nesting.is_under_claim;
        let has_store_waited = began.elapsed() >= REPLICA_WAIT;
        let waited = self.failover.since.map_or_default(|since| since.elapsed());
        let left = LONGEST_WAIT.saturating_sub(waited);
        (may_wait && !has_store_waited && !left.is_zero()).then(|| retry_after.min(left).min(LONGEST_PAUSE))
    }

    /// Returns whether a shutdown lets the call claim after a pause. A detached call that waits out a failover may have no
    /// caller left to retry it.
    pub(super) fn may_claim_again(&self) -> bool {
        let is_owed = self.nesting.is_detached && self.failover.since.is_some();
        self.engine.admits(self.nesting.is_nested) || (is_owed && self.engine.is_early_in_shutdown())
    }

    /// Repeats the withdrawals of the call's earlier claims. Each names its own token, so it cannot affect any other claim.
    pub(super) async fn withdraw_again(&self) {
        let withdrawn = mem::take(&mut *self.failover.withdrawn());
        for (engine, claim) in withdrawn {
            let _ = self.guard(&engine, claim).pending.withdraw(None).await;
        }
    }
}
