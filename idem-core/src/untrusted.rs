//! Parses JSON that a client can influence. `text.rs` shows such text in logs and errors.
//!
//! With the feature `raw_value`, which axum and sqlx enable, `serde_json::Value` treats an object whose first key is
//! [`RAW_VALUE_KEY`] as a wrapper, and parses its string as another document. Each document has a new depth limit, so a
//! chain of them overflows the stack.

pub(crate) mod text;

use serde::Deserialize as _;
use serde::de::Error as _;
use serde_json::{Deserializer, Error, Value};

pub(crate) const RAW_VALUE_KEY: &str = "$serde_json::private::RawValue";

/// How deeply an argument or a result may be nested. Serializing is recursive, so a deeper value could overflow the
/// stack. `serde_json` parses 127 levels, and this lets a type wrap each of them in three options or newtypes.
pub(crate) const MAX_DEPTH: usize = 512;

/// Parses `json`, or returns `None` if it is malformed or fails [`check_json`].
#[must_use]
pub fn json_value(json: &[u8]) -> Option<Value> {
    let text = str::from_utf8(json).ok()?;
    check_json(text).ok()?;
    serde_json::from_str(text).ok()
}

/// Fails if parsing `text` as a [`Value`] could overflow the stack. The text need not be valid JSON.
pub fn check_json(text: &str) -> Result<(), Error> {
    // A brace inside a string never matches, because the quotes inside a string are escaped.
    let mut objects = text.split('{').skip(1);
    if objects.any(starts_with_reserved_key) {
        return Err(Error::custom(format_args!("the key `{RAW_VALUE_KEY}` is reserved")));
    }
    Ok(())
}

fn starts_with_reserved_key(members: &str) -> bool {
    let members = members.trim_ascii_start();
    // Any character of the key may be escaped. Other keys are not worth parsing.
    let may_match = matches!(members.as_bytes(), [b'"', b'$' | b'\\', ..]);
    may_match && String::deserialize(&mut Deserializer::from_str(members)).is_ok_and(|key| key == RAW_VALUE_KEY)
}
