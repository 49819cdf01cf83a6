//! Limits how deeply a result is nested.

use crate::untrusted::MAX_DEPTH;

/// The most levels of lists and maps that a codec decodes. `serde_json` stops one level sooner.
pub(super) const MAX_COMPOUNDS: usize = 128;

/// How many values enclose the one that is being encoded.
#[derive(Clone, Copy, Default)]
pub(super) struct Depth {
    levels: usize,
    /// The levels that appear in the payload. Encoding stops at those that could not be decoded, because their stack
    /// frames are much larger than those of a wrapper.
    compounds: usize,
}

impl Depth {
    /// Returns the depth inside a `Some` or a newtype.
    pub(super) const fn in_wrapper(self) -> Self {
        Self { levels: self.levels + 1, ..self }
    }

    /// Returns the depth inside a list, a map, a struct or a variant.
    pub(super) const fn in_compound(self) -> Self {
        Self { levels: self.levels + 1, compounds: self.compounds + 1 }
    }

    pub(super) const fn is_excessive(self) -> bool {
        self.levels > MAX_DEPTH || self.compounds > MAX_COMPOUNDS
    }
}
