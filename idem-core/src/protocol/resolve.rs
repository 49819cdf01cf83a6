//! `resolve`: records an outcome that an operator has determined. In Lua: `resolve.lua`.

use crate::identity::Identity;
use crate::record::{Corrupt, Ending, Fence, Kept, Origin, Owner, Record, State};

use super::{Step, Stored, Write};

/// The request of [`Store::resolve`](crate::Store::resolve).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Resolve {
    /// The record's identity.
    pub identity: Identity,
    /// The fencing token of the attempt that was investigated.
    pub fence: Fence,
    /// The resolution to apply.
    pub resolution: Resolution,
    /// The minimum TTL of the resolved record in milliseconds. A longer remaining TTL is kept, except for
    /// a [`HORIZON`](super::HORIZON) that this one lacks.
    pub ttl: u64,
    /// Whether to set exactly `ttl`, even if that is shorter or an earlier request has applied the resolution.
    pub is_ttl_exact: bool,
}

/// An operator's decision about an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resolution {
    /// The attempt finished with this result.
    Finished(Ending, Kept),
    /// The side effect did not happen or is safe to repeat. The next call runs as attempt 1.
    RunAgain,
    /// The next call runs regardless of the outcome. A finished record is deleted.
    Forget,
    /// Like `Forget`, even if the attempt is running. Its body may then run concurrently with the next call.
    ForgetRunning,
}

/// The reply to [`Engine::resolve`](crate::Engine::resolve) and [`Store::resolve`](crate::Store::resolve).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ResolveReply {
    /// The resolution was applied by this request or an earlier one.
    Resolved,
    /// The attempt's lease is still valid, or an open transaction holds the key; nothing was written.
    Running,
    /// A newer attempt has started, or the record was resolved differently; nothing was written.
    Changed,
    /// There is no record.
    Absent,
    /// The record cannot be read; nothing was written.
    Corrupt(Corrupt),
}

/// Decides a resolution.
///
/// A crashed attempt can be resolved even if no call has recorded it as unknown. The fencing token must match.
#[must_use]
pub fn resolve(stored: Option<Stored<'_>>, request: &Resolve) -> Step<ResolveReply> {
    let Some(stored) = stored.filter(|stored| !stored.is_tombstone()) else {
        return Step::unchanged(ResolveReply::Absent);
    };
    let record = stored.record;
    let resolution = &request.resolution;
    if record.fence != request.fence {
        return Step::unchanged(ResolveReply::Changed);
    }
    if let State::InFlight(owner) = &record.state
        && *resolution != Resolution::ForgetRunning
    {
        match stored.lease_left(owner) {
            Ok(0) => {}
            Ok(_) => return Step::unchanged(ResolveReply::Running),
            Err(corrupt) => return Step::unchanged(ResolveReply::Corrupt(corrupt)),
        }
    }
    let resolved = match (&record.state, resolution) {
        (State::Completed(_) | State::Failed(_), Resolution::Forget | Resolution::ForgetRunning) => {
            return Step { reply: ResolveReply::Resolved, write: Write::Delete };
        }
        (State::InFlight(_) | State::Unknown(_), Resolution::Finished(ending, kept)) => {
            Record { state: State::finished(*ending, kept.clone()), ..record.clone() }
        }
        (state, Resolution::Finished(ending, kept)) if *state == State::finished(*ending, kept.clone()) => {
            record.clone()
        }
        (State::InFlight(owner) | State::Unknown(owner), _) => freed(record, owner, Origin::AfterTakeover),
        (State::Released(owner), Resolution::RunAgain | Resolution::Forget | Resolution::ForgetRunning) => {
            freed(record, owner, owner.origin)
        }
        _ => return Step::unchanged(ResolveReply::Changed),
    };
    Step { reply: ResolveReply::Resolved, write: stored.rewrite(resolved, request.ttl, request.is_ttl_exact) }
}

/// Returns a released record with its attempt count reset, so that `max_attempts` does not refuse the next call. It
/// keeps the fencing token and owner token, so that delayed requests are still refused.
pub(super) fn freed(record: &Record, owner: &Owner, origin: Origin) -> Record {
    Record { attempt: 0, state: State::Released(Owner { origin, ..*owner }), ..record.clone() }
}
