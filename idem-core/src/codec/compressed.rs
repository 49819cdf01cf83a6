//! Compressed payloads: the letter of the inner codec, followed by one zstd frame.

use std::cell::RefCell;
use std::io;

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::{compress_bound, get_frame_content_size};

/// The largest payload that is compressed or decompressed. This is part of the format and independent of the reader's
/// policy, so that lowering `max_result` leaves stored results readable.
pub(super) const LIMIT: usize = 64 << 20;

/// The zstd level. Compression runs on the caller's task, so speed matters more than the last few percent of size.
const LEVEL: i32 = 1;

// The zstd contexts are reused, because creating one costs more than compressing a typical result.
thread_local! {
    static COMPRESSOR: RefCell<io::Result<Compressor<'static>>> = RefCell::new(compressor());
    static DECOMPRESSOR: RefCell<io::Result<Decompressor<'static>>> = RefCell::new(Decompressor::new());
}

fn compressor() -> io::Result<Compressor<'static>> {
    let mut compressor = Compressor::new(LEVEL)?;
    compressor.include_checksum(true)?;
    Ok(compressor)
}

/// Compresses a payload of the codec `letter` into at most `max` bytes. Returns `None` above [`LIMIT`], or if the result
/// does not fit, which zstd reports as soon as the buffer is full.
pub(crate) fn pack(letter: u8, payload: &[u8], max: usize) -> Option<Vec<u8>> {
    if payload.len() > LIMIT {
        return None;
    }
    let mut packed = vec![letter; max.min(1 + compress_bound(payload.len()))];
    let frame = packed.get_mut(1..)?;
    let length = COMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut().ok()?.compress_to_buffer(payload, frame).ok())?;
    packed.truncate(1 + length);
    packed.shrink_to_fit();
    Some(packed)
}

/// Reverses [`pack`]. Returns `None` for a corrupt frame and, without allocating, for one above [`LIMIT`].
pub(super) fn unpack(packed: &[u8]) -> Option<(u8, Vec<u8>)> {
    let (&letter, frame) = packed.split_first()?;
    let size = usize::try_from(get_frame_content_size(frame).ok()??).ok().filter(|size| *size <= LIMIT)?;
    let payload = DECOMPRESSOR.with_borrow_mut(|zstd| zstd.as_mut().ok()?.decompress(frame, size).ok())?;
    Some((letter, payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_applies_in_both_directions() {
        let zeros = vec![0; LIMIT + 1];
        assert_eq!(pack(b'b', &zeros, LIMIT), None);
        let oversized = [&b"b"[..], &zstd::bulk::compress(&zeros, LEVEL).unwrap()].concat();
        assert!(unpack(&oversized).is_none());
        assert_eq!(unpack(&pack(b'b', &zeros[1..], 1 << 20).unwrap()).unwrap().1.len(), LIMIT);
    }

    #[test]
    fn a_corrupt_frame_never_yields_different_bytes() {
        let text = br#"{"amount":4200,"currency":"eur"}"#.repeat(20);
        let packed = pack(b'j', &text, LIMIT).unwrap();
        for index in 1..packed.len() {
            assert_eq!(unpack(&packed[..index]), None, "truncated at {index}");
            for bit in 0..8 {
                let mut corrupt = packed.clone();
                corrupt[index] ^= 1 << bit;
                assert!(unpack(&corrupt).is_none_or(|(_, read)| read == text), "byte {index}, bit {bit}");
            }
        }
        assert_eq!(unpack(&packed), Some((b'j', text)));
    }
}
