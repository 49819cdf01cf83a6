//! Normalizes the types that `serde_json` serializes as structs with private names, because serde's data model cannot
//! express them: `RawValue`, and `Number` under `arbitrary_precision`. Any crate in a build can enable such a feature,
//! so it must not change a fingerprint.

use serde::Serialize as _;

use super::canon::{Canon, JSON, Refused};
use crate::untrusted::{RAW_VALUE_KEY, json_value};

/// A private struct of `serde_json`, whose only field is JSON text.
#[derive(Clone, Copy)]
pub(super) enum Private {
    Number,
    Raw,
}

impl Private {
    #[inline]
    pub(super) fn from_struct_name(name: &str) -> Option<Self> {
        match name {
            "$serde_json::private::Number" => Some(Self::Number),
            RAW_VALUE_KEY => Some(Self::Raw),
            _ => None,
        }
    }

    /// Replaces the JSON text at `start` with the value that it represents.
    pub(super) fn reread(self, canon: &mut Canon, start: usize) -> Result<(), Refused> {
        let Some(text) = canon.text_at(start).map(str::to_owned) else {
            return Ok(());
        };
        canon.bytes.truncate(start);
        match self {
            Self::Number => {
                number(canon, &text);
                Ok(())
            }
            Self::Raw => raw(canon, &text),
        }
    }
}

/// Writes a number as `serde_json` would parse it without `arbitrary_precision`, which turns an integer beyond 64 bits
/// into a float. An integer that would lose digits as a float is written exactly instead, because two different amounts
/// must not have the same fingerprint.
fn number(canon: &mut Canon, text: &str) {
    if let Ok(value) = text.parse::<u64>() {
        return canon.unsigned(value.into());
    }
    if let Ok(value @ ..0) = text.parse::<i64>() {
        return canon.signed(value.into());
    }
    let float = text.parse().unwrap_or(f64::NAN);
    let is_integer = text.bytes().all(|byte| matches!(byte, b'-' | b'0'..=b'9'));
    // An integer loses no digits if its text is one of the two ways to print the float: its exact value, or its
    // shortest digits padded with zeros, which is how JavaScript prints it.
    let loses_digits = is_integer && text != format!("{float:.0}") && text != float.to_string();
    if float.is_finite() && !loses_digits {
        canon.float(float);
    } else if let Ok(value) = text.parse::<u128>() {
        canon.unsigned(value);
    } else if let Ok(value) = text.parse::<i128>() {
        canon.signed(value);
    } else {
        // No primitive type can represent the number, such as 1e400 or an 80-digit integer.
        canon.sized(JSON, text.as_bytes());
    }
}

fn raw(canon: &mut Canon, text: &str) -> Result<(), Refused> {
    if let Some(value) = json_value(text.as_bytes()) {
        return value.serialize(canon);
    }
    // JSON that `Value` cannot represent, such as very deep nesting, 1e400 or its reserved key, is hashed verbatim.
    canon.sized(JSON, text.as_bytes());
    Ok(())
}
