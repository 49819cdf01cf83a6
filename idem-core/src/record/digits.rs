//! Encodes numbers as fixed-width text that sorts in numeric order.
//!
//! Lua numbers are doubles, which lose precision above 2^53, so numbers are passed to scripts as text. The alphabet is
//! URL-safe base64 in ASCII order, so a script can compare and increment the text byte by byte (`lua/claim.lua`).

/// The digits, in ASCII order.
pub(crate) const ALPHABET: &[u8; 64] = b"-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz";

const BITS: usize = 6;
const INVALID: u8 = u8::MAX;

const VALUES: [u8; 256] = {
    let mut values = [INVALID; 256];
    let mut digit = 0;
    while digit < 64 {
        values[ALPHABET[digit as usize] as usize] = digit;
        digit += 1;
    }
    values
};

/// Encodes `value` as exactly `N` digits, most significant first.
pub(crate) fn write<const N: usize>(value: u128) -> [u8; N] {
    std::array::from_fn(|index| ALPHABET[(value >> (BITS * (N - 1 - index)) & 0x3f) as usize])
}

/// Decodes a number. Returns `None` if `text` contains an invalid digit or the number exceeds 128 bits.
pub(crate) fn read(text: &[u8]) -> Option<u128> {
    text.iter().try_fold(0_u128, |value, &byte| {
        let digit = VALUES[byte as usize];
        let fits = digit != INVALID && value <= u128::MAX >> BITS;
        fits.then(|| value << BITS | u128::from(digit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_alphabet_is_in_ascii_order() {
        assert!(ALPHABET.is_sorted_by(|a, b| a < b));
    }

    proptest! {
        #[test]
        fn text_reads_back_as_the_number(value: u128) {
            prop_assert_eq!(read(&write::<22>(value)), Some(value));
        }

        #[test]
        fn text_sorts_as_the_numbers_do(a: u64, b: u64) {
            let text_a = write::<11>(a.into());
            let text_b = write::<11>(b.into());
            prop_assert_eq!(text_a.cmp(&text_b), a.cmp(&b));
        }
    }

    #[test]
    fn invalid_digits_and_overflow_fail_to_parse() {
        assert_eq!(read(b"--:"), None);
        assert_eq!(read("é".as_bytes()), None);
        assert_eq!(read(&[b'z'; 22]), None);
    }
}
