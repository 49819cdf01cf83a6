//! The protocol: a file for each verb, with its request, its reply, and its rule as a pure function.
//!
//! A rule gets what is stored and a request, and returns the reply and what to write. [`MemoryStore`](crate::MemoryStore)
//! applies the rules under a lock; the scripts of the Redis store say the same in Lua, and tests compare the two at every
//! step. No rule reads a clock: time comes in as what is left of the record's life, which the store counts.

mod claim;
mod complete;
mod confirm;
mod inspect;
mod release;
mod renew;
mod resolve;

pub use claim::{Claim, ClaimReply, Grant, OnCrash, Replay, claim, recognise};
pub use complete::{Complete, CompleteReply, complete};
pub use confirm::{Confirm, ConfirmReply, Written};
pub use inspect::{Cursor, Found, InspectReply, Inspection, List, Page, Status, inspect};
pub use release::{GivenUp, Release, ReleaseReply, release, release_without_memory};
pub use renew::{Renew, RenewReply, renew};
pub use resolve::{Resolution, Resolve, ResolveReply, resolve};

use crate::record::{Corrupt, Owner, Record, State};

/// An unknown outcome is remembered for at least this long, in milliseconds: seven days, for a person to resolve it.
pub const UNKNOWN_TTL: u64 = 7 * 86_400_000;

/// What a store holds for an identity.
#[derive(Debug, Clone, Copy)]
pub struct Stored<'a> {
    /// The record.
    pub record: &'a Record,
    /// What is left of its life in milliseconds; `None` for a record that never expires, which no verb leaves behind.
    pub left: Option<u64>,
}

/// What a verb does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Step<R> {
    /// The answer.
    pub reply: R,
    /// What changes.
    pub write: Write,
}

/// What changes in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Write {
    /// Nothing: neither the record nor the rest of its life.
    Nothing,
    /// The record is replaced.
    Put {
        /// The new record.
        record: Record,
        /// Its life in milliseconds.
        life: u64,
    },
    /// The record stays as it is and gets a new life.
    Extend {
        /// Its life in milliseconds, from now.
        life: u64,
    },
    /// The record is deleted.
    Delete,
}

impl<R> Step<R> {
    pub(crate) fn unchanged(reply: R) -> Self {
        Self { reply, write: Write::Nothing }
    }

    fn put(reply: R, record: Record, life: u64) -> Self {
        Self { reply, write: Write::Put { record, life } }
    }
}

impl Stored<'_> {
    /// What is left of the lease of a record in flight, in milliseconds. Zero: it is over.
    fn lease_left(&self, owner: &Owner) -> Result<u64, Corrupt> {
        let left = self.left.ok_or(Corrupt::NoExpiry)?;
        Ok(left.saturating_sub(owner.floor))
    }

    /// Whether the server has gone back in time, to before the record `later`, and nobody has claimed since: after a failover
    /// to a replica that had not received that one. For the owner of `later` the record is then as good as absent.
    ///
    /// Not if a person freed it: attempts are then counted anew, and can't tell which record is the later one.
    fn is_behind(&self, later: &Record) -> bool {
        let idle = match &self.record.state {
            State::InFlight(owner) => self.lease_left(owner) == Ok(0),
            State::Released(_) | State::Unknown(_) => true,
            State::Completed(_) | State::Failed(_) => false,
        };
        idle && self.record.fence < later.fence && (1..later.attempt).contains(&self.record.attempt)
    }
}
