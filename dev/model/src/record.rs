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

/// The record, its token replaced by the worker that made it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rec {
    pub(crate) kind: Kind,
    /// Whose token, or whose result, it holds.
    pub(crate) owner: u8,
    pub(crate) fence: u8,
    pub(crate) attempt: u8,
    /// [`OPEN`] where the next claim binds its own.
    pub(crate) fingerprint: u8,
    pub(crate) origin: u8,
    /// What is left of its life, in ticks.
    pub(crate) left: u8,
    /// The lease's end, in milliseconds of remaining life.
    pub(crate) floor: u16,
}

/// The owner of a record with a token that is none of the workers'.
pub(crate) const NOBODY: u8 = 3;
/// One who comes by and is not seen again.
pub(crate) const STRANGER: u8 = 4;
/// Whose result a person's is.
pub(crate) const OPERATOR: u8 = 5;

/// The fingerprint of a record that is bound to none.
pub(crate) const OPEN: u8 = 2;
/// The fingerprint that matches every call.
pub(crate) const ANY: u8 = 3;
/// The floor of a withdrawn takeover.
pub(crate) const WITHDRAWN: u16 = u16::MAX;
/// The life of a record that outlives every world.
pub(crate) const FOREVER: u8 = u8::MAX;

impl Rec {
    pub(crate) const NONE: Self =
        Self { kind: Kind::None, owner: 0, fence: 0, attempt: 0, fingerprint: 0, origin: 0, left: 0, floor: 0 };

    /// What is left of the lease by the server's count, in milliseconds.
    pub(crate) fn lease_left(&self) -> u64 {
        match self.kind {
            Kind::InFlight => (u64::from(self.left) * TICK).saturating_sub(self.floor.into()),
            _ => 0,
        }
    }

    /// The kind as an operator names it, for whom a crash is an unknown outcome.
    pub(crate) fn status(&self) -> u8 {
        (if self.kind == Kind::InFlight && self.lease_left() == 0 { Kind::Unknown } else { self.kind }) as u8
    }

    /// A tick later; nothing if its life is over then. Where nothing expires only a lease counts.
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
