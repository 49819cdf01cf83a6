//! Compares a result with the value that its duplicates would receive, without requiring `PartialEq`.

use std::any::type_name;
use std::fmt::Error;
use std::mem::discriminant;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::Serialize;

use super::EncodeError;
use super::checksum::{self, Field, Parts, Place, Summable};

/// Fails with [`EncodeError::Lossy`] unless `replayed` serializes like `original`.
pub(super) fn require_equal<T: Serialize>(original: &T, replayed: &T) -> Result<(), EncodeError> {
    // If `T` is an enum, compare its variants too, because serde does not report the variant of an untagged enum.
    check(original, replayed, discriminant(original) == discriminant(replayed), type_name::<T>())
}

fn check(
    original: &dyn Summable,
    replayed: &dyn Summable,
    is_same_variant: bool,
    type_name: &'static str,
) -> Result<(), EncodeError> {
    // A borrowed `Cow` is decoded as an owned one, which is equal to it.
    let is_same_variant = is_same_variant || type_name.starts_with("alloc::borrow::Cow<");
    // A `Serialize` impl may fail or panic on a field that decoding has lost. The body has had its side effect, so that
    // must not fail the call.
    let field = match catch_unwind(AssertUnwindSafe(|| compare(original, replayed))) {
        Ok(Ok(Comparison::Equal)) if is_same_variant => return Ok(()),
        Ok(Ok(Comparison::DiffersIn(field))) => field,
        _ => None,
    };
    Err(EncodeError::Lossy { type_name, field: field.map(|(owner, name)| format!("{owner}.{name}")) })
}

enum Comparison {
    Equal,
    DiffersIn(Option<Field>),
}

fn compare(original: &dyn Summable, replayed: &dyn Summable) -> Result<Comparison, Error> {
    if checksum::total(original)? == checksum::total(replayed)? {
        return Ok(Comparison::Equal);
    }
    // Serializing each value twice reveals the positions whose encoding is random. The original comes first and last,
    // so that this also reveals an encoding that depends on the clock.
    let first = checksum::parts(original)?;
    let replayed = [checksum::parts(replayed)?, checksum::parts(replayed)?];
    let original = [first, checksum::parts(original)?];
    Ok(compare_parts(&original, &replayed))
}

/// Finds the first place that differs between the values, but not between two serializations of the same value.
fn compare_parts(original: &[Parts; 2], replayed: &[Parts; 2]) -> Comparison {
    let differs = |place: &Place| {
        let is_alike = |one: &Parts, other: &Parts| match (one.get(place), other.get(place)) {
            (Some(one), Some(other)) => one.is_like(other),
            (one, other) => one.is_none() && other.is_none(),
        };
        let ([before, before_again], [after, after_again]) = (original, replayed);
        !is_alike(before, after) && is_alike(before, before_again) && is_alike(after, after_again)
    };
    let differing = original[0].iter().chain(&replayed[0]).filter(|(place, _)| differs(place));
    // If a struct is read as another, all of its fields differ, but those that both have keep their position and value.
    let is_intact = |position| sum_at(&original[0], position) == sum_at(&replayed[0], position);
    let first = differing.min_by_key(|((position, field), part)| (is_intact(*position), field.is_none(), part.index));
    first.map_or(Comparison::Equal, |((_, field), _)| Comparison::DiffersIn(*field))
}

/// Adds up the parts at a position, whichever field contains them.
fn sum_at(parts: &Parts, position: u64) -> u64 {
    let parts = parts.range((position, None)..).take_while(|((other, _), _)| *other == position);
    parts.fold(0, |sum, (_, part)| sum.wrapping_add(part.sum))
}
