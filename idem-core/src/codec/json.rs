//! The JSON codec, whose payloads are readable in `redis-cli`.

use std::any::type_name;
use std::sync::LazyLock;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::error::Category;

use super::faithful::{Faithful, Format, Kind, Sink};
use super::{DecodeError, DecodeReason, EncodeError};
use crate::untrusted::{RAW_VALUE_KEY, json_value};

struct Json;

impl Format for Json {
    const NULL: &'static [u8] = b"null";
    const FLOATS_ARE_BITS: bool = false;

    // Never pass on the declared length. Given a length of zero, `serde_json` writes the closing bracket at once, which
    // produces invalid JSON if the value's `Serialize` then writes elements anyway.
    fn len_to_declare(_: Option<usize>) -> Option<usize> {
        None
    }

    fn is_reserved_key(written: &[u8]) -> bool {
        let key = written.strip_prefix(b",").unwrap_or(written);
        matches!(key, [b'"', text @ .., b'"'] if text == RAW_VALUE_KEY.as_bytes())
    }

    // JSON uses closing delimiters instead of lengths.
    fn header(_: Kind, _: usize) -> Vec<u8> {
        Vec::new()
    }
}

pub(super) fn encode<T: Serialize + ?Sized>(value: &T, max: usize) -> Result<Vec<u8>, EncodeError> {
    let sink = Sink::<Json>::new(max);
    let mut writer = serde_json::Serializer::new(&sink);
    let written = value.serialize(Faithful::new(&mut writer, &sink));
    finish(sink, written)
}

fn finish(sink: Sink<Json>, written: serde_json::Result<()>) -> Result<Vec<u8>, EncodeError> {
    sink.finish(written.map_err(|error| match error.classify() {
        // When serializing, `serde_json` itself fails only on a map key that is not text, which it classifies as
        // `Syntax`. The other categories come from the value's `Serialize` or from the sink.
        Category::Syntax => EncodeError::KeyNotText,
        Category::Io | Category::Data | Category::Eof => EncodeError::Serialize,
    }))
}

pub(super) fn decode<T: DeserializeOwned>(payload: &[u8], is_exact: fn(&T, &[u8]) -> bool) -> Result<T, DecodeError> {
    // Validating the whole text at once is faster than letting `serde_json` validate each string.
    let text = str::from_utf8(payload).map_err(|error| {
        let reason = if error.error_len().is_some() { DecodeReason::Malformed } else { DecodeReason::Truncated };
        DecodeError::new::<T>(reason, None)
    })?;
    let read = serde_json::from_str(text);
    let read = if *FLOATS_ARE_MAPS { reread(read, payload, is_exact) } else { read };
    match read {
        Ok(value) => Ok(value),
        Err(error) => Err(describe(&error, payload, type_name::<T>())),
    }
}

fn describe(error: &serde_json::Error, payload: &[u8], type_name: &'static str) -> DecodeError {
    let place = Some((error.line(), error.column()));
    DecodeError { type_name, reason: reason(error, payload), place, missing_field: None }.caused_by(error)
}

/// Whether any crate in this build enables `serde_json/arbitrary_precision`. If so, a float becomes a map wherever
/// serde buffers its input (tagged and untagged enums, flattened fields), and then fails to decode or selects the wrong
/// variant.
static FLOATS_ARE_MAPS: LazyLock<bool> = LazyLock::new(|| serde_json::from_str::<Value>("1e999").is_ok());

/// Returns `read`, the result of decoding `payload` directly, if `is_exact` confirms it or there is no float to misread.
/// Otherwise decodes `payload` again through a [`Value`], which preserves floats but may sort keys, and falls back to
/// `read` if that fails.
fn reread<T: DeserializeOwned>(
    read: serde_json::Result<T>,
    payload: &[u8],
    is_exact: fn(&T, &[u8]) -> bool,
) -> serde_json::Result<T> {
    if matches!(&read, Ok(value) if is_exact(value, payload)) {
        return read;
    }
    let Some(tree) = json_value(payload) else { return read };
    if read.is_ok() && !has_float(&tree) {
        return read;
    }
    T::deserialize(tree).or(read)
}

/// Returns whether `value` encodes as `payload`.
pub(super) fn round_trips<T: Serialize>(value: &T, payload: &[u8]) -> bool {
    encode(value, payload.len()).as_deref() == Ok(payload)
}

fn has_float(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(has_float),
        Value::Object(members) => members.values().any(has_float),
        scalar => scalar.is_f64(),
    }
}

fn reason(error: &serde_json::Error, payload: &[u8]) -> DecodeReason {
    match error.classify() {
        Category::Eof => DecodeReason::Truncated,
        Category::Data => DecodeReason::OtherType,
        // `serde_json` reports some type mismatches, such as a list where an enum is expected, as syntax errors. The
        // payload is malformed only if it also fails to parse as a `Value`.
        Category::Syntax | Category::Io => {
            if json_value(payload).is_some() {
                DecodeReason::OtherType
            } else {
                DecodeReason::Malformed
            }
        }
    }
}
