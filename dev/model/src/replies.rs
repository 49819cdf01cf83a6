//! The server's replies, reduced to what the model distinguishes.

use idem_core::protocol::{AmendReply, ClaimReply, CompleteReply, Grant, ReleaseReply, RenewReply, ResolveReply};
use idem_core::record::{Ending, Origin};

use crate::network::{COMPLETED, FAILED};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    Acquired {
        fence: u8,
        attempt: u8,
        origin: u8,
    },
    InFlight {
        left: u64,
    },
    Replay {
        of: u8,
        fence: u8,
        ending: u8,
    },
    Mismatch,
    Stale,
    Unknown,
    Exhausted,
    Renewed,
    Completed,
    Already,
    Restored,
    Absent,
    Lost,
    Released,
    Unchanged,
    Resolved,
    Running,
    Changed,
    /// No world has a record that cannot be read.
    Corrupt,
}

/// The origins of a claim, as indices into [`ORIGINS`].
pub(crate) const FRESH: u8 = 0;
pub(crate) const TAKEOVER: u8 = 1;
pub(crate) const AFTER_TAKEOVER: u8 = 2;
pub(crate) const RECOVERING: u8 = 3;
pub(crate) const ORIGINS: [Origin; 5] =
    [Origin::Fresh, Origin::Takeover, Origin::AfterTakeover, Origin::Recovering, Origin::AfterRejection];

pub(crate) fn origin(origin: Origin) -> u8 {
    small(ORIGINS.iter().position(|known| *known == origin).expect("a known origin") as u64)
}

pub(crate) fn small(number: u64) -> u8 {
    u8::try_from(number).expect("the model's numbers fit in a `u8`")
}

impl From<Grant> for Reply {
    fn from(grant: Grant) -> Self {
        let fence = small(grant.fence.get());
        let attempt = small(grant.attempt.into());
        Self::Acquired { fence, attempt, origin: origin(grant.origin) }
    }
}

impl From<ClaimReply> for Reply {
    fn from(reply: ClaimReply) -> Self {
        match reply {
            ClaimReply::Acquired(grant) => grant.into(),
            ClaimReply::InFlight { left } => Self::InFlight { left: u64::try_from(left.as_millis()).expect("a lease") },
            ClaimReply::Replay(known) => Self::Replay {
                of: known.kept.payload[0],
                fence: small(known.fence.get()),
                ending: if known.ending == Ending::Completed { COMPLETED } else { FAILED },
            },
            ClaimReply::Mismatch => Self::Mismatch,
            ClaimReply::Stale => Self::Stale,
            ClaimReply::Unknown { .. } => Self::Unknown,
            ClaimReply::Exhausted => Self::Exhausted,
            _ => Self::Corrupt,
        }
    }
}

impl From<RenewReply> for Reply {
    fn from(reply: RenewReply) -> Self {
        match reply {
            RenewReply::Renewed => Self::Renewed,
            RenewReply::Restored => Self::Restored,
            RenewReply::Unknown => Self::Unknown,
            RenewReply::Absent => Self::Absent,
            RenewReply::Lost => Self::Lost,
            _ => Self::Corrupt,
        }
    }
}

impl From<CompleteReply> for Reply {
    fn from(reply: CompleteReply) -> Self {
        match reply {
            CompleteReply::Completed => Self::Completed,
            CompleteReply::Already => Self::Already,
            CompleteReply::Restored => Self::Restored,
            CompleteReply::Absent => Self::Absent,
            CompleteReply::Lost => Self::Lost,
            _ => Self::Corrupt,
        }
    }
}

impl From<ReleaseReply> for Reply {
    fn from(reply: ReleaseReply) -> Self {
        match reply {
            ReleaseReply::Released => Self::Released,
            ReleaseReply::Unknown => Self::Unknown,
            ReleaseReply::Unchanged => Self::Unchanged,
            _ => Self::Corrupt,
        }
    }
}

impl From<ResolveReply> for Reply {
    fn from(reply: ResolveReply) -> Self {
        match reply {
            ResolveReply::Resolved => Self::Resolved,
            ResolveReply::Running => Self::Running,
            ResolveReply::Changed => Self::Changed,
            ResolveReply::Absent => Self::Absent,
            _ => Self::Corrupt,
        }
    }
}

impl From<AmendReply> for Reply {
    fn from(reply: AmendReply) -> Self {
        match reply {
            AmendReply::Amended(_) => Self::Resolved,
            AmendReply::Running => Self::Running,
            AmendReply::Changed => Self::Changed,
            AmendReply::Absent => Self::Absent,
            _ => Self::Corrupt,
        }
    }
}
