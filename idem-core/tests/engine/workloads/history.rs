//! What happened in one simulation.

use std::collections::HashMap;
use std::error::Error as _;
use std::fmt;
use std::time::Duration;

use idem_core::protocol::Status;
use idem_core::{Error, Identity};

use super::service::Protection;
use super::store::Traffic;

#[derive(Clone, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// The indices of each key's calls.
    pub(super) by_key: HashMap<Identity, Vec<usize>>,
    /// The number of calls and writes that `Engine::shutdown` reported as unfinished.
    pub(super) unfinished: usize,
    /// The records in all stores after the process has exited.
    pub(super) records: Vec<(Identity, Status)>,
    /// What was sent to each store.
    pub(super) traffic: Vec<Traffic>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// A call of the process that ran before the service.
    Predecessor,
    Interactive,
    /// A call of a batch that is not nested.
    Item,
    /// The call whose body is a nested batch.
    Job,
    Nested,
}

/// A call as its caller saw it.
#[derive(Clone)]
pub(super) struct Call {
    pub(super) identity: Identity,
    pub(super) role: Role,
    pub(super) protection: Protection,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    pub(super) body: Option<Body>,
    pub(super) ending: Ending,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Body {
    pub(super) began: Duration,
    /// `None` if the body was cancelled.
    pub(super) finished: Option<Duration>,
    pub(super) is_protected: bool,
}

#[derive(Debug, Clone)]
pub(super) enum Ending {
    /// The call returned the result of the call with this index, which is its own unless it was replayed.
    Returned {
        result_of: usize,
    },
    Failed(Error),
    MissedDeadline,
    Cancelled,
}

impl History {
    /// Returns the calls of a key.
    pub(super) fn calls_of(&self, identity: &Identity) -> impl Iterator<Item = &Call> {
        self.by_key[identity].iter().map(|index| &self.calls[*index])
    }

    /// Returns the other calls of `call`'s key that began before it ended.
    pub(super) fn duplicates_of<'a>(&'a self, call: &'a Call) -> impl Iterator<Item = &'a Call> {
        self.calls_of(&call.identity).filter(move |other| !std::ptr::eq(*other, call) && other.began <= call.ended)
    }

    pub(super) fn was_claim_sent(&self, identity: &Identity) -> bool {
        self.traffic.iter().any(|traffic| traffic.claimed.contains(identity))
    }
}

impl Call {
    pub(super) fn error(&self) -> Option<&Error> {
        if let Ending::Failed(error) = &self.ending { Some(error) } else { None }
    }

    pub(super) fn has_returned(&self) -> bool {
        matches!(self.ending, Ending::Returned { .. })
    }

    pub(super) fn is_replayed(&self) -> bool {
        self.has_returned() && self.body.is_none()
    }

    pub(super) fn ran_protected(&self) -> bool {
        self.body.is_some_and(|body| body.is_protected)
    }

    pub(super) fn ran_unprotected(&self) -> bool {
        self.body.is_some_and(|body| !body.is_protected)
    }

    pub(super) fn has_finished_body(&self) -> bool {
        self.body.is_some_and(|body| body.finished.is_some())
    }

    pub(super) fn time_in_body(&self) -> Duration {
        self.body.map_or(Duration::ZERO, |body| body.finished.unwrap_or(self.ended).saturating_sub(body.began))
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({:?}, {:?}..{:?}, {:?}): ", self.identity.text(), self.role, self.began, self.ended, self.body)?;
        let Some(error) = self.error() else { return write!(f, "{:?}", self.ending) };
        write!(f, "{error}")?;
        std::iter::successors(error.source(), |&cause| cause.source()).try_for_each(|cause| write!(f, ": {cause}"))
    }
}
