//! How large a result may be, before and after compression.

use super::EncodeError;

/// A result that exceeds its limit by more than this factor is not compressed. That bounds the time and memory that it
/// takes to encode and to replay.
#[cfg(feature = "compression")]
const MAX_RATIO: usize = 8;

/// The limits on the size of one result. Not public API.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct SizeLimit {
    /// The policy's [`max_result`](crate::Policy::max_result).
    pub max_result: usize,
    /// The store's [`max_payload`](crate::Store::max_payload).
    pub(crate) max_payload: usize,
    /// Whether the policy has `compress_above`, which compresses any result within `max_result`, however small the
    /// store's limit is.
    #[cfg(feature = "compression")]
    pub(crate) has_threshold: bool,
}

impl SizeLimit {
    pub(crate) const NONE: Self = Self {
        max_result: usize::MAX,
        max_payload: usize::MAX,
        #[cfg(feature = "compression")]
        has_threshold: false,
    };

    /// Returns the size of the largest payload that can be stored.
    pub(super) fn stored(self) -> usize {
        self.max_result.min(self.max_payload)
    }

    /// Returns the size at which encoding stops, because not even compression may make the result fit.
    pub(super) fn encoded(self) -> usize {
        cfg_select! {
            feature = "compression" => {
                let compressible = self.stored().saturating_mul(MAX_RATIO).min(super::compressed::LIMIT);
                compressible.max(if self.has_threshold { self.max_result } else { self.stored() })
            }
            _ => { self.stored() }
        }
    }

    pub(crate) fn exceeded(self) -> EncodeError {
        EncodeError::TooLarge { max: self.stored() }
    }
}
