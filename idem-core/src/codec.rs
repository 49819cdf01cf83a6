//! Encodes results for the store, and decodes them for replay.
//!
//! A duplicate should receive the same value as the first call. Encoding therefore rejects values that the format
//! cannot represent (see [`EncodeError`]), and `Codec::verify` decodes the payload and compares the result with the
//! original before it is stored.

mod checksum;
#[cfg(feature = "compression")]
pub(crate) mod compressed;
mod depth;
mod difference;
mod faithful;
mod fraction;
mod json;
mod limit;
#[cfg(feature = "messagepack")]
mod messagepack;

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::limit::SizeLimit;

/// The serialization format of a stored result.
///
/// A duplicate receives what `Deserialize` reads from the payload. Test your types with [`replayed`](Self::replayed).
///
/// Another crate's Cargo features can change that payload. For example, a build without `time/serde-human-readable`
/// cannot read the dates that a build with it has stored. idem itself enables `serde_json/float_roundtrip`, so your
/// whole program parses floats exactly, and somewhat more slowly.
///
/// Neither format records the width of an integer. In a `bson::Document`, a small `Int64` can therefore be replayed as
/// an `Int32`, on which `get_i64` fails. Return a struct with an `i64` field instead.
///
/// # Results that are not stored
///
/// idem decodes each result before storing it, and does not store:
///
/// - a result that does not fit in [`max_result`](crate::Policy::max_result), or that fails to deserialize;
/// - a result that is [nested too deeply](EncodeError::TooDeep);
/// - `Some(None)` and similar values, which would be replayed as `None`;
/// - with JSON, a value that contains NaN, infinity, a map with compound keys, or a `u128` inside an internally tagged
///   enum;
/// - a map with the key that `serde_json` [reserves](EncodeError::ReservedKey);
/// - a [lossy result](#lossy-results).
///
/// The original caller still receives the value, [`Outcome::is_recorded`](crate::Outcome::is_recorded) is `false`, and
/// the reason is logged. Duplicates fail with [`ResultNotKept`](crate::ErrorKind::ResultNotKept) and do not run.
///
/// # Lossy results
///
/// A result is lossy if it decodes as a different value. For example, a `#[serde(skip_deserializing)]` field becomes
/// its default, and an untagged enum becomes the first variant that fits. idem serializes the decoded value and
/// compares it with the original. If they differ, idem does not store the result, logs a warning, and counts it in
/// [`LOSSY_RESULTS`](crate::metrics::LOSSY_RESULTS). It checks an error that [`keep`](crate::Errors::keep) selects in
/// the same way.
///
/// | Cause | Remedy |
/// |---|---|
/// | A `#[serde(skip_deserializing)]` field, such as the `id` of a SeaORM model | Return a type that deserializes the field |
/// | An untagged enum in which an earlier variant also fits | Tag the enum, or list the variant with more fields first |
/// | An untagged enum with variants for both bytes and text, which can each be read as the other | Tag the enum |
/// | An optional field with different names for serializing and deserializing | Add the serialized name as an `alias` |
/// | A prost message that contains a map and is encoded as Base64 | Generate it with `btree_map` |
///
/// The comparison takes longer if a result is lossy or has a random encoding, such as an encrypted field. A map of
/// 250 KiB is then five times slower to store.
///
/// Rounding noise is no loss, so `rust_decimal::serde::float` and `serde_with`'s `DurationSecondsWithFrac` are replayed. A
/// float or a decimal in a string may be off by 2e-15 of its size, and an `f32` by 5e-7. Either may also be off by one
/// nanosecond in seconds, milliseconds or microseconds, unless it becomes zero. The comparison cannot see the unit, so it
/// also accepts 12.341 as 12.34.
///
/// The warning names the field as it is serialized. Serde presents the fields of a struct that uses `flatten` as map
/// keys, which may be data, so the warning names the enclosing field instead, if there is one.
///
/// The comparison does not detect:
///
/// - data that `Serialize` omits or rounds, such as a `#[serde(skip)]` field, which is replayed as its default;
/// - a secret that serializes as a mask, which is replayed as that mask;
/// - a change in the order of elements, because sets and maps have no fixed order;
/// - a string whose characters change places, such as a date that is written day first and read month first;
/// - a change in a field whose encoding is random, such as an encrypted one. In a list or a tuple, that also hides a
///   field of the same name in another variant, in a struct of the same name, or behind `flatten`;
/// - the wrong variant of an untagged enum that is nested in the result, if both variants serialize the same fields and
///   do not wrap different structs.
///
/// It also refuses a value that is equal but serializes differently, such as a `HashMap` that is first encoded as
/// Base64, or a deadline that is written as the time that remains.
///
/// The comparison calls `Serialize` once more on each value. If it finds a difference, as it does for every random
/// encoding, it calls `Serialize` another two times on each.
///
/// A `Serialize` impl that panics on the decoded value counts as a difference. If your process aborts or exits on a
/// panic, it does so before the result is stored, which is a crash of the call.
///
/// # `arbitrary_precision`
///
/// If any crate in your build enables this feature of `serde_json`, then `12.0` in a tagged enum or a flattened field
/// can be replayed as `12`. Decoding then also serializes the decoded value, before the write and on each replay, so
/// `Serialize` must not panic on it.
///
/// A result that contains a float may also be decoded through a `serde_json::Value`, for example if it has a `HashMap`
/// or a tagged enum. Its replay can then sort the keys of an `IndexMap` or a `RawValue`, and reformat the latter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Codec {
    /// Compact JSON, which is readable in `redis-cli`.
    #[default]
    Json,
    /// MessagePack with named struct fields (feature `messagepack`). It is more compact, especially for binary data,
    /// and supports non-finite floats and arbitrary map keys.
    #[cfg(feature = "messagepack")]
    MessagePack,
    /// Raw bytes, used automatically by types with their own encoding, such as HTTP responses. Do not select it as an
    /// engine's codec, because it cannot encode serde types.
    Bytes,
    /// The payload of another codec, compressed with zstd because it exceeded [`max_result`](crate::Policy::max_result) or
    /// [`compress_above`](crate::Policy::compress_above). As an engine's codec, it stores every result as compressed JSON, even if that is larger.
    #[cfg(feature = "compression")]
    Compressed,
}

impl Codec {
    /// Returns the letter that identifies the codec in a record header.
    #[doc(hidden)]
    #[must_use]
    pub const fn letter(self) -> u8 {
        match self {
            Self::Json => b'j',
            #[cfg(feature = "messagepack")]
            Self::MessagePack => b'm',
            Self::Bytes => b'b',
            #[cfg(feature = "compression")]
            Self::Compressed => b'x',
        }
    }

    /// Returns the codec for a header letter, or `None` if this build does not support it.
    #[doc(hidden)]
    #[must_use]
    pub const fn from_letter(letter: u8) -> Option<Self> {
        match letter {
            b'j' => Some(Self::Json),
            #[cfg(feature = "messagepack")]
            b'm' => Some(Self::MessagePack),
            b'b' => Some(Self::Bytes),
            #[cfg(feature = "compression")]
            b'x' => Some(Self::Compressed),
            _ => None,
        }
    }

    /// Encodes a value, rejecting it if it exceeds `max` bytes or cannot be represented without loss.
    ///
    /// Encoding stops at the limit, so an oversized value does not cause a large allocation.
    ///
    /// # Errors
    ///
    /// Returns any [`EncodeError`] except [`Unreadable`](EncodeError::Unreadable) and [`Lossy`](EncodeError::Lossy).
    pub fn encode<T>(self, value: &T, max: usize) -> Result<Vec<u8>, EncodeError>
    where
        T: Serialize + ?Sized,
    {
        match self {
            Self::Json => json::encode(value, max),
            #[cfg(feature = "messagepack")]
            Self::MessagePack => messagepack::encode(value, max),
            Self::Bytes => Err(EncodeError::Serialize),
            #[cfg(feature = "compression")]
            Self::Compressed => {
                let max = max.min(compressed::LIMIT);
                compressed::pack(Self::Json.letter(), &json::encode(value, max)?, max)
                    .ok_or(EncodeError::TooLarge { max })
            }
        }
    }

    /// Encodes and decodes `value`, returning what a duplicate would receive. Use it to test that a type round-trips.
    ///
    /// ```
    /// use idem::Codec;
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    /// struct Receipt {
    ///     order: String,
    ///     cents: u64,
    /// }
    ///
    /// let receipt = Receipt { order: "order-7".to_owned(), cents: 1999 };
    /// assert_eq!(Codec::Json.replayed(&receipt), Ok(receipt));
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`EncodeError`] if duplicates would fail with [`ResultNotKept`](crate::ErrorKind::ResultNotKept).
    /// [`Policy::max_result`](crate::Policy::max_result) is not checked.
    pub fn replayed<T>(self, value: &T) -> Result<T, EncodeError>
    where
        T: Serialize + DeserializeOwned,
    {
        self.verify(value, &self.encode(value, usize::MAX)?)
    }

    /// Encodes a result, and compresses it if it exceeds `limit`. Returns the codec and the payload to store.
    ///
    /// Only a result that fits is verified, because that takes the most time.
    pub(crate) fn encode_result<T>(self, value: &T, limit: SizeLimit) -> Result<(Self, Vec<u8>), EncodeError>
    where
        T: Serialize + DeserializeOwned,
    {
        let format = self.format();
        let payload = format.encode(value, limit.encoded());
        let payload =
            payload.map_err(|error| if let EncodeError::TooLarge { .. } = error { limit.exceeded() } else { error })?;
        #[cfg(feature = "compression")]
        let packed = if self == Self::Compressed || payload.len() > limit.stored() {
            Some(compressed::pack(format.letter(), &payload, limit.stored()).ok_or(limit.exceeded())?)
        } else {
            None
        };
        format.verify(value, &payload)?;
        #[cfg(feature = "compression")]
        if let Some(packed) = packed {
            return Ok((Self::Compressed, packed));
        }
        Ok((self, payload))
    }

    /// Returns the codec that this one applies before any compression.
    fn format(self) -> Self {
        match self {
            #[cfg(feature = "compression")]
            Self::Compressed => Self::Json,
            format => format,
        }
    }

    /// Decodes the `payload` of `value` once, so that an unreadable or lossy one is never stored.
    fn verify<T: Serialize + DeserializeOwned>(self, value: &T, payload: &[u8]) -> Result<T, EncodeError> {
        let replayed = self.decode_checked(payload).map_err(EncodeError::Unreadable)?;
        difference::require_equal(value, &replayed)?;
        Ok(replayed)
    }

    /// Decodes a payload.
    ///
    /// Malformed input does not cause a panic or an unbounded allocation, unless the type's `Deserialize` impl does.
    ///
    /// # Errors
    ///
    /// Returns [`DecodeError`] if the payload is malformed or has a different type.
    pub fn decode<T: DeserializeOwned>(self, payload: &[u8]) -> Result<T, DecodeError> {
        // Without `Serialize`, the value cannot be compared with its payload.
        self.decode_with(payload, |_, _| false)
    }

    /// Decodes a stored result. Under `serde_json/arbitrary_precision`, which can make serde misread floats, this
    /// encodes the value again and compares it with `payload` to detect a misreading.
    pub(crate) fn decode_checked<T: Serialize + DeserializeOwned>(self, payload: &[u8]) -> Result<T, DecodeError> {
        self.decode_with(payload, json::round_trips)
    }

    fn decode_with<T: DeserializeOwned>(
        self,
        payload: &[u8],
        is_exact: fn(&T, &[u8]) -> bool,
    ) -> Result<T, DecodeError> {
        match self {
            Self::Json => json::decode(payload, is_exact),
            #[cfg(feature = "messagepack")]
            Self::MessagePack => messagepack::decode(payload),
            Self::Bytes => Err(DecodeError::new::<T>(DecodeReason::OtherType, None)),
            #[cfg(feature = "compression")]
            Self::Compressed => {
                decompress::<T>(payload).and_then(|(codec, payload)| codec.decode_with(&payload, is_exact))
            }
        }
    }
}

/// Returns the inner codec and payload of a compressed `T`.
#[cfg(feature = "compression")]
pub(crate) fn decompress<T>(packed: &[u8]) -> Result<(Codec, Vec<u8>), DecodeError> {
    let error = |reason| DecodeError::new::<T>(reason, None);
    let (letter, payload) = compressed::unpack(packed).ok_or_else(|| error(DecodeReason::Malformed))?;
    match Codec::from_letter(letter) {
        Some(Codec::Compressed) => Err(error(DecodeReason::Malformed)),
        Some(codec) => Ok((codec, payload)),
        None => Err(error(DecodeReason::UnknownCodec)),
    }
}

/// The reason why a value cannot be stored. It never includes the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// JSON cannot represent NaN or infinity.
    #[error("NaN and infinite floats cannot be stored as JSON")]
    NonFiniteFloat,
    /// Values such as `Some(None)` and `Some(())` serialize as `null` and would be replayed as `None`.
    #[error("a `Some` that serializes as null would be replayed as `None`")]
    SomeOfNull,
    /// JSON map keys must be strings, numbers, booleans or unit variants.
    #[error("JSON map keys must serialize as strings")]
    KeyNotText,
    /// The payload is larger than allowed.
    #[error(
        "the result does not fit in {max} bytes, which is `max_result` or the store's own limit; a function can return \
         binary data as `Bytes` with `Codec::MessagePack` once every process has that feature, and anything larger \
         belongs in an object store; see \"A large result\" in the manual's recipes"
    )]
    TooLarge {
        /// The largest payload allowed.
        max: usize,
    },
    /// The value has more than 128 levels of lists, maps, structs and variants, or more than 512 levels if each newtype
    /// and `Some` counts too. With JSON, a value with exactly 128 levels is [`Unreadable`](Self::Unreadable).
    #[error("the value is nested too deeply")]
    TooDeep,
    /// The type's `Serialize` failed. Its message is discarded, because it may quote the value.
    #[error("the type's `Serialize` failed")]
    Serialize,
    /// The type's `Deserialize` cannot read what its `Serialize` writes.
    #[error("the payload cannot be read back")]
    Unreadable(#[source] DecodeError),
    /// A map has the key `$serde_json::private::RawValue`. `serde_json::Value` would parse its value as another
    /// document, which can overflow the stack.
    #[error("a map has the key that `serde_json` reserves for `RawValue`")]
    ReservedKey,
    /// The payload [decodes as a different value](Codec#lossy-results).
    #[error("the value changes when it is deserialized")]
    #[non_exhaustive]
    Lossy {
        /// The name of the value's type.
        type_name: &'static str,
        /// The field that differs as `Type.field`, if it is known.
        field: Option<String>,
    },
}

impl EncodeError {
    /// Returns the field that `Deserialize` requires but `Serialize` does not write, if that is the cause.
    pub(crate) fn missing_field(&self) -> Option<&str> {
        match self {
            Self::Unreadable(error) => error.missing_field.as_deref(),
            _ => None,
        }
    }
}

/// An error decoding a stored result. It includes the type, the reason and the position in JSON, but no data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not readable as `{type_name}`: {reason}{place}", place = Place(*place))]
pub struct DecodeError {
    type_name: &'static str,
    reason: DecodeReason,
    place: Option<(usize, usize)>,
    missing_field: Option<Box<str>>,
}

impl DecodeError {
    /// Creates an error for the type `T`. It omits the codec's message, which may quote data.
    #[doc(hidden)]
    #[must_use]
    pub fn new<T>(reason: DecodeReason, place: Option<(usize, usize)>) -> Self {
        Self { type_name: std::any::type_name::<T>(), reason, place, missing_field: None }
    }

    /// Takes the name of a missing field from serde's message. The name is safe to show, because it comes from the
    /// type's definition and not from the stored data.
    fn caused_by(mut self, cause: &dyn fmt::Display) -> Self {
        let message = cause.to_string();
        self.missing_field =
            message.strip_prefix("missing field `").and_then(|rest| Some(rest.split_once('`')?.0.into()));
        self
    }

    /// Returns a clause that names the missing field and the fix, or an empty string if no field is missing.
    pub(crate) fn advice(&self) -> String {
        let advice = |field| {
            format!(
                "; it lacks the field `{field}`; if that field was renamed, add \
                 `#[serde(rename = \"OLD_NAME\", alias = \"{field}\")]`; use `#[serde(default)]` only for a new field"
            )
        };
        self.missing_field.as_ref().map_or_default(advice)
    }

    /// Creates the error that is returned when a record holds a stored error, but the operation does not use `keep`.
    pub(crate) fn error_kept<E>() -> Self {
        Self::new::<E>(DecodeReason::ErrorKept, None)
    }

    /// Returns the name of the expected type.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        self.type_name
    }

    /// Returns the reason why decoding failed.
    #[must_use]
    pub const fn reason(&self) -> DecodeReason {
        self.reason
    }
}

/// The reason why a payload cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DecodeReason {
    /// The payload is truncated.
    Truncated,
    /// The payload is malformed or nested more than 128 levels deep.
    Malformed,
    /// The payload has a different type, usually because a deploy changed the return type.
    OtherType,
    /// The payload is an error, stored by an earlier deploy or an operator, but the operation does not use `keep`.
    ErrorKept,
    /// The payload is compressed, and this build lacks its inner codec.
    UnknownCodec,
}

impl fmt::Display for DecodeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownCodec => "its codec is not enabled in this build",
            Self::Truncated => "it is truncated",
            Self::Malformed => "it is malformed",
            Self::OtherType => "it has a different type",
            Self::ErrorKept => "it is a stored error, but the operation does not use `keep`",
        })
    }
}

/// A line and a column, if they are known.
struct Place(Option<(usize, usize)>);

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.map_or(Ok(()), |(line, column)| write!(f, " at line {line}, column {column}"))
    }
}
