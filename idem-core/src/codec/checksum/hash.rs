//! The hash functions of the checksums.

use rapidhash::v3::{DEFAULT_RAPID_SECRETS, rapidhash_v3_nano_inline};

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

/// Hashes bytes.
#[inline]
pub(super) const fn hash(bytes: &[u8]) -> u64 {
    // The first parameter enables the final step, without which "10" and "100" have the same hash.
    rapidhash_v3_nano_inline::<true, false>(bytes, &DEFAULT_RAPID_SECRETS)
}

/// Folds an integer into 64 bits, which takes almost no work unless it is signed or wider. The result must pass through
/// [`mix`] before it is added to a sum.
#[inline]
#[expect(clippy::cast_possible_truncation, reason = "each half is used")]
pub(super) const fn fold(integer: u128) -> u64 {
    integer as u64 ^ mix(0, (integer >> 64) as u64)
}

pub(super) fn unordered_hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |sum, byte| sum.wrapping_add(mix(0, u64::from(*byte))))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::{fold, hash};

    #[test]
    fn similar_strings_have_different_hashes() {
        let numbers = (0..100_000).map(|number| number.to_string());
        let runs = (0..300).flat_map(|length| ["\0", "A", "0"].map(|text| text.repeat(length)));
        let texts: HashSet<_> = numbers.chain(runs).collect();
        let hashes: HashSet<_> = texts.iter().map(|text| hash(text.as_bytes())).collect();
        assert_eq!(hashes.len(), texts.len());
    }

    #[test]
    fn integers_near_powers_of_two_are_folded_differently() {
        let near_powers = (0..127).flat_map(|exponent| (-3..=3).map(move |offset| (1_i128 << exponent) + offset));
        let integers: HashSet<_> = near_powers.flat_map(|integer| [integer, -integer]).collect();
        let folded: HashSet<_> = integers.iter().map(|integer| fold(integer.cast_unsigned())).collect();
        assert_eq!(folded.len(), integers.len());
    }
}
