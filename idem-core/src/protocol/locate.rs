//! `locate`: choose which of a key's locations decides its claim. Not public API.
//!
//! During a migration, a key's record may be in several locations, each of which is a store and an operation name.
//!
//! A call with several locations applies [`locate`] twice. It first picks a target from its lookups. If it wins the
//! claim there, it looks up the other locations again, and runs only if `locate` still picks that target. If two calls
//! claim in different locations, the later call therefore sees the earlier call's claim and withdraws its own.

use super::{ClaimReply, Grant, InspectReply, Status};
use crate::record::Origin;

/// What a location holds, ordered by how much it restricts running the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Finding {
    /// The lookup failed.
    Unreachable,
    /// Nothing has run here.
    Absent,
    /// An attempt failed.
    Released,
    /// An attempt's lease has expired.
    Crashed,
    /// The outcome is unknown, or the record is unreadable.
    Blocked,
    /// An attempt is in flight.
    Running,
    /// There is a stored result.
    Finished,
}

impl Finding {
    /// Classifies the reply to a lookup.
    #[must_use]
    pub fn of(reply: &InspectReply) -> Self {
        match reply {
            InspectReply::Absent => Self::Absent,
            InspectReply::Corrupt(_) => Self::Blocked,
            InspectReply::Known(known) => match known.status {
                Status::Released if known.attempt == 0 && !known.is_bound => Self::Absent,
                Status::Released => Self::Released,
                Status::Crashed => Self::Crashed,
                Status::Unknown => Self::Blocked,
                Status::InFlight { .. } => Self::Running,
                Status::Completed | Status::Failed => Self::Finished,
            },
        }
    }

    /// Returns what the location held just before it issued `grant`. `self` comes from an earlier lookup and may be out
    /// of date, so the result is based mainly on the grant's origin.
    #[must_use]
    pub fn before(self, grant: Grant) -> Self {
        match grant.origin {
            Origin::Recovering => Self::Blocked,
            Origin::Takeover => Self::Crashed,
            // An operator who frees a key resets its attempt count, so attempt 1 does not prove that the record was
            // absent.
            Origin::Fresh if self == Self::Released => Self::Released,
            Origin::Fresh | Origin::AfterRejection if grant.attempt == 1 => Self::Absent,
            Origin::Fresh | Origin::AfterRejection | Origin::AfterTakeover => Self::Released,
        }
    }

    /// Classifies the reply to a claim. A transaction that cannot look up a record reads it by claiming instead.
    pub(crate) fn of_claim_reply(reply: &ClaimReply) -> Self {
        match reply {
            ClaimReply::Acquired(grant) => Self::Absent.before(*grant),
            ClaimReply::Replay(_) => Self::Finished,
            ClaimReply::InFlight { .. } => Self::Running,
            _ => Self::Blocked,
        }
    }
}

/// Returns the index of the location to claim in, or `None` if an unreachable one prevents a choice.
///
/// `findings` starts with the current location, and `home` is the index of the location in which new keys are claimed.
///
/// The location with the most restrictive record is chosen. A tie goes to `home`, which may be the only location that
/// other processes know, or to the first tied location if `home` is not among them. A key without a record also goes to
/// `home`. With `fails_open`, unreachable locations are ignored.
#[must_use]
pub fn locate(findings: &[Finding], home: usize, fails_open: bool) -> Option<usize> {
    let highest = *findings.iter().max()?;
    if highest < Finding::Running && !fails_open && findings.contains(&Finding::Unreachable) {
        None
    } else if highest > Finding::Absent {
        [home].into_iter().chain(0..findings.len()).find(|index| findings.get(*index) == Some(&highest))
    } else {
        [home, 0].into_iter().find(|index| findings.get(*index) == Some(&Finding::Absent))
    }
}
