//! Tests the canonical form with a decoder. Decoding returns the original value, so different values have different
//! encodings. It also stops at the end of the value, so no encoding is a prefix of another.

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::ser::{SerializeMap as _, SerializeSeq as _};
use serde::{Serialize, Serializer};

use super::canon::{
    BYTES, Canon, END, FALSE, FLOAT, INTEGER, JSON, MAP, NEGATIVE, NONE, SEQUENCE, SOME, TEXT, TRUE, UNIT, VARIANT,
};

/// A value in the data model of the canonical form.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Decoded {
    None,
    Some(Box<Decoded>),
    Unit,
    Bool(bool),
    Natural(u128),
    /// −1 − n
    Negative(u128),
    Float(u64),
    Text(String),
    Bytes(Vec<u8>),
    Json(String),
    Variant(String, Box<Decoded>),
    Sequence(Vec<Decoded>),
    Map(BTreeMap<Decoded, Decoded>),
}

impl Decoded {
    /// Normalizes the value as the encoding does: one zero, one NaN, no `None` entries, and `Some` only where it is
    /// needed to avoid ambiguity.
    fn canonical(self) -> Self {
        match self {
            Self::Float(bits) if f64::from_bits(bits).is_nan() => Self::Float(f64::NAN.to_bits()),
            Self::Float(bits) if f64::from_bits(bits) == 0.0 => Self::Float(0),
            Self::Some(inner) => match inner.canonical() {
                inner @ (Self::None | Self::Some(_)) => Self::Some(Box::new(inner)),
                inner => inner,
            },
            Self::Variant(name, content) => Self::Variant(name, Box::new(content.canonical())),
            Self::Sequence(items) => Self::Sequence(items.into_iter().map(Self::canonical).collect()),
            Self::Map(entries) => Self::Map(
                entries
                    .into_iter()
                    .map(|(key, value)| (key.canonical(), value.canonical()))
                    .filter(|(_, value)| *value != Self::None)
                    .collect(),
            ),
            other => other,
        }
    }
}

impl Serialize for Decoded {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::None => serializer.serialize_none(),
            Self::Some(inner) => serializer.serialize_some(inner),
            Self::Unit => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Natural(value) => serializer.serialize_u128(*value),
            Self::Negative(value) => serializer.serialize_i128(-1 - i128::try_from(*value).unwrap()),
            Self::Float(bits) => serializer.serialize_f64(f64::from_bits(*bits)),
            Self::Text(value) => serializer.serialize_str(value),
            Self::Bytes(value) => serializer.serialize_bytes(value),
            Self::Json(_) => unreachable!("not made by the strategy"),
            Self::Variant(name, content) => serializer.serialize_newtype_variant("E", 0, variant(name), content),
            Self::Sequence(items) => {
                let mut sequence = serializer.serialize_seq(None)?;
                for item in items {
                    sequence.serialize_element(item)?;
                }
                sequence.end()
            }
            Self::Map(entries) => {
                let mut map = serializer.serialize_map(None)?;
                for (key, value) in entries {
                    map.serialize_entry(key, value)?;
                }
                map.end()
            }
        }
    }
}

const VARIANTS: [&str; 3] = ["", "A", "Ab"];

/// Returns `name` as the `&'static str` that serde requires.
fn variant(name: &str) -> &'static str {
    VARIANTS.into_iter().find(|known| *known == name).unwrap()
}

/// Decodes one value, and returns it with the remaining bytes.
fn decode(bytes: &[u8]) -> Option<(Decoded, &[u8])> {
    let (&tag, rest) = bytes.split_first()?;
    Some(match tag {
        NONE => (Decoded::None, rest),
        UNIT => (Decoded::Unit, rest),
        FALSE | TRUE => (Decoded::Bool(tag == TRUE), rest),
        SOME => {
            let (inner, rest) = decode(rest)?;
            (Decoded::Some(Box::new(inner)), rest)
        }
        FLOAT => {
            let (bits, rest) = rest.split_first_chunk()?;
            (Decoded::Float(u64::from_be_bytes(*bits)), rest)
        }
        INTEGER | NEGATIVE | TEXT | BYTES | JSON | VARIANT => {
            let (content, rest) = sized(rest)?;
            let text = || String::from_utf8(content.to_vec()).ok();
            match tag {
                INTEGER => (Decoded::Natural(number(content)?), rest),
                NEGATIVE => (Decoded::Negative(number(content)?), rest),
                TEXT => (Decoded::Text(text()?), rest),
                JSON => (Decoded::Json(text()?), rest),
                BYTES => (Decoded::Bytes(content.to_vec()), rest),
                _ => {
                    let (inner, rest) = decode(rest)?;
                    (Decoded::Variant(text()?, Box::new(inner)), rest)
                }
            }
        }
        SEQUENCE => {
            let (items, rest) = until_end(rest)?;
            (Decoded::Sequence(items), rest)
        }
        MAP => {
            let (items, rest) = until_end(rest)?;
            let (pairs, []) = items.as_chunks::<2>() else {
                return None;
            };
            let entries = pairs.iter().cloned().map(|[key, value]| (key, value));
            (Decoded::Map(entries.collect()), rest)
        }
        _ => return None,
    })
}

fn until_end(mut bytes: &[u8]) -> Option<(Vec<Decoded>, &[u8])> {
    let mut items = Vec::new();
    while *bytes.first()? != END {
        let (item, rest) = decode(bytes)?;
        items.push(item);
        bytes = rest;
    }
    Some((items, &bytes[1..]))
}

fn sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&short, rest) = bytes.split_first()?;
    if short < 255 {
        return rest.split_at_checked(short.into());
    }
    let (long, rest) = rest.split_first_chunk()?;
    rest.split_at_checked(u64::from_le_bytes(*long).try_into().ok()?)
}

/// Decodes an integer. A leading zero is rejected, because each number must have exactly one encoding.
fn number(digits: &[u8]) -> Option<u128> {
    (digits.first() != Some(&0)).then(|| digits.iter().fold(0, |number, &digit| number << 8 | u128::from(digit)))
}

#[test]
fn the_canonical_encoding_matches_its_documentation() {
    assert_eq!(form(&("order-7", 1999)), b"[\"\x07order-7+\x02\x07\xcf]");
    let maps = BTreeMap::from([("b", Some(-1)), ("a", None), ("", Some(0))]);
    assert_eq!(form(&maps), b"{\"\x00+\x00\"\x01b~\x00]");
    let digest = blake3::keyed_hash(b"idem fingerprint scheme 1       ", b"t");
    assert_eq!(super::Fingerprint::of(&true).unwrap().as_bytes(), &digest.as_bytes()[..16]);
}

fn form(value: &(impl Serialize + ?Sized)) -> Vec<u8> {
    let mut canon = Canon::new();
    value.serialize(&mut canon).unwrap();
    assert!(canon.entries.is_empty(), "entries left behind");
    canon.bytes
}

fn decoded(value: &(impl Serialize + ?Sized)) -> Decoded {
    let bytes = form(value);
    let (decoded, rest) = decode(&bytes).expect("a form that can be read");
    assert_eq!(rest, b"");
    decoded
}

fn any_value() -> impl Strategy<Value = Decoded> {
    let leaf = prop_oneof![
        Just(Decoded::None),
        Just(Decoded::Unit),
        any::<bool>().prop_map(Decoded::Bool),
        any::<u128>().prop_map(Decoded::Natural),
        any::<u8>().prop_map(|small| Decoded::Natural(small.into())),
        (0..=i128::MAX.unsigned_abs()).prop_map(Decoded::Negative),
        any::<u64>().prop_map(Decoded::Float),
        prop::num::f64::ANY.prop_map(|float| Decoded::Float(float.to_bits())),
        ".{0,3}".prop_map(Decoded::Text),
        "[a\\]\\[-]{250,260}".prop_map(Decoded::Text),
        prop::collection::vec(any::<u8>(), 0..4).prop_map(Decoded::Bytes),
    ];
    leaf.prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            inner.clone().prop_map(|value| Decoded::Some(Box::new(value))),
            (prop::sample::select(&VARIANTS[..]), inner.clone())
                .prop_map(|(name, value)| Decoded::Variant(name.to_owned(), Box::new(value))),
            prop::collection::vec(inner.clone(), 0..4).prop_map(Decoded::Sequence),
            prop::collection::vec((inner.clone(), inner), 0..4).prop_map(|entries| {
                // Keys with the same encoding would merge in the decoded map.
                let keyed = entries.into_iter().map(|(k, v)| (k.canonical(), v));
                Decoded::Map(keyed.collect())
            }),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    /// Implies that two values have the same encoding only if they are equivalent.
    #[test]
    fn the_canonical_encoding_round_trips(value in any_value()) {
        prop_assert_eq!(decoded(&value), value.canonical());
    }

    #[test]
    fn the_canonical_encoding_is_prefix_free(a in any_value(), b in any_value()) {
        let form_a = form(&a);
        let form_b = form(&b);
        let same = a.canonical() == b.canonical();
        prop_assert_eq!(form_a == form_b, same);
        prop_assert!(same || !form_a.starts_with(&form_b) && !form_b.starts_with(&form_a));
    }

    #[test]
    fn formatted_text_is_text(text in ".{0,300}") {
        prop_assert_eq!(form(&Formatted(&text)), form(&text));
    }

    #[test]
    fn integers_are_compared_by_value(value: i64) {
        let wide = form(&i128::from(value));
        prop_assert_eq!(&form(&value), &wide);
        if let Ok(value) = u64::try_from(value) {
            prop_assert_eq!(&form(&value), &wide);
        }
        if let Ok(value) = i8::try_from(value) {
            prop_assert_eq!(&form(&value), &wide);
        }
    }
}

struct Formatted<'a>(&'a str);

impl Serialize for Formatted<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Writes the text in two pieces, as a `Display` implementation may.
        let mut halves = self.0.to_owned();
        let mut index = halves.len() / 2;
        while !halves.is_char_boundary(index) {
            index -= 1;
        }
        let second = halves.split_off(index);
        serializer.collect_str(&format_args!("{halves}{second}"))
    }
}

/// Imitates a private struct of `serde_json`, because this build may lack the feature that produces it.
struct Private(&'static str, &'static str);

impl Serialize for Private {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct as _;
        let mut fields = serializer.serialize_struct(self.0, 1)?;
        fields.serialize_field(self.0, self.1)?;
        fields.end()
    }
}

#[test]
fn an_arbitrary_precision_number_is_encoded_by_its_value() {
    let number = |text| decoded(&Private("$serde_json::private::Number", text));
    assert_eq!(number("0"), decoded(&0));
    assert_eq!(number("18446744073709551615"), decoded(&u64::MAX));
    assert_eq!(number("-9223372036854775808"), decoded(&i64::MIN));
    assert_eq!(number("-1"), decoded(&-1));
    // Without `arbitrary_precision`, `serde_json` parses these as floats.
    assert_eq!(number("18446744073709551616"), decoded(&18_446_744_073_709_551_616.0_f64));
    assert_eq!(number("100000000000000000000"), decoded(&1e20));
    assert_eq!(number("123456789012345680000"), decoded(&123_456_789_012_345_680_000.0_f64));
    // These would lose digits as floats.
    assert_eq!(number("18446744073709551617"), decoded(&18_446_744_073_709_551_617_u128));
    assert_eq!(number("-9223372036854775809"), decoded(&-9_223_372_036_854_775_809_i128));
    let digits = "1234567890".repeat(8);
    assert_eq!(number(digits.clone().leak()), Decoded::Json(digits));
    assert_eq!(number("-0"), decoded(&0.0));
    assert_eq!(number("1.0"), decoded(&1.0));
    assert_eq!(number("1e2"), decoded(&100.0));
    assert_eq!(number("1E-7"), decoded(&1e-7));
    assert_eq!(number("0.1000000000000000055511151231257827"), decoded(&0.1));
    assert_eq!(number("1e400"), Decoded::Json("1e400".to_owned()));
    assert_ne!(number("1e400"), number("1e401"));
}

#[test]
fn raw_json_is_encoded_as_its_parsed_value() {
    let raw = |text| decoded(&Private("$serde_json::private::RawValue", text));
    let value = serde_json::json!({ "a": [1, null, "x"], "b": 0.5 });
    assert_eq!(raw(r#"{ "b": 0.5, "a": [1, null, "x"] }"#), decoded(&value));
    assert_eq!(raw("null"), Decoded::Unit);
    let deep: &'static str = ("[".repeat(500) + &"]".repeat(500)).leak();
    assert_eq!(raw(deep), Decoded::Json(deep.to_owned()));
}

#[test]
fn a_part_that_fails_leaves_no_trace() {
    struct Tolerant;
    impl Serialize for Tolerant {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut map = serializer.serialize_map(None)?;
            map.serialize_entry("b", &1)?;
            let broken = BTreeMap::from([(1, Ok(0)), (2, Err(Failing))]);
            assert!(map.serialize_entry("a", &BTreeMap::from([(0, broken)])).is_err());
            map.serialize_entry("absent", &None::<u8>)?;
            map.serialize_entry("a", &2)?;
            map.end()
        }
    }
    assert_eq!(form(&Tolerant), form(&BTreeMap::from([("a", 2), ("b", 1)])));
}

#[test]
fn an_unpaired_map_key_or_value_is_an_error() {
    struct Half(bool);
    impl Serialize for Half {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut map = serializer.serialize_map(None)?;
            if self.0 {
                map.serialize_key("a")?;
            } else {
                map.serialize_value("a")?;
            }
            map.end()
        }
    }
    assert!(Half(true).serialize(&mut Canon::new()).is_err());
    assert!(Half(false).serialize(&mut Canon::new()).is_err());
}

/// Fails to serialize, with sensitive data in the error message.
#[derive(Clone, Copy)]
struct Failing;

impl Serialize for Failing {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(serde::ser::Error::custom("card 4111 1111 1111 1111"))
    }
}

#[test]
fn an_error_names_the_type_and_no_data() {
    let failed = super::Fingerprint::of(&Failing).unwrap_err();
    assert!(failed.type_name().ends_with("Failing"));
    let builder = super::FingerprintBuilder::new().arg("x").arg(&Failing).arg(&1);
    assert_eq!(builder.finish(), Err(failed.clone()));
    for shown in [failed.to_string(), format!("{failed:?}")] {
        assert!(!shown.contains("4111") && !shown.contains('\n'), "{shown}");
    }
    assert!(std::error::Error::source(&failed).is_none());
}

/// Entries in the order given, which may repeat a key.
struct Pairs(Vec<(String, i128)>);

impl Serialize for Pairs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(key, value)| (key, value)))
    }
}

/// The expected digest comes from the encoder of 0.3.0.
#[test]
fn seeded_maps_keep_their_stored_form() {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        u16::try_from(state >> 48).unwrap()
    };
    let mut all = blake3::Hasher::new();
    for length in (0..2000).map(|number| number % 50) {
        let prefix = "k".repeat([0, 3, 5, 6, 13, 125, 300][usize::from(next() % 7)]);
        let entry = |_| {
            let integer = (i128::from(next()) - 0x8000) << (next() % 113);
            (format!("{prefix}{}", next() % [4, 120][usize::from(next() % 2)]), integer)
        };
        all.update(&form(&Pairs((0..length).map(entry).collect())));
    }
    assert_eq!(&all.finalize().to_hex()[..32], "c8f2016a322b5441ba2ce9d9c9b2f5da");
}
