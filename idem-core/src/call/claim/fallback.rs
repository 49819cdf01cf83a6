//! The fallback lookup: a call whose record exists in an old location claims that record instead of a new one.
//!
//! Records are not copied, so one store still decides each key atomically, by the ordinary rules.

use std::mem;
use std::ops::ControlFlow;
use std::pin::pin;

use super::{Claiming, Won};
use crate::call::locations::Location;
use crate::clock::Instant;
use crate::engine::Engine;
use crate::error::Failure;
use crate::identity::Identity;
use crate::metrics;
use crate::policy::millis;
use crate::protocol::{Claim, ClaimReply, GivenUp, InspectReply, Release, Status};
use crate::record::{Fence, Origin, Token};
use crate::store::Transaction;
use crate::store::transaction::depth;

/// The fencing token that a claim proposes in an old location. The store then increments the record's own token, which keeps the
/// record below the fallback's cutoff.
pub(super) const CONTINUE: Fence = Fence::new(1);

/// Returns whether a record was created from [`CONTINUE`], because the old record expired between the lookup and the claim.
/// Nothing runs under such a record. Real tokens are microseconds since 1970.
fn is_placeholder(fence: Fence) -> bool {
    fence.get() < 1 << 20
}

/// If several locations have a record, the one that most restricts running the body decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Absent,
    Released,
    Crashed,
    Blocked,
    Running,
    Finished,
}

/// What a lookup found in one location.
#[derive(Clone, Copy)]
struct Found {
    precedence: Precedence,
    /// The record's remaining TTL in milliseconds.
    ttl: Option<u64>,
}

impl Claiming {
    /// Claims in the location that holds the call's record, and leaves the call pointing there.
    pub(super) async fn win_with_fallback(&mut self) -> Result<Won, Failure> {
        if let Some((mut other, found)) = self.choose().await? {
            self.swap(&mut other);
            let won = self.span.inside(pin!(self.win())).await;
            match won {
                Ok(Won::Claim(claim, grant, _)) if is_placeholder(grant.fence) => {
                    self.give_up(&claim, Release { ttl: 1, ..Release::unused(&claim) }).await?;
                }
                // This release may have written the record before the cutoff, with the current fingerprint.
                Err(Failure::Mismatch) if other.is_current => {}
                Err(failure) if self.tolerates(&failure) && found.precedence < Precedence::Blocked => {
                    self.report_outage();
                }
                won => return won,
            }
            self.swap(&mut other);
        }
        self.span.inside(pin!(self.win())).await
    }

    /// Checks the old locations of a call in a transaction. Breaks with a replay, or continues with whether an earlier attempt may
    /// have had its side effect.
    pub(super) async fn fallback_in<Via, X: Transaction<Via> + ?Sized>(
        &mut self,
        tx: &mut X,
    ) -> Result<ControlFlow<Won, bool>, Failure> {
        let current = self.claim.clone();
        let decision = self.decide_by_old_records(tx).await;
        // A committed result outranks the old records. It is read last because that locks the key, which would block the claim
        // in an old store on the same table.
        if !matches!(decision, Ok(ControlFlow::Continue(_)) | Err(Failure::CannotCommit(_)))
            && let reply @ ClaimReply::Replay(_) = self.peek(tx, &current).await?
        {
            self.span.relocate(current.identity);
            return Won::without_claim(reply, current.lease).map(ControlFlow::Break);
        }
        decision
    }

    /// Decides `claim` in `tx`, and undoes its writes, because the caller may commit even if the call fails.
    async fn peek<Via, X: Transaction<Via> + ?Sized>(&self, tx: &mut X, claim: &Claim) -> Result<ClaimReply, Failure> {
        let reply = self.span.inside(pin!(tx.enter_call(claim, depth()))).await.map_err(Failure::CannotCommit)?;
        if let ClaimReply::Acquired(_) = reply {
            self.span.inside(pin!(tx.undo_call(depth()))).await.map_err(Failure::CannotCommit)?;
        }
        Ok(reply)
    }

    async fn decide_by_old_records<Via, X: Transaction<Via> + ?Sized>(
        &mut self,
        tx: &mut X,
    ) -> Result<ControlFlow<Won, bool>, Failure> {
        let (outside, inside): (Vec<_>, Vec<_>) = mem::take(&mut self.old).into_iter().partition(|old| old.outside_tx);
        let mut is_takeover = false;
        // The first release had no transactions, so a location with a cutoff cannot be inside one.
        for old in inside.into_iter().filter(|old| old.cutoff.is_none() && !old.is_current) {
            let claim = Claim { identity: old.identity, ..self.claim.clone() };
            let reply = self.peek(tx, &claim).await?;
            let ClaimReply::Acquired(grant) = reply else {
                self.log_hit();
                self.span.relocate(claim.identity);
                return Won::without_claim(reply, claim.lease).map(ControlFlow::Break);
            };
            is_takeover |= grant.origin.follows_takeover();
        }
        let (best, searched) = self.search(outside).await;
        searched?;
        let Some((mut other, found)) = best else {
            return Ok(ControlFlow::Continue(is_takeover));
        };
        self.swap(&mut other);
        // Claiming applies the fingerprint check and the crash policy, and fences off a late owner. The claim needs its own token,
        // because the transaction sees the released record if the store shares its table.
        let claim = Claim { token: Token::random(), proposed: CONTINUE, ..self.claim.clone() };
        let reply = self.span.inside(pin!(self.send(&claim, Instant::now()))).await?;
        let ClaimReply::Acquired(grant) = reply else {
            return Won::without_claim(reply, claim.lease).map(ControlFlow::Break);
        };
        // The transaction may roll back, so the old record must keep its meaning and its TTL.
        let ttl = if is_placeholder(grant.fence) { 1 } else { found.ttl.unwrap_or(claim.ttl).max(1) };
        let mut release = Release { ttl, ..Release::unused(&claim) };
        if grant.origin == Origin::AfterRejection {
            (release.fence, release.given_up) = (Some(grant.fence), GivenUp::Rejected);
        }
        self.give_up(&claim, release).await?;
        self.swap(&mut other);
        Ok(ControlFlow::Continue(is_takeover || grant.origin.follows_takeover()))
    }

    /// Returns the old location to claim in, or `None` for the current one.
    async fn choose(&mut self) -> Result<Option<(Location, Found)>, Failure> {
        let mut old = mem::take(&mut self.old).into_vec();
        old.retain(|old| !old.is_current || old.fingerprint != self.claim.fingerprint);
        let (best, searched) = self.search(old).await;
        if searched.is_ok() && best.as_ref().is_none_or(|(old, _)| old.is_current) {
            return Ok(best);
        }
        let current = self.look_up(&self.engine, &self.claim.identity, None).await.map(|found| found.precedence);
        if let Err(failure) = searched
            && !matches!(current, Ok(Precedence::Finished))
        {
            if !self.tolerates(&failure) {
                return Err(failure);
            }
            if current.is_ok() {
                self.report_outage();
            }
        }
        let Some((old, found)) = best else { return Ok(None) };
        let is_chosen = match current {
            Ok(current) => old.is_current || found.precedence > current,
            Err(_) if found.precedence >= Precedence::Blocked => true,
            // The claim in the current store applies the outage policy.
            Err(failure) if self.tolerates(&failure) => false,
            Err(failure) => return Err(failure),
        };
        Ok(is_chosen.then_some((old, found)))
    }

    /// Returns the location whose record has the highest precedence, and an error if a failed lookup could hide a higher one.
    async fn search(&self, locations: Vec<Location>) -> (Option<(Location, Found)>, Result<(), Failure>) {
        let (mut best, mut highest, mut searched) = (None, Precedence::Absent, Ok(()));
        for location in locations {
            match self.look_up(&location.engine, &location.identity, location.cutoff).await {
                Ok(found) if found.precedence > highest => {
                    (best, highest) = (Some((location, found)), found.precedence);
                }
                Err(failure) if searched.is_ok() || !self.tolerates(&failure) => searched = Err(failure),
                _ => {}
            }
            if highest == Precedence::Finished {
                searched = Ok(());
                break;
            }
        }
        (best.inspect(|_| self.log_hit()), searched)
    }

    async fn look_up(&self, engine: &Engine, identity: &Identity, cutoff: Option<Fence>) -> Result<Found, Failure> {
        let store = engine.store();
        let reply =
            store.ask("inspect", 2, store.timeout() / 2, self.span.instruments(), |store| store.inspect(identity));
        let known = match self.span.inside(pin!(reply)).await.map_err(Failure::Store)? {
            InspectReply::Known(known) => known,
            InspectReply::Absent => return Ok(Found { precedence: Precedence::Absent, ttl: None }),
            InspectReply::Corrupt(_) => return Ok(Found { precedence: Precedence::Blocked, ttl: None }),
        };
        let precedence = match known.status {
            _ if is_placeholder(known.fence) || cutoff.is_some_and(|cutoff| known.fence >= cutoff) => {
                Precedence::Absent
            }
            Status::Released => Precedence::Released,
            Status::Crashed => Precedence::Crashed,
            Status::Unknown => Precedence::Blocked,
            Status::InFlight { .. } => Precedence::Running,
            Status::Completed | Status::Failed => Precedence::Finished,
        };
        Ok(Found { precedence, ttl: known.expires_in.map(millis) })
    }

    /// Exchanges the call's location with `other`. A second exchange restores it.
    fn swap(&mut self, other: &mut Location) {
        mem::swap(&mut self.engine, &mut other.engine);
        mem::swap(&mut self.claim.identity, &mut other.identity);
        mem::swap(&mut self.claim.fingerprint, &mut other.fingerprint);
        self.is_relocated = !self.is_relocated;
        self.renewer = self.engine.renewer();
        self.span.relocate(self.claim.identity.clone());
    }

    fn report_outage(&self) {
        self.span.instruments().add_one(metrics::UNPROTECTED);
        let operation = self.claim.identity.name();
        tracing::warn!(parent: self.span.span(), operation, "a fallback store is unavailable; ignoring its records");
    }

    fn log_hit(&self) {
        let operation = self.claim.identity.name();
        tracing::info!(parent: self.span.span(), operation, "the fallback lookup found a record");
    }
}
