//! Claims in the caller's transaction.

use std::mem::take;
use std::pin::pin;
use std::time::Duration;

use super::locate::Lookup;
use super::waiting::Waiting;
use super::{Claiming, Decision};
use crate::call::locations::{Location, Locations};
use crate::call::replay::EarlyReturn;
use crate::call::run::Run;
use crate::clock::{self, Instant, Moment};
use crate::error::Failure;
use crate::lease::Lease;
use crate::policy::{ConfigError, OnConflict, OnOutage, Policy, millis};
use crate::protocol::locate::Finding;
use crate::protocol::{Claim, ClaimReply};
use crate::record::{Origin, Token};
use crate::store::transaction::depth;
use crate::store::{StoreError, Transaction};

const NESTED_ON_POOL: &str = "an enclosing call has a transaction on the same pool, so this call would commit by \
    itself, or wait for that call's locks; to join that transaction, take it as an `&mut` argument, as in \
    `tx: &mut PgConnection`";

impl Claiming {
    /// Claims the key in `tx`. The claim is held until the transaction ends, so there is no lease to renew.
    #[expect(clippy::result_large_err, reason = "a replay is no rare error, and boxing it would allocate")]
    pub(crate) async fn claim_in<Via, X: Transaction<Via> + ?Sized>(
        mut self: Box<Self>,
        tx: &mut X,
    ) -> Result<Box<Run>, EarlyReturn> {
        let pool = tx.pool_id();
        let is_nested_on_pool = pool.is_some_and(|pool| self.nesting.pools.contains(&pool));
        self.nesting.pools.extend(pool);
        let mut is_guarded = false;
        let (index, decision) = if self.policy.needs_store() {
            (0, Err(Failure::Policy(ConfigError::Transaction)))
        } else if self.policy.confirms_writes() {
            (0, Err(Failure::Policy(ConfigError::UnsupportedDurability)))
        } else if is_nested_on_pool {
            (0, Err(Failure::Setup(StoreError::Config(NESTED_ON_POOL.into()))))
        } else if !self.span.has_identity() {
            let entered = self.span.inside(pin!(tx.enter_keyless_call(depth()))).await;
            is_guarded = matches!(entered, Ok(true));
            if entered.is_err() {
                tx.leave_call(false);
            }
            (0, entered.map(|_| Decision::Unprotected).map_err(Failure::CannotCommit))
        } else {
            self.span.inside(pin!(self.decide_in(tx))).await
        };
        let decision = decision.map_err(|failure| match failure {
            Failure::CannotCommit(error) if pool.is_some() => Failure::NotBegun(error),
            failure => failure,
        });
        let mut run = self.into_run(index, decision)?;
        run.is_guarded = is_guarded;
        Ok(run)
    }

    /// Claims the key, and polls if the policy is to wait. No statement or guard is open between polls, so the call can
    /// safely be cancelled there.
    async fn decide_in<Via, X: Transaction<Via> + ?Sized>(&self, tx: &mut X) -> (usize, Result<Decision, Failure>) {
        let mut waiting = Waiting::since(Instant::now());
        let mut may_renew_snapshot = tx.pool_id().is_some();
        let (index, decision) = loop {
            let pause = {
                let (index, decision) = match self.several_locations() {
                    Some(locations) => Box::pin(self.locate_and_enter(tx, locations)).await,
                    None => (0, self.enter(tx, self.claim.clone(), false).await),
                };
                if !matches!(decision, Ok(Decision::Acquired(..))) {
                    tx.leave_call(matches!(decision, Ok(Decision::Replay { .. })));
                }
                // The record has changed since the transaction's snapshot, perhaps only because a sweep has deleted it.
                // On a pool, the next claim begins a new transaction.
                let is_stale = matches!(decision, Err(Failure::InFlight { retry_after: Duration::ZERO }));
                if is_stale && take(&mut may_renew_snapshot) {
                    continue;
                }
                let Some(pause) = waiting.next_pause(&decision, self.policy.get_on_conflict()) else {
                    break (index, decision);
                };
                pause
            };
            tokio::time::sleep(pause).await;
            if !self.engine.admits(self.nesting.is_nested) {
                break (0, Err(Failure::ShutDown));
            }
        };
        waiting.report(self.span.instruments());
        match decision {
            // The transaction's snapshot hides later lease renewals. If this call has waited for an owner that runs
            // outside a transaction, that owner can look crashed while it is still running. Report a conflict, so that
            // the caller retries in a new transaction, which sees the owner's true state.
            Err(Failure::UnknownOutcome { .. }) if waiting.has_paused() => {
                (index, Err(Failure::InFlight { retry_after: Duration::ZERO }))
            }
            decision => (index, decision),
        }
    }

    async fn locate_and_enter<Via, X: Transaction<Via> + ?Sized>(
        &self,
        tx: &mut X,
        locations: &Locations,
    ) -> (usize, Result<Decision, Failure>) {
        let mut lookups = Vec::new();
        for location in &locations.all {
            let lookup = match location.engine {
                Some(_) => self.look_up(location, None).await.unwrap_or_else(Lookup::Failed),
                None => match tx.find_call(&self.request_at(location)).await {
                    Ok(finding) => Lookup::Found(finding, None),
                    Err(error) => return (0, Err(Failure::CannotCommit(error))),
                },
            };
            lookups.push(lookup);
        }
        match self.choose(&lookups, locations.home, OnOutage::Refuse) {
            Some(index) => (index, self.enter_at(tx, locations, &locations.all[index], &lookups[index]).await),
            None => (0, Err(self.blocking_failure(lookups))),
        }
    }

    /// Claims the key based on the record at `chosen`. If that record is in a store instead of the transaction, and
    /// allows a retry, the retry is still recorded in `tx`.
    async fn enter_at<Via, X: Transaction<Via> + ?Sized>(
        &self,
        tx: &mut X,
        locations: &Locations,
        chosen: &Location,
        lookup: &Lookup,
    ) -> Result<Decision, Failure> {
        let mut follows_crash = false;
        if chosen.engine.is_some() {
            // Claim in the store first. This checks the fingerprint, applies the crash policy, and replaces the
            // record's tokens, so that a slow previous owner can no longer write to it.
            let (mut guarded, grant) = match self.claim_at(self.target(chosen, lookup)).await? {
                Decision::Acquired(guarded, grant, _) => (guarded, grant),
                replay => return Ok(replay),
            };
            // The transaction may roll back, so withdraw the claim and leave the old record with its status and TTL.
            let ttl = lookup.record().and_then(|record| record.expires_in).map(|ttl| millis(ttl).max(1));
            guarded.pending.withdraw(ttl).await.map_err(Failure::Store)?;
            follows_crash = grant.origin.follows_takeover();
        }
        // After a rename, duplicates may claim under different names of this operation, and cannot see each other's
        // uncommitted claims. Each call therefore locks its key under the current name and every former name, in the
        // same order.
        //
        // If `chosen` has a record that prevents a run, such as a stored result, it goes first, so that the call
        // returns before it locks any other name. Concurrent replays would fail with `InFlight` if they competed for
        // those locks.
        let mut locks: Vec<_> = locations.all.iter().rev().filter(|location| location.engine.is_none()).collect();
        if locks.len() == 1 {
            locks.clear();
        } else if chosen.engine.is_none() && lookup.finding() >= Finding::Blocked {
            locks.insert(0, chosen);
        }
        for location in locks {
            match tx.lock_call(&self.request_at(location)).await.map_err(Failure::CannotCommit)? {
                ClaimReply::Acquired(grant) => follows_crash |= grant.origin.follows_takeover(),
                reply => return Decision::without_claim(reply, self.claim.lease),
            }
        }
        let recorded = if chosen.engine.is_none() { chosen } else { &locations.all[locations.home] };
        self.enter(tx, self.request_at(recorded), follows_crash).await
    }

    fn request_at(&self, location: &Location) -> Claim {
        Claim { identity: location.identity.clone(), token: Token::random(), ..self.claim.clone() }
    }

    async fn enter<Via, X: Transaction<Via> + ?Sized>(
        &self,
        tx: &mut X,
        mut claim: Claim,
        follows_crash: bool,
    ) -> Result<Decision, Failure> {
        // The fencing token doubles as the attempt's start time, so take a new one in case the call has been waiting.
        (claim.token, claim.proposed) = clock::new_tokens();
        let mut grant = match tx.enter_call(&claim, depth()).await.map_err(Failure::CannotCommit)? {
            ClaimReply::Acquired(grant) => grant,
            reply => return Decision::without_claim(reply, claim.lease),
        };
        if self.policy.get_on_conflict() != OnConflict::Refuse {
            check_snapshot(tx, &claim).await?;
        }
        if follows_crash && !grant.origin.follows_takeover() {
            grant.origin = Origin::Takeover;
        }
        // The claim ends with the transaction, so its `Pending` guard never sends a write, and its lease is only a
        // placeholder.
        let lease = Lease::since(Moment::now(), millis(Policy::MAX_DURATION));
        Ok(Decision::Acquired(self.guard(&self.engine, claim), grant, lease))
    }
}

/// Undoes the claim and fails if a duplicate has committed a record that the transaction's snapshot hides.
async fn check_snapshot<Via, X: Transaction<Via> + ?Sized>(tx: &mut X, claim: &Claim) -> Result<(), Failure> {
    let failure = match tx.probe_call(claim).await {
        Ok(None) => return Ok(()),
        Ok(Some(cause)) => Failure::StaleSnapshot(cause),
        Err(error) => Failure::CannotCommit(error),
    };
    tx.roll_back_call(depth()).await.map_err(Failure::CannotCommit)?;
    Err(failure)
}
