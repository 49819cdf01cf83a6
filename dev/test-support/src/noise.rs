//! Data that does not compress.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// Returns the same `length` random bytes each time, which stand in for a file such as a PDF.
#[must_use]
pub fn noise(length: usize) -> Vec<u8> {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    (0_u64..).flat_map(|index| hasher.hash_one(index).to_le_bytes()).take(length).collect()
}
