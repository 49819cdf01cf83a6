//! `confirm`: wait until an earlier write is durable. In Lua: `confirm.lua`.

use std::time::Duration;

use super::{Step, Stored};
use crate::durability::Durability;
use crate::identity::Identity;
use crate::record::{Fence, Record, State, Token};

/// The request of [`Store::confirm`](crate::Store::confirm).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Confirm {
    /// The identity of the record.
    pub identity: Identity,
    /// The fencing token of the attempt that the record must belong to.
    pub fence: Fence,
    /// What the record must hold.
    pub written: Written,
    /// The level to wait for.
    pub level: Durability,
}

/// The write that a [`Confirm`] request refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Written {
    /// A claim that is in flight under this token.
    Claim(Token),
    /// A stored value or error.
    Result,
    /// An unknown outcome.
    Unknown,
    /// A release after an ordinary error or a rejection.
    Released,
}

/// The reply to [`Store::confirm`](crate::Store::confirm).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfirmReply {
    /// The write has reached the requested level.
    Durable,
    /// The write did not reach the level within its timeout. It may still do so later.
    NotYet,
    /// The record is missing or no longer holds the write.
    Changed,
    /// The server has the write, but a replica that is down or slow does not, and the call starts without it. Only
    /// [`Durability::Available`] gets this reply. Not public API.
    #[doc(hidden)]
    WithoutReplica,
    /// The server has the write, but one of its replicas may have been promoted. Only [`Durability::Available`] gets this
    /// reply. Not public API.
    #[doc(hidden)]
    InDoubt {
        /// How long the store expects its doubt to last.
        left: Duration,
    },
}

impl Confirm {
    /// Creates a request to confirm what the attempt with `fence` has `written`.
    #[must_use]
    pub const fn new(identity: Identity, fence: Fence, written: Written, level: Durability) -> Self {
        Self { identity, fence, written, level }
    }

    /// Returns whether `record` holds the write. If it does not, the reply is [`ConfirmReply::Changed`].
    #[must_use]
    pub fn matches(&self, record: &Record) -> bool {
        record.fence == self.fence
            && match (self.written, &record.state) {
                (Written::Claim(token), State::InFlight(owner)) => owner.token == token,
                (Written::Result, State::Completed(_) | State::Failed(_))
                | (Written::Unknown, State::Unknown(_))
                | (Written::Released, State::Released(_)) => true,
                _ => false,
            }
    }
}

/// Replies to `request` for a store that has nothing to wait for, because its writes are durable once acknowledged.
#[must_use]
pub fn confirm(stored: Option<Stored<'_>>, request: &Confirm) -> Step<ConfirmReply> {
    let is_stored = stored.is_some_and(|stored| request.matches(stored.record));
    Step::unchanged(if is_stored { ConfirmReply::Durable } else { ConfirmReply::Changed })
}
