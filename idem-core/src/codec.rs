//! Encodes results for the store, and decodes them for repeats.
//!
//! A repeat gets the same value as the first call, or the value isn't kept. So encoding refuses values that would come back
//! changed (see [`EncodeError`]), and `Codec::encode_kept` reads the payload once before it is kept.
//!
//! A codec can't see fields with `#[serde(skip)]`, which come back as their default, or which variant an untagged enum had.

#[cfg(feature = "compression")]
pub(crate) mod compressed;
mod faithful;
mod json;
#[cfg(feature = "messagepack")]
mod messagepack;

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The form of a payload. The record's header names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Codec {
    /// JSON, without white space: readable in `redis-cli`.
    #[default]
    Json,
    /// MessagePack (with the feature `messagepack`): smaller, above all for bytes, and it keeps more: any float, and maps
    /// with any keys. Structs are written with the names of their fields.
    #[cfg(feature = "messagepack")]
    MessagePack,
    /// The bytes of a type that writes itself, such as an HTTP response. Such types use it whatever the engine's codec is. It is
    /// none for an engine: serde can't write it, so nothing else would be kept.
    Bytes,
    /// The payload of another codec, compressed with zstd by [`Policy::compress_above`](crate::Policy::compress_above).
    /// As an engine's codec, it stores every result as compressed JSON, even if that is larger.
    #[cfg(feature = "compression")]
    Compressed,
}

impl Codec {
    /// The letter that names the codec in a record's header.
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

    /// The codec that a record's header names; `None` for one that this release does not know, or was built without.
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

    /// Encodes a value, if it fits into `max` bytes and can come back unchanged.
    ///
    /// Encoding stops after `max` bytes, so a result that is too large costs no more memory than any other.
    ///
    /// # Errors
    ///
    /// See [`EncodeError`]; all but [`Unreadable`](EncodeError::Unreadable).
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
                let packed = compressed::pack(Self::Json.letter(), &json::encode(value, max)?);
                packed.filter(|packed| packed.len() <= max).ok_or(EncodeError::TooLarge { max })
            }
        }
    }

    /// The value that repeats would get. Use it in a test: the compiler can't tell whether a type comes back unchanged.
    ///
    /// ```
    /// use idem_core::Codec;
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
    /// [`EncodeError`], if repeats would get [`ResultNotKept`](crate::ErrorKind::ResultNotKept) instead. The limit
    /// [`Policy::max_result`](crate::Policy::max_result) isn't checked here.
    pub fn replayed<T>(self, value: &T) -> Result<T, EncodeError>
    where
        T: Serialize + DeserializeOwned,
    {
        let payload = self.encode_kept(value, usize::MAX)?;
        self.decode(&payload).map_err(EncodeError::Unreadable)
    }

    /// Encodes a value and reads it back once, so that no unreadable payload is kept.
    ///
    /// # Errors
    ///
    /// See [`EncodeError`].
    pub(crate) fn encode_kept<T>(self, value: &T, max: usize) -> Result<Vec<u8>, EncodeError>
    where
        T: Serialize + DeserializeOwned,
    {
        let payload = self.encode(value, max)?;
        match self.decode::<T>(&payload) {
            Ok(_) => Ok(payload),
            Err(why) => Err(EncodeError::Unreadable(why)),
        }
    }

    /// Reads a payload back.
    ///
    /// This neither panics nor allocates more than the bytes justify, unless the type's own `Deserialize` does.
    ///
    /// # Errors
    ///
    /// [`DecodeError`], if the payload has another format or another type.
    pub fn decode<T: Serialize + DeserializeOwned>(self, payload: &[u8]) -> Result<T, DecodeError> {
        match self {
            Self::Json => json::decode(payload),
            #[cfg(feature = "messagepack")]
            Self::MessagePack => messagepack::decode(payload),
            Self::Bytes => Err(DecodeError::new::<T>(DecodeReason::OtherType, None)),
            #[cfg(feature = "compression")]
            Self::Compressed => decompress::<T>(payload).and_then(|(codec, payload)| codec.decode(&payload)),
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

/// Why a value can't be kept. Shows no data of the value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// JSON has no such number; it would come back as `null`.
    #[error("a float that is infinite or not a number cannot be kept")]
    NonFiniteFloat,
    /// `Some(None)`, `Some(())` and the like are written as `null` and would come back as `None`.
    #[error("a `Some` of what is written as null would come back as `None`")]
    SomeOfNull,
    /// JSON has no such map keys: only text, numbers, truth values and unit variants.
    #[error("a map whose keys cannot be written as text cannot be kept")]
    KeyNotText,
    /// The payload is larger than allowed.
    #[error("the payload is larger than {max} bytes")]
    TooLarge {
        /// The largest payload allowed.
        max: usize,
    },
    /// The type's own `Serialize` failed. Its message is dropped: it may quote the value.
    #[error("the type's `Serialize` failed")]
    Serialize,
    /// The type's `Deserialize` cannot read what its `Serialize` writes.
    #[error("the payload cannot be read back")]
    Unreadable(#[source] DecodeError),
}

/// Why a payload can't be read: the type, the reason, and in JSON the place. Shows no data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not readable as `{type_name}`: {reason}{place}", place = Place(*place))]
pub struct DecodeError {
    type_name: &'static str,
    reason: DecodeReason,
    place: Option<(usize, usize)>,
}

impl DecodeError {
    /// Without the codec's own message, which quotes data.
    #[doc(hidden)]
    #[must_use]
    pub fn new<T>(reason: DecodeReason, place: Option<(usize, usize)>) -> Self {
        Self { type_name: std::any::type_name::<T>(), reason, place }
    }

    /// A kept error, where the operation keeps none.
    pub(crate) fn error_kept<E>() -> Self {
        Self::new::<E>(DecodeReason::ErrorKept, None)
    }

    /// The type that was to be read.
    #[must_use]
    pub const fn type_name(&self) -> &'static str {
        self.type_name
    }

    /// The reason.
    #[must_use]
    pub const fn reason(&self) -> DecodeReason {
        self.reason
    }
}

/// Why a payload can't be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum DecodeReason {
    /// The payload ends too early.
    Truncated,
    /// The payload has another format, or more than 128 levels.
    Malformed,
    /// The payload has another type. Most likely a release changed it.
    OtherType,
    /// The payload is an error, but the operation has no `keep`. An earlier release had one, or a person gave this result.
    ErrorKept,
    /// The payload is compressed, and this build lacks its inner codec.
    UnknownCodec,
}

impl fmt::Display for DecodeReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UnknownCodec => "its codec is not enabled in this build",
            Self::Truncated => "it ends too early",
            Self::Malformed => "it is malformed",
            Self::OtherType => "it is of another type",
            Self::ErrorKept => "it is an error, and the operation keeps none",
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
