//! Compression of stored results.

use super::Kept;
use crate::codec::{Codec, DecodeError, compressed, decompress};

impl Kept {
    /// Compresses a payload that exceeds `threshold`, unless that would not make it smaller.
    pub(crate) fn compressed_above(self, threshold: Option<usize>) -> Self {
        let is_large = threshold.is_some_and(|threshold| self.payload.len() > threshold);
        let codec = self.codec.filter(|codec| *codec != Codec::Compressed && is_large);
        match codec.and_then(|codec| compressed::pack(codec.letter(), &self.payload, usize::MAX)) {
            Some(packed) if packed.len() < self.payload.len() => {
                Self { codec: Some(Codec::Compressed), payload: packed.into(), ..self }
            }
            _ => self,
        }
    }

    /// Returns the result with its original codec and payload. An uncompressed result is returned unchanged.
    ///
    /// # Errors
    ///
    /// Fails if the payload is corrupt, would exceed 64 MiB, or uses a codec that this build lacks.
    pub fn decompressed(self) -> Result<Self, DecodeError> {
        if self.codec != Some(Codec::Compressed) {
            return Ok(self);
        }
        let (codec, payload) = decompress::<Self>(&self.payload)?;
        Ok(Self { codec: Some(codec), payload: payload.into(), ..self })
    }
}
