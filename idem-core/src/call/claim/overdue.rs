//! Claims again from a task, for a caller that polls its call too rarely to use a lease.
//!
//! Renewals start only once the call has read its grant. A slow loop over a buffered stream can leave the grant unread
//! for most of the lease, and would do the same to the next one.

use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use super::{Claiming, GuardedClaim};
use crate::call::replay::EarlyReturn;
use crate::call::run::Run;
use crate::error::{Error, ErrorWatch, Failure};
use crate::lease::Lease;
use crate::timing;

impl Claiming {
    /// Returns whether the caller, and not the store, has made a grant late. A reply this slow would have timed out.
    pub(super) fn is_overdue(&self, lease: &Lease) -> bool {
        let limit = self.engine.store().timeout_for(self.policy.get_max_result());
        !self.is_in_task && lease.began().at.elapsed() > timing::unread_grant(limit)
    }

    /// Withdraws the `overdue` claim and makes another, which is renewed until the caller polls again. Dropping the
    /// future withdraws that one too.
    pub(super) fn claim_in_task(
        mut self: Box<Self>,
        mut overdue: Box<GuardedClaim>,
    ) -> BoxFuture<'static, Result<Box<Run>, EarlyReturn>> {
        let identity = self.claim.identity.clone();
        self.is_in_task = true;
        let mut task = JoinSet::new();
        task.spawn(ErrorWatch::current().scope(async move {
            if let Err(error) = overdue.pending.withdraw(None).await {
                let decision = self.apply_outage_policy(Err(Failure::Store(error)));
                return self.into_run(0, decision);
            }
            self.claim().await
        }));
        Box::pin(async move {
            let Some(Ok(claimed)) = task.join_next().await else {
                return Err(EarlyReturn::Refused(Error::about(&identity, Failure::TooLate)));
            };
            let run = claimed?;
            // The renewals may have failed in the meantime.
            if run.claim.is_protected() && !run.claim.lease.has_time_to_start() {
                return Err(EarlyReturn::Refused(run.span.refuse(Failure::TooLate)));
            }
            Ok(run)
        })
    }
}
