//! `release`: give up one's own claim, unfinished. In Lua: `release.lua`.

use crate::identity::Identity;
use crate::record::{Corrupt, Fence, Origin, Owner, Record, State, Token};

use super::{Claim, Step, Stored, UNKNOWN_TTL, Write};

/// The request of [`Store::release`](crate::Store::release).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Release {
    /// The record's identity.
    pub identity: Identity,
    /// The claim's token.
    pub token: Token,
    /// The fencing token, or `None` if the body never started because the claim's reply was lost or late.
    pub fence: Option<Fence>,
    /// The classification of the body's error. Ignored if the body never started.
    pub given_up: GivenUp,
    /// The TTL of the released record in milliseconds.
    pub ttl: u64,
}

/// What an error implies about the body's side effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum GivenUp {
    /// The same call may run again.
    Released,
    /// The side effect may have happened. The key is blocked until the outcome is resolved.
    Unknown,
    /// This attempt had no side effect. Different arguments may follow if every earlier attempt was rejected too.
    Rejected,
}

/// The reply to [`Store::release`](crate::Store::release).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReleaseReply {
    /// The claim was released.
    Released,
    /// The outcome was recorded as unknown.
    Unknown,
    /// The caller does not own the claim; nothing was written.
    Unchanged,
    /// The record cannot be read; nothing was written.
    Corrupt(Corrupt),
}

impl Release {
    /// Creates the release request for a claim whose body never started.
    #[must_use]
    pub fn unused(claim: &Claim) -> Self {
        let (identity, token, ttl) = (claim.identity.clone(), claim.token, claim.ttl);
        Self { identity, token, fence: None, given_up: GivenUp::Released, ttl }
    }
}

impl Origin {
    /// Whether claim number `attempt` bound the key to its fingerprint, instead of inheriting the binding from an attempt that may
    /// have had a side effect. Only such a claim can unbind the key by rejecting its arguments.
    pub(crate) const fn binds_key(self, attempt: u32) -> bool {
        matches!((self, attempt), (Self::Fresh, 1) | (Self::AfterRejection, _))
    }
}

/// Decides a release.
///
/// The record retains its tokens, so that a delayed copy of the claim is rejected and the next claim gets a greater
/// fencing token. Like a completion, a release is accepted after the outcome has been recorded as unknown.
#[must_use]
pub fn release(stored: Option<Stored<'_>>, request: &Release) -> Step<ReleaseReply> {
    let Some(Stored { record, .. }) = stored else { return Step::unchanged(ReleaseReply::Unchanged) };
    let (State::InFlight(owner) | State::Unknown(owner)) = &record.state else {
        return Step::unchanged(ReleaseReply::Unchanged);
    };
    if owner.token != request.token || request.fence.is_some_and(|fence| fence != record.fence) {
        return Step::unchanged(ReleaseReply::Unchanged);
    }
    let ran = request.fence.is_some();
    if !ran && matches!(owner.origin, Origin::Takeover | Origin::Recovering) {
        if let State::Unknown(_) = record.state {
            return Step::unchanged(ReleaseReply::Unknown);
        }
        // The crash before it is still to be dealt with: the lease ends now, and the next call meets it here.
        let over = State::InFlight(Owner { floor: request.ttl, ..*owner });
        return Step::put(ReleaseReply::Released, Record { state: over, ..record.clone() }, request.ttl);
    }
    if ran && request.given_up == GivenUp::Unknown {
        let unknown = Record { state: State::Unknown(*owner), ..record.clone() };
        return Step::put(ReleaseReply::Unknown, unknown, request.ttl.max(UNKNOWN_TTL));
    }
    let origin = match request.given_up {
        // An earlier attempt may have had its effect with these arguments. They stay.
        _ if owner.origin.follows_takeover() => Origin::AfterTakeover,
        GivenUp::Rejected if ran && owner.origin.binds_key(record.attempt) => Origin::AfterRejection,
        _ => Origin::Fresh,
    };
    let released = Record {
        fingerprint: record.fingerprint.filter(|_| origin != Origin::AfterRejection),
        state: State::Released(Owner { origin, ..*owner }),
        ..record.clone()
    };
    Step::put(ReleaseReply::Released, released, request.ttl)
}

/// Decides a release when the store is out of memory. Returns `None` if the request must be retried.
///
/// The record is deleted, which frees the key but resets its attempt count and fingerprint. After a takeover, the lease
/// is ended instead, so that the next call still finds a crash. Recording an unknown outcome requires memory.
#[must_use]
pub fn release_without_memory(stored: Option<Stored<'_>>, request: &Release) -> Option<Step<ReleaseReply>> {
    let step = release(stored, request);
    let (Write::Put { .. }, Some(Stored { record, .. })) = (&step.write, stored) else { return Some(step) };
    let write = match (step.reply, &record.state) {
        (ReleaseReply::Released, State::InFlight(owner) | State::Unknown(owner))
            if !owner.origin.follows_takeover() =>
        {
            Write::Delete
        }
        (ReleaseReply::Released, State::InFlight(owner)) => Write::Extend { life: owner.floor },
        _ => return None,
    };
    Some(Step { write, ..step })
}
