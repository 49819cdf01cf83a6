//! Tells rounding noise in a float or a decimal from a loss.

use std::cmp::Ordering;

/// The largest relative error that is noise. It allows for a few conversions between decimal and binary fractions.
const PRECISION: f64 = 2e-15;
/// The same for a value that is serialized as an `f32`.
const F32_PRECISION: f64 = 5e-7;

/// One nanosecond in seconds, milliseconds and microseconds. A duration that is written as a float is truncated when
/// it is read, so an error in its last bit can cost a whole nanosecond.
const NANOSECONDS: [f64; 3] = [1e-9, 1e-6, 1e-3];

/// A finite float, or a number in a string.
pub(super) struct Fraction {
    value: f64,
    precision: f64,
    /// The text of a number without a decimal point. That may be an ID or a postal code, so it equals another such text
    /// only if both are the same.
    digits: Option<Box<str>>,
}

impl Fraction {
    pub(super) fn of(value: f64) -> Option<Self> {
        value.is_finite().then_some(Self { value, precision: PRECISION, digits: None })
    }

    pub(super) fn of_f32(value: f32) -> Option<Self> {
        Some(Self { precision: F32_PRECISION, ..Self::of(value.into())? })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_decimal = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'));
        let value = if is_decimal { text.parse().ok()? } else { return None };
        // Decimal types write the sign of a negative zero, but do not read it back.
        let is_fraction = text.contains('.') || text == "-0";
        Some(Self { digits: (!is_fraction).then(|| text.into()), ..Self::of(value)? })
    }

    pub(super) fn order(&self, other: &Self) -> Ordering {
        (self.value + 0.0).total_cmp(&(other.value + 0.0)).then_with(|| self.digits.cmp(&other.digits))
    }

    pub(super) fn is_like(&self, other: &Self) -> bool {
        if self.digits.is_some() && other.digits.is_some() {
            return self.digits == other.digits;
        }
        // A lost field becomes zero, however small it was.
        if (self.value == 0.0) != (other.value == 0.0) {
            return false;
        }
        let error = (self.value - other.value).abs();
        // An `f64` that is read back as an `f32`, as in an untagged enum, has lost digits, so the finer precision applies.
        let tolerance = self.precision.min(other.precision) * self.value.abs().max(other.value.abs());
        error <= tolerance || NANOSECONDS.iter().any(|step| (error - step).abs() <= tolerance)
    }
}
