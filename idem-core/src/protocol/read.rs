//! `read`: return a whole record, including its result.

use crate::record::{Corrupt, Record};

use super::{InspectReply, Stored, inspect};

/// The reply to [`Engine::read`](crate::Engine::read) and [`Store::read`](crate::Store::read).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reading {
    /// The status of the record.
    pub reply: InspectReply,
    /// The record, unless it is absent or cannot be parsed.
    pub record: Option<Record>,
    /// Whether a call in an open transaction holds the key. Its claim and result are invisible until it commits.
    pub is_locked: bool,
}

impl From<Corrupt> for Reading {
    fn from(corrupt: Corrupt) -> Self {
        Self { reply: InspectReply::Corrupt(corrupt), record: None, is_locked: false }
    }
}

/// Returns a stored record together with its status.
#[must_use]
pub fn read(stored: Option<Stored<'_>>) -> Reading {
    let stored = stored.filter(|stored| !stored.is_tombstone());
    Reading { reply: inspect(stored), record: stored.map(|stored| stored.record.clone()), is_locked: false }
}
