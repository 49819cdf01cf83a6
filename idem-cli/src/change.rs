//! The changes that an operator can make, and the statuses that they apply to.

use clap::ValueEnum;
use idem::store::protocol::Status;
use idem::store::record::{Ending, Kept, Record, State};

use crate::outcome::{Outcome, Value};
use crate::result::StoredResult;
use crate::summary::RETRY_INSTEAD;

/// A status that the operator has seen.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Expect {
    Absent,
    #[value(skip)]
    InFlight,
    #[value(alias = "crashed")]
    Unknown,
    Released,
    Completed,
    Failed,
}

impl Expect {
    pub(crate) fn from_status(status: Status) -> Self {
        match status {
            Status::Crashed | Status::Unknown => Self::Unknown,
            Status::Released => Self::Released,
            Status::Completed => Self::Completed,
            Status::Failed => Self::Failed,
            _ => Self::InFlight,
        }
    }
}

pub(crate) enum Change {
    Store(Outcome),
    Erase,
    Unknown,
    RunAgain,
    Rejected,
    Forget,
}

impl Change {
    /// Returns the statuses that the change applies to without `--expect`.
    pub(crate) fn default_statuses(&self) -> &'static [Expect] {
        match self {
            Self::Store(_) => &[Expect::Unknown],
            Self::Erase => &[Expect::Completed, Expect::Failed],
            Self::Unknown => &[Expect::Released],
            Self::RunAgain | Self::Rejected | Self::Forget => &[Expect::Unknown, Expect::Released],
        }
    }

    /// Explains why the change does not apply to a record with `status`.
    pub(crate) fn explain_wrong_status(&self, status: &str) -> String {
        let rule = match self {
            Self::RunAgain => return format!("the status is {status}, and only an unknown outcome can run again"),
            Self::Rejected => return format!("the status is {status}, and only an unfinished attempt can be rejected"),
            Self::Store(_) => "only an unknown outcome is resolved",
            Self::Erase => "only a result is erased",
            Self::Unknown => "only a released key is blocked",
            Self::Forget => "--yes deletes no result",
        };
        format!("the status is {status}, and by default {rule}; if you have seen this status, pass --expect {status}")
    }

    /// Returns whether `record` is what the change leaves behind.
    pub(crate) fn is_applied(&self, record: &Record) -> bool {
        match self {
            Self::Store(outcome) => record.state.kept() == Some((outcome.ending, &outcome.kept)),
            Self::Erase => record.state.kept().is_some_and(|(_, kept)| *kept == Kept::nothing()),
            Self::Unknown => matches!(record.state, State::Unknown(_)),
            Self::RunAgain => matches!(record.state, State::Released(_)) && record.attempt == 0,
            Self::Rejected | Self::Forget => Self::RunAgain.is_applied(record) && record.fingerprint.is_none(),
        }
    }

    /// Returns by how much the change raises the fencing token if it is an amendment. A rejection makes two.
    pub(crate) fn fence_step(&self) -> u64 {
        if matches!(self, Self::Rejected) { 2 } else { 1 }
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Store(one), Self::Store(other)) => (one.ending, &one.kept) == (other.ending, &other.kept),
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Returns the result that the change stores, as `show` would read it back.
    pub(crate) async fn result(&self) -> Option<StoredResult> {
        if let Self::Store(outcome) = self { Some(StoredResult::decode(&outcome.kept).await) } else { None }
    }

    /// Returns the status of a record that was `before`.
    pub(crate) fn status_after(&self, before: Expect) -> &'static str {
        match (self, before) {
            (Self::Store(Outcome { ending: Ending::Failed, .. }), _) | (Self::Erase, Expect::Failed) => "failed",
            (Self::Store(_) | Self::Erase, _) => "completed",
            (Self::Unknown, _) => "unknown",
            (Self::Forget, Expect::Completed | Expect::Failed) => "deleted",
            (Self::RunAgain | Self::Rejected | Self::Forget, _) => "released",
        }
    }

    /// Returns what an operator must know before confirming this change.
    pub(crate) fn warning(&self) -> Option<&'static str> {
        matches!(self, Self::Rejected).then_some(RETRY_INSTEAD)
    }

    /// Describes the change to a record that is `before`, and what the next call will do.
    pub(crate) fn describe(&self, before: Expect) -> (String, &'static str) {
        let has_result = matches!(before, Expect::Completed | Expect::Failed);
        let (change, next) = match self {
            Self::Store(outcome) => {
                let status = self.status_after(before);
                let size = outcome.kept.payload.len();
                let action = if has_result { "replace" } else { "store" };
                return (format!("Mark as {status} and {action} the result ({size} bytes)."), next_call(outcome));
            }
            Self::Erase => ("Leave the key finished, without a result.", "Fails with ResultNotKept without running."),
            Self::Unknown => (
                if has_result { "Delete the result and block the key." } else { "Block the key." },
                "Fails with UnknownOutcome, unless the operation has `recover_after = \"at once\"`.",
            ),
            _ if before == Expect::InFlight => {
                ("Revoke the lease.", "Runs the operation, possibly concurrently with this attempt.")
            }
            _ if has_result => ("Delete the record and its result.", "Runs the operation and repeats its side effect."),
            Self::Forget => (
                "Free the key, and forget its attempts and arguments.",
                "Runs the operation with any arguments. If the side effect did happen, it is repeated.",
            ),
            Self::Rejected => (
                "Record that nothing happened, and free the key.",
                "Runs the operation with any arguments, and possibly a new provider key. If the side effect did \
                 happen, it can be repeated.",
            ),
            Self::RunAgain => (
                "Free the key and reset its attempts.",
                "Runs the operation with the same arguments. If the side effect did happen, it is repeated.",
            ),
        };
        (change.to_owned(), next)
    }
}

fn next_call(outcome: &Outcome) -> &'static str {
    match (&outcome.value, outcome.ending) {
        (Value::Http(_), _) => {
            "Gets this response. If the operation is not behind the HTTP layer, it fails with Undecodable."
        }
        (_, Ending::Completed) => {
            "Returns this value. If it does not match the Ok type, the call fails with Undecodable. An HTTP route \
             needs --http instead."
        }
        (_, Ending::Failed) => {
            "Returns this error. If it does not match the Err type, or without `keep`, the call fails with Undecodable."
        }
    }
}
