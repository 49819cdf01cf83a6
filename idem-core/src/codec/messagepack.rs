//! The MessagePack codec, which is more compact than JSON and can represent more Rust values.
//!
//! Structs are encoded with field names, so that a field with a default can be added later. Types that have both a
//! compact and a human-readable form, such as IP addresses, use the human-readable one, as in JSON. Serde always
//! expects that form when it decodes flattened fields and tagged enums.

use rmp::{Marker, encode};
use rmp_serde::decode::Error;
use rmp_serde::{Deserializer, Serializer};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::depth::MAX_COMPOUNDS;
use super::faithful::{Faithful, Format, Kind, Sink};
use super::{DecodeError, DecodeReason, EncodeError};
use crate::untrusted::RAW_VALUE_KEY;

struct MessagePack;

impl Format for MessagePack {
    const NULL: &'static [u8] = &[0xc0];
    const FLOATS_ARE_BITS: bool = true;

    // Without a length, `rmp_serde` would collect the elements in its own buffer, which bypasses the size limit.
    // Declare an unknown length as 0 instead. `Sink::close` corrects the header once the elements have been counted.
    fn len_to_declare(len: Option<usize>) -> Option<usize> {
        Some(len.unwrap_or(0))
    }

    fn is_reserved_key(written: &[u8]) -> bool {
        matches!(written, [_marker, text @ ..] if text == RAW_VALUE_KEY.as_bytes())
    }

    fn header(kind: Kind, len: usize) -> Vec<u8> {
        // Each element takes at least one byte, so a payload within the size limit never has more than `u32::MAX`
        // elements.
        let len = u32::try_from(len).unwrap_or(u32::MAX);
        let mut header = Vec::new();
        let written = match kind {
            Kind::List => encode::write_array_len(&mut header, len),
            Kind::Map => encode::write_map_len(&mut header, len),
        };
        // Writing to a `Vec` cannot fail.
        written.map_or_else(|_| Vec::new(), |_| header)
    }
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T, max: usize) -> Result<Vec<u8>, EncodeError> {
    // MessagePack lengths have 32 bits, and `rmp_serde` truncates larger ones.
    let sink = Sink::<MessagePack>::new(max.min(usize::try_from(u32::MAX).unwrap_or(usize::MAX)));
    let mut writer = Serializer::new(&sink).with_struct_map().with_human_readable();
    let written = value.serialize(Faithful::new(&mut writer, &sink));
    sink.finish(written.map_err(|_| EncodeError::Serialize))
}

pub(super) fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, DecodeError> {
    check(payload).map_err(|reason| DecodeError::new::<T>(reason, None))?;
    let mut reader = Deserializer::from_read_ref(payload).with_human_readable();
    T::deserialize(&mut reader).map_err(|error| DecodeError::new::<T>(reason(&error), None).caused_by(&error))
}

fn reason(error: &Error) -> DecodeReason {
    match error {
        Error::Utf8Error(_) => DecodeReason::Malformed,
        _ => DecodeReason::OtherType,
    }
}

/// Checks that a payload is exactly one value, is not nested too deeply, and declares no length that exceeds its data.
///
/// This runs before decoding, because `rmp_serde` checks none of the three: it trusts declared lengths, follows enums
/// to any depth, and ignores trailing bytes.
fn check(payload: &[u8]) -> Result<(), DecodeReason> {
    let mut rest = payload;
    // The number of values that remain in the current container (`remaining`) and in each enclosing one (`enclosing`).
    let mut remaining = 1;
    let mut enclosing = Vec::new();
    loop {
        while remaining == 0 {
            let Some(outer) = enclosing.pop() else {
                return if rest.is_empty() { Ok(()) } else { Err(DecodeReason::Malformed) };
            };
            remaining = outer;
        }
        remaining -= 1;
        let [marker] = take(&mut rest)?;
        match content(Marker::from_u8(marker), &mut rest)? {
            Content::Bytes(len) => {
                rest = rest.split_at_checked(len).ok_or(DecodeReason::Truncated)?.1;
            }
            Content::Values(len) if len > rest.len() => return Err(DecodeReason::Truncated),
            Content::Values(_) if enclosing.len() == MAX_COMPOUNDS => return Err(DecodeReason::Malformed),
            Content::Values(len) => enclosing.push(std::mem::replace(&mut remaining, len)),
        }
    }
}

/// The content of a value, after its marker and length.
enum Content {
    Bytes(usize),
    Values(usize),
}

fn content(marker: Marker, rest: &mut &[u8]) -> Result<Content, DecodeReason> {
    let bytes = match marker {
        Marker::Null | Marker::True | Marker::False | Marker::FixPos(_) | Marker::FixNeg(_) => 0,
        Marker::U8 | Marker::I8 => 1,
        Marker::U16 | Marker::I16 | Marker::FixExt1 => 2,
        Marker::FixExt2 => 3,
        Marker::U32 | Marker::I32 | Marker::F32 => 4,
        Marker::FixExt4 => 5,
        Marker::U64 | Marker::I64 | Marker::F64 => 8,
        Marker::FixExt8 => 9,
        Marker::FixExt16 => 17,
        Marker::FixStr(len) => usize::from(len),
        Marker::Str8 | Marker::Bin8 => length::<1>(rest)?,
        Marker::Str16 | Marker::Bin16 => length::<2>(rest)?,
        Marker::Str32 | Marker::Bin32 => length::<4>(rest)?,
        Marker::Ext8 => length::<1>(rest)?.saturating_add(1),
        Marker::Ext16 => length::<2>(rest)?.saturating_add(1),
        Marker::Ext32 => length::<4>(rest)?.saturating_add(1),
        Marker::FixArray(len) => return Ok(Content::Values(usize::from(len))),
        Marker::Array16 => return length::<2>(rest).map(Content::Values),
        Marker::Array32 => return length::<4>(rest).map(Content::Values),
        Marker::FixMap(len) => return Ok(Content::Values(2 * usize::from(len))),
        Marker::Map16 => return length::<2>(rest).map(|len| Content::Values(2 * len)),
        Marker::Map32 => return length::<4>(rest).map(|len| Content::Values(len.saturating_mul(2))),
        Marker::Reserved => return Err(DecodeReason::Malformed),
    };
    Ok(Content::Bytes(bytes))
}

fn length<const WIDTH: usize>(rest: &mut &[u8]) -> Result<usize, DecodeReason> {
    let digits: [u8; WIDTH] = take(rest)?;
    Ok(digits.into_iter().fold(0, |len, digit| len << 8 | usize::from(digit)))
}

fn take<const WIDTH: usize>(rest: &mut &[u8]) -> Result<[u8; WIDTH], DecodeReason> {
    let (taken, remainder) = rest.split_first_chunk().ok_or(DecodeReason::Truncated)?;
    *rest = remainder;
    Ok(*taken)
}
