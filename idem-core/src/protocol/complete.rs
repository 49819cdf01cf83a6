//! `complete`: finish the caller's claim and store its result. In Lua: `complete.lua`.

use crate::identity::Identity;
use crate::record::{Corrupt, Ending, Kept, Record, State};

use super::{Step, Stored};

/// The request of [`Store::complete`](crate::Store::complete).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Complete {
    /// The record's identity.
    pub identity: Identity,
    /// The record that the claim wrote. Its owner token and fencing token identify the attempt.
    pub record: Record,
    /// Whether the result is a value or a final error.
    pub ending: Ending,
    /// The result.
    pub kept: Kept,
    /// The TTL of the stored result in milliseconds.
    pub retention: u64,
    /// Whether to restore a record that is missing or older than this claim. Set it only while the lease is certainly
    /// valid, which rules out expiry and takeover.
    pub restore: bool,
    /// Whether an earlier request may have stored this result. This is only a hint, and must not change the reply.
    pub is_retry: bool,
}

/// The reply to [`Store::complete`](crate::Store::complete).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompleteReply {
    /// The result is recorded.
    Completed,
    /// An earlier request of the same owner recorded it.
    Already,
    /// The store had lost the record, which is now restored with the result.
    Restored,
    /// The store has lost the record and `restore` was not set; nothing was written.
    Absent,
    /// The claim was superseded; nothing was written.
    Lost,
    /// The record cannot be read; nothing was written.
    Corrupt(Corrupt),
}

impl Complete {
    /// Returns the finished record to write.
    #[must_use]
    pub fn finished(&self) -> Record {
        Record { state: State::finished(self.ending, self.kept.clone()), ..self.record }
    }
}

/// Decides a completion.
///
/// A result is accepted after the lease has expired if no other call has taken over, even if the outcome has been
/// recorded as unknown.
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
        // The whole record is compared, because a fencing token is unique only while its record exists, and this record
        // may have been lost and recreated.
        State::Completed(_) | State::Failed(_) if *stored.record == request.finished() => {
            Step::unchanged(CompleteReply::Already)
        }
        _ => Step::unchanged(CompleteReply::Lost),
    }
}
