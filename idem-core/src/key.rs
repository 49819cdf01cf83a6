//! Idempotency keys: which types can be one, and how they are written as text.

#[cfg(any(feature = "chrono", feature = "jiff", feature = "time"))]
mod dates;
#[cfg(any(feature = "ulid", feature = "uuid"))]
mod ids;

use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::mem;
use std::rc::Rc;
use std::sync::Arc;

use crate::fingerprint::FingerprintBuilder;

/// A value that identifies one logical request and is the same on every retry.
///
/// It is implemented for strings, integers, `bool`, `char`, references, smart pointers, `Option` (`None` is an invalid
/// key), tuples of up to eight keys, and lists of keys. Cargo features add more types:
///
/// | feature | types | text |
/// |---|---|---|
/// | `uuid` | `Uuid` | hyphenated, lower case |
/// | `ulid` | `Ulid` | 26 characters |
/// | `chrono` | `NaiveDate`, `NaiveDateTime`, `DateTime` of any zone | `2026-01-31`, `2026-01-31T23:59:59.5`, and an instant in UTC: `2026-01-31T23:59:59.5Z` |
/// | `time` | `Date`, `PrimitiveDateTime`, `OffsetDateTime`, `UtcDateTime` | the same |
/// | `jiff` | `civil::Date`, `civil::DateTime`, `Timestamp`, `ZonedDateTime` | the same |
///
/// An instant produces the same key regardless of its time zone or crate.
///
/// The parts of a tuple or list are escaped, so `("a:b", "c")` and `("a", "b:c")` are different keys. A key that is
/// entirely blank or contains a `None` fails with [`InvalidKey`](crate::ErrorKind::InvalidKey), but a tuple with only
/// some empty parts is valid.
///
/// Use `#[derive(IdempotencyKey)]` for your own types. In a manual implementation, write strings and numbers with
/// [`KeyWriter::part`], and other keys with [`KeyWriter::nested`]:
///
/// ```
/// use idem::call::Key;
/// use idem::{IdempotencyKey, KeyWriter};
///
/// struct Shipment {
///     order: u64,
///     items: Vec<String>,
/// }
///
/// impl IdempotencyKey for Shipment {
///     fn write_key(&self, key: &mut KeyWriter) {
///         key.part(self.order);
///         key.nested(&self.items);
///     }
/// }
///
/// let shipment = Shipment { order: 7, items: vec!["tea".to_owned(), "milk".to_owned()] };
/// assert_eq!(Key::of(&shipment)?.as_str(), "7:%(tea:milk%)");
/// # Ok::<_, idem::call::InvalidKey>(())
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an idempotency key",
    label = "expected a string, an integer, a tuple of keys, or a type with `#[derive(IdempotencyKey)]`",
    note = "a key must be identical on every retry; convert other types to a stable string first",
    note = "for UUIDs, ULIDs and dates, enable idem's `uuid`, `ulid`, `chrono`, `time` or `jiff` feature"
)]
pub trait IdempotencyKey {
    /// Appends the parts of this key in order. The output must never change, because it identifies stored records.
    ///
    /// Use [`KeyWriter::nested`] for a field that is itself a key. Calling its `write_key` directly loses the boundary
    /// between fields, so different values could collide.
    fn write_key(&self, key: &mut KeyWriter);

    /// Appends the fields that are not part of the key but must match in a duplicate. The default appends nothing.
    ///
    /// Call [`FingerprintBuilder::nested`] for a field that is itself a key.
    ///
    /// ```
    /// use idem::call::FingerprintBuilder;
    /// use idem::{IdempotencyKey, KeyWriter};
    ///
    /// struct Payment {
    ///     id: String,
    ///     cents: u64,
    /// }
    ///
    /// impl IdempotencyKey for Payment {
    ///     fn write_key(&self, key: &mut KeyWriter) {
    ///         key.part(&self.id);
    ///     }
    ///
    ///     fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
    ///         rest.fields(|rest| rest.field("cents", &self.cents))
    ///     }
    /// }
    /// ```
    fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
        rest
    }
}

/// Collects the parts of a key; see [`IdempotencyKey::write_key`].
pub struct KeyWriter {
    text: String,
    parts: usize,
    blank: bool,
    /// Why a part makes the whole key invalid.
    invalid: Option<InvalidKey>,
    /// Whether a client has chosen a part, so that another client could choose it too.
    pub(crate) has_client_part: bool,
    /// Whether to use the first format, which has no brackets around nested keys.
    first_release: bool,
}

impl KeyWriter {
    /// Appends one part. Parts are escaped, so `("a:b", "c")` and `("a", "b:c")` are different keys.
    pub fn part(&mut self, part: impl fmt::Display) {
        self.begin_part();
        let mut escape = Escape { text: &mut self.text, blank: &mut self.blank };
        // Only the part's `Display` can fail. That invalidates the key, because a truncated key could collide with
        // another.
        if write!(escape, "{part}").is_err() {
            self.missing();
        }
    }

    /// Appends another key as one part, however many parts it has: `(["a", "b"], ["c"])` and `(["a"], ["b", "c"])` are
    /// different keys.
    ///
    /// A nested key with one part is written as that part (`shop:7`). Others are bracketed (`shop:%(7:8%)`).
    pub fn nested<K: IdempotencyKey + ?Sized>(&mut self, inner: &K) {
        if self.first_release {
            return inner.write_key(self);
        }
        self.begin_part();
        let start = self.text.len();
        let parts = mem::take(&mut self.parts);
        inner.write_key(self);
        // A single part that is already bracketed is bracketed again, so that `[["a", "b"]]` differs from `["a", "b"]`.
        if self.parts != 1 || self.text[start..].starts_with(OPEN) {
            self.text.insert_str(start, OPEN);
            self.text.push_str(CLOSE);
        }
        self.parts = parts;
    }

    fn begin_part(&mut self) {
        if self.parts > 0 {
            self.text.push(SEPARATOR);
        }
        self.parts += 1;
    }

    /// Marks a part as missing, which makes the whole key invalid.
    pub fn missing(&mut self) {
        self.invalid = Some(InvalidKey::Missing);
    }

    /// Appends a part that a client has chosen, with the same text as an `Option<String>`. Not public API.
    #[doc(hidden)]
    pub fn client_part(&mut self, part: Option<&str>) {
        part.write_key(self);
        self.has_client_part = true;
        // In a tuple, a blank part would give unrelated requests one key.
        if part.is_some_and(|part| part.trim().is_empty()) {
            self.invalid.get_or_insert(InvalidKey::Blank);
        }
    }

    pub(crate) fn of(value: &(impl IdempotencyKey + ?Sized), first_release: bool) -> Self {
        let text = String::with_capacity(40);
        let mut writer = Self { text, parts: 0, blank: true, invalid: None, has_client_part: false, first_release };
        value.write_key(&mut writer);
        writer
    }

    pub(crate) fn finish(self) -> Result<Key, InvalidKey> {
        match self {
            Self { invalid: Some(invalid), .. } => Err(invalid),
            Self { blank: true, .. } => Err(InvalidKey::Blank),
            Self { text, .. } => Ok(Key(text)),
        }
    }
}

impl fmt::Debug for KeyWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWriter").field("parts", &self.parts).finish_non_exhaustive()
    }
}

/// A validated and escaped key or scope. It is never blank.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Key(String);

impl Key {
    /// Converts `value` to a key.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidKey`] if a part is `None`, or if the key contains only whitespace and control characters.
    pub fn of(value: &(impl IdempotencyKey + ?Sized)) -> Result<Self, InvalidKey> {
        Self::encode(value, false)
    }

    pub(crate) fn encode(value: &(impl IdempotencyKey + ?Sized), first_release: bool) -> Result<Self, InvalidKey> {
        KeyWriter::of(value, first_release).finish()
    }

    /// Returns whether this key may have another text in the first format. That format has no brackets around nested
    /// keys, and pads the signed year of a date to six digits.
    pub(crate) fn may_have_changed(&self) -> bool {
        self.0.split(SEPARATOR).any(|part| part.starts_with(OPEN) || part.starts_with(['+', '-']))
    }

    /// Returns the escaped text used in the store.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// The reason why a key is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidKey {
    /// The key, or a part of it, is `None`.
    #[error("the key is missing")]
    Missing,
    /// The key is empty, or contains only whitespace and control characters.
    #[error("the key is blank")]
    Blank,
}

pub(crate) const SEPARATOR: char = ':';

/// The brackets around a nested key. They are unambiguous, because in escaped text two hexadecimal digits follow every
/// `%`.
const OPEN: &str = "%(";
const CLOSE: &str = "%)";

pub(crate) fn escaped(part: &str) -> Cow<'_, str> {
    if is_plain(part) {
        return part.into();
    }
    let mut text = String::new();
    // Writing to a `String` cannot fail.
    let _ = Escape { text: &mut text, blank: &mut true }.write_str(part);
    text.into()
}

fn is_plain(part: &str) -> bool {
    part.bytes().all(|byte| IS_PLAIN[usize::from(byte)])
}

/// Decodes one part of a key's text, dropping the brackets of nested keys.
pub(crate) fn raw_part(escaped: &str) -> Option<String> {
    unescaped(&escaped.replace(OPEN, "").replace(CLOSE, ""))
}

/// Reverses `escaped`. Returns `None` for text that it could not have produced.
pub(crate) fn unescaped(escaped: &str) -> Option<String> {
    let mut pieces = escaped.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        let (digits, plain) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(plain.as_bytes());
    }
    let text = String::from_utf8(bytes).ok()?;
    (self::escaped(&text) == escaped).then_some(text)
}

/// The ASCII bytes that need no escaping.
const IS_PLAIN: [bool; 256] = {
    let mut is_plain = [false; 256];
    let mut byte = b'!';
    while byte <= b'~' {
        is_plain[byte as usize] = !matches!(byte, b':' | b'{' | b'}' | b'%');
        byte += 1;
    }
    is_plain
};

/// Percent-encodes the separator (`:`), Redis Cluster's hash tag delimiters (`{` and `}`) and `%` itself. It also
/// encodes whitespace and control characters, which would garble a listing of keys. Everything else stays readable.
struct Escape<'a> {
    text: &'a mut String,
    blank: &'a mut bool,
}

impl fmt::Write for Escape<'_> {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        // Fast path: most keys need no escaping.
        if is_plain(part) {
            *self.blank &= part.is_empty();
            self.text.push_str(part);
            return Ok(());
        }
        *self.blank &= part.chars().all(|c| c.is_whitespace() || c.is_control());
        let needs_escape = |c: char| matches!(c, ':' | '{' | '}' | '%') || c.is_whitespace() || c.is_control();
        let mut plain = 0;
        for (index, special) in part.match_indices(needs_escape) {
            self.text.push_str(&part[plain..index]);
            for byte in special.bytes() {
                write!(self.text, "%{byte:02X}")?;
            }
            plain = index + special.len();
        }
        self.text.push_str(&part[plain..]);
        Ok(())
    }
}

macro_rules! keys_by_their_text {
    ($($type:ty),*) => {$(
        impl IdempotencyKey for $type {
            fn write_key(&self, key: &mut KeyWriter) {
                key.part(self);
            }
        }
    )*};
}

keys_by_their_text!(str, String, char, bool, u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize);

macro_rules! keys_by_what_they_point_to {
    ($($type:ty),*) => {$(
        impl<T: IdempotencyKey + ?Sized> IdempotencyKey for $type {
            fn write_key(&self, key: &mut KeyWriter) {
                (**self).write_key(key);
            }

            fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
                (**self).fingerprint(rest)
            }
        }
    )*};
}

keys_by_what_they_point_to!(&T, &mut T, Box<T>, Rc<T>, Arc<T>);

impl<T: IdempotencyKey + ToOwned + ?Sized> IdempotencyKey for Cow<'_, T> {
    fn write_key(&self, key: &mut KeyWriter) {
        (**self).write_key(key);
    }

    fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
        (**self).fingerprint(rest)
    }
}

impl<T: IdempotencyKey> IdempotencyKey for Option<T> {
    fn write_key(&self, key: &mut KeyWriter) {
        match self {
            Some(value) => value.write_key(key),
            None => key.missing(),
        }
    }

    fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
        match self {
            Some(value) => value.fingerprint(rest),
            // A `None` key is invalid, so its fingerprint is never compared.
            None => rest,
        }
    }
}

/// Uses the wrapped key, but leaves its non-key fields out of the fingerprint.
#[derive(Debug, Clone, Copy)]
pub struct KeyOnly<'a, K: ?Sized>(pub &'a K);

impl<K: IdempotencyKey + ?Sized> IdempotencyKey for KeyOnly<'_, K> {
    fn write_key(&self, key: &mut KeyWriter) {
        self.0.write_key(key);
    }
}

macro_rules! keys_by_their_elements {
    ($($name:ident)+) => {
        impl<$($name: IdempotencyKey),+> IdempotencyKey for ($($name,)+) {
            fn write_key(&self, key: &mut KeyWriter) {
                #[allow(non_snake_case, reason = "an element is named as its type")]
                let ($($name,)+) = self;
                $(key.nested($name);)+
            }

            fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
                #[allow(non_snake_case, reason = "an element is named as its type")]
                let ($($name,)+) = self;
                rest$(.nested($name))+
            }
        }
    };
}

keys_by_their_elements!(A);
keys_by_their_elements!(A B);
keys_by_their_elements!(A B C);
keys_by_their_elements!(A B C D);
keys_by_their_elements!(A B C D E);
keys_by_their_elements!(A B C D E F);
keys_by_their_elements!(A B C D E F G);
keys_by_their_elements!(A B C D E F G H);

macro_rules! keys_by_their_items {
    ($([$($generics:tt)*] $type:ty),*) => {$(
        impl<K: IdempotencyKey, $($generics)*> IdempotencyKey for $type {
            fn write_key(&self, key: &mut KeyWriter) {
                for item in self {
                    key.nested(item);
                }
            }

            fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
                self.iter().fold(rest, FingerprintBuilder::nested)
            }
        }
    )*};
}

keys_by_their_items!([] [K], [] Vec<K>, [const N: usize] [K; N]);

impl FingerprintBuilder {
    /// Appends the [non-key fields](IdempotencyKey::fingerprint) of a nested key as a separate group.
    pub fn nested<K: IdempotencyKey + ?Sized>(self, inner: &K) -> Self {
        self.group(|rest| inner.fingerprint(rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: impl IdempotencyKey) -> String {
        Key::of(&value).expect("a valid key").0
    }

    #[test]
    fn ordinary_keys_stay_readable() {
        assert_eq!(text("order-4711"), "order-4711");
        assert_eq!(text(-7), "-7");
        assert_eq!(text(("naïve", true, 'x')), "naïve:true:x");
    }

    #[test]
    fn parts_are_kept_apart() {
        assert_eq!(text(("a:b", "c")), "a%3Ab:c");
        assert_eq!(text(("a", "b:c")), "a:b%3Ac");
        assert_ne!(text("%3A"), text(":"));
        assert_eq!(text(("a", "")), "a:");
    }

    #[test]
    fn absent_and_blank_keys_are_refused() {
        for blank in ["", " ", "\n", "\0", "\u{2003}"] {
            assert_eq!(Key::of(blank), Err(InvalidKey::Blank));
            assert_eq!(Key::of(&Some(blank)), Err(InvalidKey::Blank));
        }
        assert_eq!(Key::of(&("", " ")), Err(InvalidKey::Blank));
        assert_eq!(Key::of(&None::<u8>), Err(InvalidKey::Missing));
        assert_eq!(Key::of(&("tenant", None::<u8>)), Err(InvalidKey::Missing));
        assert_eq!(text(Some("None")), "None");
    }

    #[test]
    fn a_key_is_not_shown() {
        assert_eq!(format!("{:?}", Key::of("secret").unwrap()), "Key(..)");
    }
}
