//! Validates JSON that an operator wrote, without changing its text.
//!
//! Values are read one at a time, because a `serde_json::Value` can be a hundred times as large as its text.

use std::hash::{BuildHasher as _, RandomState};
use std::{fmt, iter};

use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use crate::error::{Error, Exit};

/// Returns the items of `value`, if it is an array.
pub(crate) fn items(value: &RawValue) -> Option<impl Iterator<Item = &RawValue>> {
    value.get().strip_prefix('[').map(values)
}

/// Returns the items of an array, or any other value by itself.
pub(crate) fn items_or_self(value: &RawValue) -> impl Iterator<Item = &RawValue> {
    let items = items(value);
    let only = items.is_none().then_some(value);
    items.into_iter().flatten().chain(only)
}

/// Returns the fields of `value` in order and with any duplicates, if it is an object.
pub(crate) fn fields(value: &RawValue) -> Option<impl Iterator<Item = (String, &RawValue)>> {
    let mut values = values(value.get().strip_prefix('{')?);
    Some(iter::from_fn(move || Some((text(values.next()?), values.next()?))))
}

/// Returns the values that follow the opening bracket of a valid array or object. The name of a field counts as one.
fn values(mut rest: &str) -> impl Iterator<Item = &RawValue> {
    iter::from_fn(move || {
        rest = rest.trim_ascii_start().trim_start_matches([',', ':']);
        let mut stream = serde_json::Deserializer::from_str(rest).into_iter();
        let value = stream.next()?.ok()?;
        rest = &rest[stream.byte_offset()..];
        Some(value)
    })
}

/// Returns the content of a string, or the JSON of any other value.
pub(crate) fn text(value: &RawValue) -> String {
    serde_json::from_str(value.get()).unwrap_or_else(|_| value.get().to_owned())
}

/// A value that is parsed in full and then dropped.
///
/// Unlike `RawValue` and `IgnoredAny`, this limits the depth, and rejects what a service could not decode, such as
/// unpaired surrogates. It accepts every type, so its errors quote no input.
pub(crate) struct Dropped;

impl<'de> Deserialize<'de> for Dropped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident($($value:ty)?)),*) => {$(
        fn $method<E>(self $(, _: $value)?) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Dropped {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    accept!(visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        while fields.next_entry::<Self, Self>()?.is_some() {}
        Ok(self)
    }
}

pub(crate) fn parse(text: &str) -> serde_json::Result<Box<RawValue>> {
    idem::__private::check_json(text)?;
    serde_json::from_str::<Dropped>(text).and_then(|_| serde_json::from_str(text))
}

/// Returns the error's message without its position, which is relative to the text that was parsed.
pub(crate) fn reason(error: &serde_json::Error) -> String {
    let message = error.to_string();
    message.rsplit_once(" at line ").map_or(&*message, |(reason, _)| reason).replace("EOF", "unexpected end")
}

/// Rejects an object, at any depth, that gives one name different values. `value` comes from [`parse`], which limits
/// the depth.
pub(crate) fn unambiguous(option: &str, value: Box<RawValue>) -> Result<Box<RawValue>, Error> {
    if is_ambiguous(&value) {
        return Err(Exit::Usage.because(format!("{option}: a field appears twice with different values")));
    }
    Ok(value)
}

fn is_ambiguous(value: &RawValue) -> bool {
    let Some(fields) = fields(value) else { return items(value).is_some_and(|mut items| items.any(is_ambiguous)) };
    // A sorted list of hashes takes a fraction of the memory of a map of names.
    let hasher = RandomState::new();
    let mut fields: Vec<_> = fields.map(|(name, value)| (hasher.hash_one(name), value)).collect();
    fields.sort_unstable_by_key(|(name, _)| *name);
    fields.array_windows().any(|[(name, value), (next_name, next)]| name == next_name && value.get() != next.get())
        || fields.into_iter().any(|(_, value)| is_ambiguous(value))
}
