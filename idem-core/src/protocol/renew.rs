//! `renew`: extend the lease of the caller's claim. In Lua: `renew.lua`.

use crate::identity::Identity;
use crate::record::{Corrupt, Origin, Owner, Record, State};

use super::{Claim, Grant, Step, Stored, Write};

/// The request of [`Store::renew`](crate::Store::renew).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Renew {
    /// The record's identity.
    pub identity: Identity,
    /// The record that the claim wrote. Its owner token and fencing token identify the attempt.
    pub record: Record,
    /// The claim's TTL in milliseconds. Zero checks ownership without extending the lease.
    pub ttl: u64,
    /// Whether to restore a lost record. See [`Complete::restore`](super::Complete::restore).
    pub restore: bool,
}

/// The reply to [`Store::renew`](crate::Store::renew).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RenewReply {
    /// The caller owns the claim. The lease was extended unless the request's `ttl` was zero.
    Renewed,
    /// The store had lost the record, which is now restored.
    Restored,
    /// The claim is still the caller's, but its outcome was recorded as unknown. Its completion is still accepted.
    Unknown,
    /// The store has lost the record, and it was not restored. Another call may have taken over.
    Absent,
    /// The caller has permanently lost the claim, because it was taken over, finished or released.
    Lost,
    /// The record cannot be read; nothing was written.
    Corrupt(Corrupt),
}

impl Renew {
    /// Creates the renewal request for a granted claim.
    #[must_use]
    pub fn of(claim: Claim, grant: Grant, restore: bool) -> Self {
        let record = claim.record(grant);
        Self { identity: claim.identity, record, ttl: claim.ttl, restore }
    }
}

/// Decides a renewal.
///
/// A renewal only resets the TTL, from which the lease is derived. An expired lease is renewed too, unless another call
/// has taken over. A missing record is restored only if the request allows it. Release, takeover and `resolve` always
/// leave a record, so a superseded claim is never restored.
#[must_use]
pub fn renew(stored: Option<Stored<'_>>, request: &Renew) -> Step<RenewReply> {
    let restore = |record| Step::put(RenewReply::Restored, record, request.ttl);
    let record = &request.record;
    let Some(stored) = stored else {
        return if request.restore { restore(record.clone()) } else { Step::unchanged(RenewReply::Absent) };
    };
    match &stored.record.state {
        State::InFlight(_) if stored.record.is_of_claim(record) => {
            let write = if request.ttl == 0 { Write::Nothing } else { Write::Extend { life: request.ttl } };
            Step { reply: RenewReply::Renewed, write }
        }
        State::Unknown(_) if stored.record.is_of_claim(record) => Step::unchanged(RenewReply::Unknown),
        state if stored.is_behind(record) => {
            // Only a recovering claim may follow an unknown outcome.
            let is_recovering = record.state.owner().is_some_and(|owner| owner.origin == Origin::Recovering);
            if request.restore && (is_recovering || !matches!(state, State::Unknown(_))) {
                restore(restored_over(stored.record, record))
            } else {
                Step::unchanged(RenewReply::Absent)
            }
        }
        _ => Step::unchanged(RenewReply::Lost),
    }
}

/// Returns the record to write when the lost claim `record` is restored over the `earlier` record that the store holds.
///
/// If the outcome of `earlier` is unknown, the claim is marked as following a takeover. `earlier` may belong to a call
/// that claimed after the failover and then crashed, so its side effect may have happened.
fn restored_over(earlier: &Record, record: &Record) -> Record {
    let is_outcome_known = matches!(&earlier.state, State::Released(earlier) if !earlier.origin.follows_takeover());
    match &record.state {
        State::InFlight(owner) if !is_outcome_known && !owner.origin.follows_takeover() => {
            let state = State::InFlight(Owner { origin: Origin::AfterTakeover, ..*owner });
            Record { state, ..record.clone() }
        }
        _ => record.clone(),
    }
}
