//! The compact form of a stored record that the model explores.

use std::hash::{Hash, Hasher};

use crate::world::TICK;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Kind {
    None,
    InFlight,
    Released,
    Unknown,
    Completed,
    Failed,
}

impl Kind {
    pub(crate) fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Failed)
    }
}

/// A record whose owner token is replaced by the index of its worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rec {
    pub(crate) kind: Kind,
    /// The worker whose owner token or result the record holds.
    pub(crate) owner: u8,
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    /// [`OPEN`] if the next claim may have any arguments.
    pub(crate) fingerprint: u8,
    pub(crate) origin: u8,
    /// The remaining TTL, in ticks.
    pub(crate) left: u8,
    /// The remaining TTL at which the lease expires, in milliseconds.
    pub(crate) floor: u16,
}

/// The owner of a record whose token belongs to no worker.
pub(crate) const NOBODY: u8 = 3;
/// The sender of a probe's requests, which is not one of the workers.
pub(crate) const STRANGER: u8 = 4;
/// The owner of a result that an operator has stored.
pub(crate) const OPERATOR: u8 = 5;

/// The fingerprint of a record that is not bound to any arguments.
pub(crate) const OPEN: u8 = 2;
/// The fingerprint that matches every call.
pub(crate) const ANY: u8 = 3;
/// The floor of a withdrawn takeover.
pub(crate) const WITHDRAWN: u16 = u16::MAX;
/// The TTL of a record that never expires in any world.
pub(crate) const FOREVER: u8 = u8::MAX;

impl Rec {
    pub(crate) const NONE: Self =
        Self { kind: Kind::None, owner: 0, fence: 0, attempt: 0, fingerprint: 0, origin: 0, left: 0, floor: 0 };

    /// Returns the remaining lease by the server's clock, in milliseconds.
    pub(crate) fn lease_left(&self) -> u64 {
        match self.kind {
            Kind::InFlight => (u64::from(self.left) * TICK).saturating_sub(self.floor.into()),
            _ => 0,
        }
    }

    /// Returns the kind that an operator expects in an amendment, where a crash counts as an unknown outcome.
    pub(crate) fn status(&self) -> u8 {
        (if self.kind == Kind::InFlight && self.lease_left() == 0 { Kind::Unknown } else { self.kind }) as u8
    }

    /// Returns the record one tick later, or [`NONE`](Self::NONE) if it has expired. Unless `expires` is set, the TTL
    /// decreases only during a lease.
    pub(crate) fn aged(self, expires: bool) -> Self {
        let counts = expires && self.left != FOREVER || self.lease_left() > 0;
        match self.left {
            _ if self.kind == Kind::None || !counts => self,
            1 => Self::NONE,
            left => Self { left: left - 1, ..self },
        }
    }
}

// Hashes one word, because a derived implementation would dominate the run time.
impl Hash for Rec {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self { kind, owner, fence, attempt, fingerprint, origin, left, floor } = *self;
        let floor = u8::try_from(u64::from(floor) / TICK).unwrap_or(u8::MAX);
        let word = [kind as u8, owner, fence, attempt, fingerprint << 4 | origin, left, floor, 0];
        hasher.write_u64(u64::from_le_bytes(word));
    }
}
