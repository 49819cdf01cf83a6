//! What the records that number provider keys hold.

use serde::{Deserialize, Serialize};

use crate::identity::Identity;
use crate::record::Fence;

/// The value of a counter, a mark or a finding, ordered by `number` first. This format is stored, and therefore frozen.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Generation {
    /// The number of the current key, or in a mark, of the failed one. A finding does not use it.
    pub(crate) number: u32,
    /// In a counter, the fencing token up to which declines and findings have been applied. In a mark, that of the
    /// failed attempt, and in a finding, its own.
    pub(crate) fence: u64,
}

/// A counter as an attempt has written it, before a request with a key other than the first.
///
/// If that request leaves the call blocked, a lookup needs the key's number however late it comes. The counter
/// therefore has a horizon whenever the call's own record does.
pub(crate) struct SentCounter {
    pub(crate) identity: Identity,
    pub(crate) fence: Fence,
    pub(crate) generation: Generation,
}
