//! Confirms a claim or a replayed result at the policy's durability level.
//!
//! This runs after the outage policy has been applied, so no failure here can lead to an unprotected run.

use std::pin::pin;

use super::{Claiming, Unanswered, Won};
use crate::error::Failure;
use crate::lease::Lease;
use crate::policy::OnUnrecorded;
use crate::protocol::{Claim, Grant, Release, Written};
use crate::record::Ending;

impl Claiming {
    pub(super) async fn confirm(&self, won: &mut Won) -> Result<(), Failure> {
        match won {
            Won::Claim(claim, grant, lease) => self.span.inside(pin!(self.confirm_claim(claim, *grant, lease))).await,
            Won::Replay { replay, is_confirmed } => {
                let write = (&self.claim.identity, replay.fence, Written::Result);
                let confirm =
                    self.engine.confirm("replay", write, self.policy.result_durability, self.span.instruments());
                *is_confirmed = self.span.inside(pin!(confirm)).await.is_ok();
                if !*is_confirmed
                    && replay.ending == Ending::Completed
                    && self.policy.on_unrecorded == OnUnrecorded::Fail
                {
                    return Err(Failure::Unrecorded(replay.kept.clone()));
                }
                Ok(())
            }
            Won::Unprotected => Ok(()),
        }
    }

    async fn confirm_claim(&self, claim: &Claim, grant: Grant, lease: &Lease) -> Result<(), Failure> {
        let instruments = self.span.instruments();
        let write = (&claim.identity, grant.fence, Written::Claim(claim.token));
        // Releases the claim if the call is dropped while it waits.
        let mut guard = Unanswered { call: self, claim, may_have_won: true };
        let confirmed = self.engine.confirm("claim", write, self.policy.claim_durability, instruments).await;
        guard.may_have_won = false;
        let failure = match confirmed {
            Ok(()) if lease.is_worth_starting() => return Ok(()),
            Ok(()) => {
                instruments.not_durable("claim");
                Failure::NotDurable("confirming the claim took most of its lease".into())
            }
            Err(failure) => failure,
        };
        // A failed release is retried in the background.
        let _ = self.give_up(claim, Release::unused(claim)).await;
        Err(failure)
    }
}
