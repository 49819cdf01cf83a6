//! `complete`: finish one's own claim with its result. In Lua: `complete.lua`.

use crate::identity::Identity;
use crate::record::{Corrupt, Ending, Kept, Record, State};

use super::{Step, Stored};

/// The request of [`Store::complete`](crate::Store::complete).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Complete {
    /// The record's identity.
    pub identity: Identity,
    /// The record of the claim, as it was written: its token and fence name the owner.
    pub record: Record,
    /// Whether the result is a value or a final error.
    pub ending: Ending,
    /// The result.
    pub kept: Kept,
    /// The TTL of the stored result in milliseconds.
    pub retention: u64,
    /// Whether a lost record may be written again: one that is absent, or older than this claim. Only while the caller is
    /// sure of its lease, so that the record can't have expired and nobody can have taken over.
    pub restore: bool,
}

/// The reply to [`Store::complete`](crate::Store::complete).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompleteReply {
    /// The result is recorded.
    Completed,
    /// An earlier request of the same owner recorded it.
    Already,
    /// The server had lost the claim's record. It was written again, with the result.
    Restored,
    /// The server has lost the claim's record, and the caller could not be sure of its lease: nothing was written.
    Absent,
    /// Another claim came after this one: nothing was written.
    Lost,
    /// The record cannot be read; nothing was written.
    Corrupt(Corrupt),
}

impl Complete {
    /// The finished record.
    #[must_use]
    pub fn finished(&self) -> Record {
        Record { state: State::finished(self.ending, self.kept.clone()), ..self.record }
    }
}

/// Decides a completion.
///
/// A lease that ran out does not matter while nobody took over: the record then still names this owner, in flight or with an
/// unknown outcome by now.
#[must_use]
pub fn complete(stored: Option<Stored<'_>>, request: &Complete) -> Step<CompleteReply> {
    let finish = |reply| Step::put(reply, request.finished(), request.retention);
    let Some(stored) = stored.filter(|stored| !stored.is_behind(&request.record)) else {
        return if request.restore { finish(CompleteReply::Restored) } else { Step::unchanged(CompleteReply::Absent) };
    };
    match &stored.record.state {
        State::InFlight(_) | State::Unknown(_) if stored.record.is_of_claim(&request.record) => {
            finish(CompleteReply::Completed)
        }
        // Compared to the byte: a fence is unique only while its record exists, and this one may have been lost and made anew.
        State::Completed(_) | State::Failed(_) if *stored.record == request.finished() => {
            Step::unchanged(CompleteReply::Already)
        }
        _ => Step::unchanged(CompleteReply::Lost),
    }
}
