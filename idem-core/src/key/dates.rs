//! `IdempotencyKey` for the date and time types of other crates. Dates use their `Display` format, and instants are
//! converted to UTC.

use std::fmt;

use crate::key::{IdempotencyKey, KeyWriter};

/// Appends a part such as `2026-01-31T23:59:59.5`, without trailing zeros in the fraction. `zone` is `Z` for an
/// instant.
fn write(key: &mut KeyWriter, date: impl fmt::Display, time: [u32; 3], nanos: u32, zone: &str) {
    // chrono represents a leap second as an extra billion nanoseconds in the preceding second.
    let [hour, minute, second] = [time[0], time[1], time[2] + nanos / 1_000_000_000];
    let fraction = format!(".{:09}", nanos % 1_000_000_000);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    dated(key, format_args!("{date}T{hour:02}:{minute:02}:{second:02}{fraction}{zone}"));
}

/// Appends a part that starts with a date. The first format pads signed years to six digits.
fn dated(key: &mut KeyWriter, part: impl fmt::Display) {
    if key.first_release
        && let Some((sign @ ("+" | "-"), unsigned)) = part.to_string().split_at_checked(1)
        && let Some((year, rest)) = unsigned.split_once('-')
    {
        return key.part(format_args!("{sign}{year:0>6}-{rest}"));
    }
    key.part(part);
}

/// Implements `IdempotencyKey` for each type, with the given expression as `write_key`.
macro_rules! keys {
    ($($type:ty: |$value:ident, $key:ident| $write:expr;)*) => {$(
        impl IdempotencyKey for $type {
            fn write_key(&self, $key: &mut KeyWriter) {
                let $value = self;
                $write;
            }
        }
    )*};
}

#[cfg(feature = "chrono")]
mod chrono_impls {
    use chrono::{DateTime, NaiveDate, NaiveDateTime, TimeZone, Timelike};

    use super::{IdempotencyKey, KeyWriter, dated, write};

    fn date_time(value: NaiveDateTime, key: &mut KeyWriter, zone: &str) {
        write(key, value.date(), [value.hour(), value.minute(), value.second()], value.nanosecond(), zone);
    }

    keys! {
        NaiveDate: |date, key| dated(key, date);
        NaiveDateTime: |value, key| date_time(*value, key, "");
    }

    impl<Z: TimeZone> IdempotencyKey for DateTime<Z> {
        fn write_key(&self, key: &mut KeyWriter) {
            date_time(self.naive_utc(), key, "Z");
        }
    }
}

#[cfg(feature = "time")]
mod time_impls {
    use time::{Date, OffsetDateTime, PrimitiveDateTime, UtcDateTime, UtcOffset};

    use super::{IdempotencyKey, KeyWriter, dated, write};

    fn date_time(date: Date, (hour, minute, second, nanos): (u8, u8, u8, u32), key: &mut KeyWriter, zone: &str) {
        write(key, date, [hour, minute, second].map(u32::from), nanos, zone);
    }

    keys! {
        Date: |date, key| dated(key, date);
        PrimitiveDateTime: |value, key| date_time(value.date(), value.as_hms_nano(), key, "");
        UtcDateTime: |value, key| date_time(value.date(), value.as_hms_nano(), key, "Z");
        OffsetDateTime: |value, key| match value.checked_to_offset(UtcOffset::UTC) {
            Some(utc) => date_time(utc.date(), utc.to_hms_nano(), key, "Z"),
            // The instant is out of range after conversion to UTC.
            None => key.missing(),
        };
    }
}

#[cfg(feature = "jiff")]
mod jiff_impls {
    use jiff::tz::Offset;
    use jiff::{Timestamp, ZonedDateTime, civil};

    use super::{IdempotencyKey, KeyWriter, dated, write};

    fn date_time(value: civil::DateTime, key: &mut KeyWriter, zone: &str) {
        let time = [value.hour(), value.minute(), value.second()].map(|part| part.unsigned_abs().into());
        write(key, value.date(), time, value.subsec_nanosecond().unsigned_abs(), zone);
    }

    keys! {
        civil::Date: |date, key| dated(key, date);
        civil::DateTime: |value, key| date_time(*value, key, "");
        Timestamp: |value, key| date_time(Offset::UTC.to_datetime(*value), key, "Z");
        ZonedDateTime: |value, key| value.timestamp().write_key(key);
    }
}

#[cfg(test)]
mod tests;
