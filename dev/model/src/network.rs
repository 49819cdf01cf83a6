//! The messages in flight between workers, operators and the server.

use std::hash::{Hash, Hasher};

use idem_core::protocol::GivenUp;

#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub(crate) enum Command {
    None,
    Claim,
    Renew,
    Complete,
    /// Releases a claim whose body has run.
    Release,
    /// Withdraws a claim whose body has not started. Only the owner token identifies the claim.
    Retract,
    /// An operator's resolution or amendment.
    Resolve,
}

/// A request in flight. A worker's other parameters are read from that worker, which retains them until the request has
/// arrived.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Request {
    pub(crate) command: Command,
    /// The sending worker. For an operator's request, the owner of the record that the operator saw.
    pub(crate) from: u8,
    /// The sequence number of a renewal. For an operator's request, the fencing token that the operator saw.
    pub(crate) number: u8,
    /// The variant of the command, such as [`UNKNOWN`].
    pub(crate) choice: u8,
    pub(crate) restore: bool,
    /// For an amendment, the [`status`](crate::record::Rec::status) that the operator saw.
    pub(crate) expects: u8,
    /// How long the request has been in flight, in ticks. It is counted only in worlds whose records expire.
    pub(crate) age: u8,
}

/// The choices of a release.
pub(crate) const GIVEN_UP: [GivenUp; 3] = [GivenUp::Released, GivenUp::Unknown, GivenUp::Rejected];
pub(crate) const RELEASED: u8 = 0;
pub(crate) const UNKNOWN: u8 = 1;
pub(crate) const REJECTED: u8 = 2;
/// The choices of a completion.
pub(crate) const COMPLETED: u8 = 0;
pub(crate) const FAILED: u8 = 1;
/// The choices of a resolution.
pub(crate) const FINISHED: u8 = 0;
pub(crate) const RUN_AGAIN: u8 = 1;
pub(crate) const FORGET: u8 = 2;
pub(crate) const FORGET_RUNNING: u8 = 3;
/// The choices of an amendment.
pub(crate) const CORRECT: u8 = 4;
pub(crate) const BLOCK: u8 = 5;
pub(crate) const DISCARD: u8 = 6;

impl Request {
    pub(crate) const NONE: Self =
        Self { command: Command::None, from: 0, number: 0, choice: 0, restore: false, expects: 0, age: 0 };
}

/// A reply in flight. Only replies that let a worker continue are modeled, because any other has the same effect as a
/// crash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Heard {
    pub(crate) command: Command,
    pub(crate) to: u8,
    pub(crate) number: u8,
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    pub(crate) origin: u8,
}

impl Heard {
    pub(crate) const NONE: Self = Self { command: Command::None, to: 0, number: 0, fence: 0, attempt: 0, origin: 0 };
}

// These hash one word each, because derived implementations would dominate the run time.

impl Hash for Request {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let word =
            [self.command as u8, self.from, self.number, self.choice, self.restore.into(), self.age, self.expects, 0];
        hasher.write_u64(u64::from_le_bytes(word));
    }
}

impl Hash for Heard {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let word = [self.command as u8, self.to, self.number, self.fence, self.attempt, self.origin, 0, 0];
        hasher.write_u64(u64::from_le_bytes(word));
    }
}
