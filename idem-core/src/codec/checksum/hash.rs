//! The hash functions of the checksums.

/// 2^64 divided by the golden ratio.
const GOLDEN: u64 = 0x9e37_79b9_7f4a_7c15;

/// Combines two numbers with the finalizer of `SplitMix64`, so that sums of the results collide only by chance.
#[inline]
pub(super) const fn mix(first: u64, second: u64) -> u64 {
    let bits = first.wrapping_add(1).wrapping_mul(GOLDEN) ^ second;
    let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

/// Hashes eight bytes at a time. The result must pass through [`mix`] before it is added to a sum.
#[inline]
pub(super) fn hash(bytes: &[u8]) -> u64 {
    let absorb = |state: u64, word: u64| (state.rotate_left(23) ^ word).wrapping_mul(GOLDEN);
    let (words, rest) = bytes.as_chunks();
    let state = words.iter().fold(bytes.len() as u64, |state, word| absorb(state, u64::from_le_bytes(*word)));
    // The last eight bytes include the rest, and take one load.
    let last = bytes.last_chunk().map(|word| u64::from_le_bytes(*word));
    absorb(state, last.unwrap_or_else(|| rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))))
}

pub(super) fn unordered_hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| sum.wrapping_add(mix(0, u64::from(*byte))))
}
