//! Sends the claim for one record, and repeats it if its reply calls for another try.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Claiming, Decision, GuardedClaim, Target};
use crate::clock;
use crate::engine::admission::Priority;
use crate::engine::pending::held::Outcome;
use crate::error::Failure;
use crate::fingerprint::Fingerprint;
use crate::lease::Lease;
use crate::protocol::locate::Finding;
use crate::protocol::{Claim, ClaimReply, InspectReply, OnCrash, Sighting};

impl Claiming {
    /// Claims `target`. If the reply arrives so late that too little of the lease remains to start the body, tries once
    /// more.
    pub(super) async fn claim_at(&self, target: Target<'_>) -> Result<Decision, Failure> {
        if let Some(outcome) = target.engine.held_outcome(target.identity) {
            Box::pin(self.send_first(target, outcome)).await?;
        }
        for _ in 0..2 {
            let mut decision = self.send(self.request(target, |_| ())).await;
            match decision {
                Err(Failure::Mismatch) if self.locations.is_some() || self.former.is_some() => {
                    decision = Box::pin(self.send_former(target)).await;
                }
                Err(Failure::Exhausted) if self.policy.get_on_crash() == OnCrash::Recover => {
                    decision = Box::pin(self.send_for_lookup(target)).await;
                }
                _ => {}
            }
            match decision {
                Ok(Decision::Acquired(guarded, grant, _)) if self.is_expired_step(grant) => {
                    Box::pin(self.block_step(guarded, grant)).await?;
                }
                Ok(Decision::Acquired(mut late, _, lease)) if !lease.has_time_to_start() => {
                    if self.is_overdue(&lease) {
                        return Ok(Decision::Overdue(late));
                    }
                    // Withdraw the late claim, because the next try would otherwise find it in flight.
                    Box::pin(late.pending.withdraw(None)).await.map_err(Failure::Store)?;
                }
                Err(Failure::TooLate) => {}
                decision => return decision,
            }
        }
        Err(Failure::TooLate)
    }

    /// Sends the `outcome` that the engine holds for `target`, if the claim could otherwise run the body again.
    async fn send_first(&self, target: Target<'_>, outcome: Arc<Outcome>) -> Result<(), Failure> {
        let record = self.inspect(target.engine, target.identity, self.nesting.priority()).await?;
        self.note_finding(Finding::of(&record));
        if !outcome.must_precede_claim(&record) {
            return Ok(());
        }
        let sent = outcome.send(self.policy.fails_open(), self.span.instruments()).await;
        sent.map_err(|error| self.failure("claim", error))
    }

    /// Returns the claim for one try, with new tokens.
    fn request(&self, target: Target<'_>, adjust: impl FnOnce(&mut Claim)) -> Box<GuardedClaim> {
        let (token, fence) = clock::new_tokens();
        let proposed = target.follows.unwrap_or(fence);
        let mut claim =
            Claim { identity: target.identity.clone(), token, proposed, sighting: Sighting::default(), ..self.claim };
        adjust(&mut claim);
        self.guard(target.engine, claim)
    }

    async fn send(&self, mut guarded: Box<GuardedClaim>) -> Result<Decision, Failure> {
        let GuardedClaim { claim, pending } = &mut *guarded;
        // A call with several locations has already passed admission control for its lookups, so its claim goes ahead
        // of new calls.
        let priority = if self.several_locations().is_some() { Priority::Begun } else { self.nesting.priority() };
        if self.had_finished.load(Ordering::Relaxed) {
            // If the reply is lost or the call is cancelled, the withdrawal must not free the key of an expired step.
            pending.block_on_withdrawal(Some(claim.proposed));
        }
        let reply = pending.claim(claim, priority, &self.policy).await;
        let (sent, reply) = reply.map_err(|error| self.failure("claim", error))?;
        if reply != ClaimReply::Stale {
            self.note_finding(Finding::of_claim_reply(&reply));
        }
        if let ClaimReply::InFlight { left } = reply {
            self.note_conflict(left);
        }
        match reply {
            ClaimReply::Acquired(grant) => {
                if !grant.is_first() {
                    guarded.pending.block_on_withdrawal(None);
                }
                if self.nesting.callers().any(|caller| caller.has_due_steps()) {
                    Box::pin(self.store_replayed_steps()).await;
                }
                Ok(Decision::Acquired(guarded, grant, Lease::since(sent, self.claim.lease)))
            }
            reply => Decision::without_claim(reply, self.claim.lease),
        }
    }

    /// Returns the other fingerprints that the call accepts, which are those in earlier formats.
    pub(super) fn former_fingerprints(&self) -> Vec<Fingerprint> {
        let mut fingerprints = self.former.as_ref().map_or_else(Vec::new, |former| former.fingerprints());
        fingerprints.extend(self.locations.as_ref().and_then(|locations| locations.first_fingerprint));
        fingerprints.retain(|former| *former != self.claim.fingerprint);
        fingerprints
    }

    /// Repeats a mismatched claim with its fingerprints in earlier formats.
    async fn send_former(&self, target: Target<'_>) -> Result<Decision, Failure> {
        for former in self.former_fingerprints() {
            match self.send(self.request(target, |claim| claim.fingerprint = former)).await {
                Err(Failure::Mismatch) => {}
                // The key has become free since the mismatch, so this claim has bound it to an outdated fingerprint.
                // Withdraw the claim. `TooLate` makes `claim_at` start again with the current fingerprint, if it has a
                // try left.
                Ok(Decision::Acquired(mut guarded, grant, _)) if grant.origin.binds_key(grant.attempt) => {
                    guarded.pending.withdraw(None).await.map_err(Failure::Store)?;
                    return Err(Failure::TooLate);
                }
                decision => return decision,
            }
        }
        Err(Failure::Mismatch)
    }

    /// Handles a claim that failed with `Exhausted`. If the record's outcome is unknown, claims again without
    /// `max_attempts`, so that `recover` can still look the outcome up.
    async fn send_for_lookup(&self, target: Target<'_>) -> Result<Decision, Failure> {
        match self.inspect(target.engine, target.identity, Priority::Begun).await? {
            InspectReply::Known(record) if record.is_unresolved() => {
                self.send(self.request(target, |claim| claim.max_attempts = None)).await
            }
            _ => Err(Failure::Exhausted),
        }
    }
}
