//! Which values round-trip through a codec, and which fail to encode. This file tests what all codecs have in common.

mod corruption;
mod depth;
mod fingerprints;
mod floats;
mod json;
mod lengths;
mod lossy;
#[cfg(feature = "messagepack")]
mod messagepack;
mod reserved_key;

use std::cmp::Ordering;
use std::collections::{BTreeMap, HashMap};
use std::fmt::Debug;
use std::net::IpAddr;

use idem_core::{Codec, DecodeReason, EncodeError};
use proptest::prelude::*;
use serde::de::DeserializeOwned;
use serde::ser::{SerializeMap as _, SerializeSeq as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use self::corruption::Bytes;

const NO_LIMIT: usize = usize::MAX;

/// Returns the codecs that are serde formats.
fn codecs() -> impl Iterator<Item = Codec> {
    // Raw bytes and compressed payloads are not serde formats.
    (0..=255).filter(|letter| !b"bx".contains(letter)).filter_map(Codec::from_letter)
}

#[track_caller]
#[expect(clippy::needless_pass_by_value, reason = "fifty calls read better without `&`")]
fn round_trips<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    for codec in codecs() {
        round_trips_in(codec, &value);
    }
}

#[track_caller]
fn round_trips_in<T: Serialize + DeserializeOwned + PartialEq + Debug>(codec: Codec, value: &T) {
    assert_eq!(codec.replayed(value).as_ref(), Ok(value), "{codec:?}");
    let payload = codec.encode(value, NO_LIMIT).expect("a payload");
    assert_ne!(payload, [0_u8; 0]);
    assert_eq!(codec.decode(&payload).as_ref(), Ok(value), "{codec:?}");
    // A payload with trailing bytes must fail to decode.
    let longer = [&payload[..], b"0]"].concat();
    assert!(codec.decode::<T>(&longer).is_err(), "{codec:?}");
}

#[track_caller]
fn fails_to_encode(value: &(impl Serialize + ?Sized), why: &EncodeError) {
    for codec in codecs() {
        fails_to_encode_in(codec, value, why);
    }
}

#[track_caller]
fn fails_to_encode_in(codec: Codec, value: &(impl Serialize + ?Sized), why: &EncodeError) {
    assert_eq!(codec.encode(value, NO_LIMIT).as_ref(), Err(why), "{codec:?}");
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
struct Unit;

#[derive(Serialize, Deserialize, PartialEq, Eq, PartialOrd, Ord, Debug, Clone, Copy)]
enum Shade {
    Light,
    Dark,
}

#[derive(Serialize, Deserialize, PartialEq, Debug)]
enum Answer {
    Nothing,
    One(Option<u8>),
    Two(u8, f32),
    Named { text: String, more: Vec<Answer> },
}

#[test]
fn letters_name_codecs() {
    let letters: Vec<u8> = codecs().map(Codec::letter).collect();
    assert_eq!(letters, if cfg!(feature = "messagepack") { &b"jm"[..] } else { b"j" });
    assert!(codecs().all(|codec| Codec::from_letter(codec.letter()) == Some(codec)));
    assert_eq!(Codec::from_letter(b'b'), Some(Codec::Bytes));
}

#[test]
fn empty_and_zero_values_round_trip() {
    round_trips(());
    round_trips(None::<u8>);
    round_trips(false);
    round_trips(0);
    round_trips(0.0);
    round_trips(String::new());
    round_trips(Vec::<u8>::new());
    round_trips([0_u8; 0]);
    round_trips(HashMap::<String, u8>::new());
    round_trips(Unit);
    round_trips(Ok::<Option<u8>, u8>(None));
    round_trips(Ok::<(), ()>(()));
    round_trips(vec![None, Some(0_u8), None]);
    round_trips(Value::Null);
    round_trips(BTreeMap::from([("a".to_owned(), None::<u8>)]));
}

#[test]
fn numbers_round_trip_exactly() {
    round_trips((u64::MAX, i64::MIN, 130_775_545_883_395_173_u64));
    round_trips((u128::MAX, i128::MIN, i128::MAX));
    round_trips(json!([u64::MAX, i64::MIN, 130_775_545_883_395_173_u64, 1, 1.0, 1e-7]));
    round_trips((1e-7, f64::MAX, f64::MIN_POSITIVE, 5e-324, 0.1 + 0.2));
    round_trips((0.1_f32, f32::MAX, f32::MIN_POSITIVE, 1e-45_f32, 7.038_531e-26_f32));
    round_trips(Real(-0.0));
}

#[test]
fn empty_collections_and_enum_variants_round_trip() {
    round_trips((json!([]), json!({}), json!([[]]), json!([{}]), json!({ "": [] })));
    round_trips(vec![
        Answer::Nothing,
        Answer::One(None),
        Answer::One(Some(1)),
        Answer::Two(1, 0.1),
        Answer::Named { text: "x".to_owned(), more: vec![Answer::Nothing] },
    ]);
}

#[test]
fn bytes_and_strings_round_trip() {
    round_trips((0..=255).collect::<Vec<u8>>());
    round_trips(Bytes((0..=255).collect()));
    round_trips("\0 \u{1f} \u{7f} \" \\ \\u0000 \\ud800 \u{2028} \u{10ffff} ß 🦀".to_owned());
    round_trips(['\0', '"', '🦀']);
    round_trips("five megabytes of text\n".repeat(5 * 1024 * 1024 / 23));
}

#[test]
fn map_keys_round_trip() {
    round_trips(BTreeMap::from([(String::new(), 1), ("\"\0".to_owned(), 2)]));
    round_trips(BTreeMap::from([(0_u32, 1), (u32::MAX, 2)]));
    round_trips(BTreeMap::from([(i64::MIN, 1), (-1, 2)]));
    round_trips(BTreeMap::from([(u128::MAX, 1)]));
    round_trips(BTreeMap::from([(i128::MIN, 1)]));
    round_trips(BTreeMap::from([(false, 1), (true, 2)]));
    round_trips(BTreeMap::from([('"', 1), ('🦀', 2)]));
    round_trips(BTreeMap::from([(Shade::Light, 1), (Shade::Dark, 2)]));
    round_trips(BTreeMap::from([(Some(3_u8), 1)]));
    round_trips(BTreeMap::from([(Real(-0.0), 1), (Real(1e-7), 2), (Real(0.1), 3), (Real(1.0), 4), (Real(1e300), 5)]));
}

/// Serde buffers these first, and then deserializes the buffer as a human-readable format.
#[test]
fn flattened_fields_and_tagged_enums_round_trip() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Flat {
        id: u64,
        #[serde(flatten)]
        inner: Inner,
        #[serde(flatten)]
        more: BTreeMap<String, Value>,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Inner {
        address: IpAddr,
        none: Option<Unit>,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "kind")]
    enum Tagged {
        Nothing,
        Host { address: IpAddr, weight: f32 },
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(tag = "kind", content = "of")]
    enum Adjacent {
        Nothing,
        Host(IpAddr, u64),
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    #[serde(untagged)]
    enum Untagged {
        Number(i64),
        Float(f64),
        Host(IpAddr),
        Nothing,
        // Matches any map, including the one that represents a number under `arbitrary_precision`.
        Details { note: Option<String> },
        Anything(Value),
    }
    let address: IpAddr = "2001:db8::1".parse().unwrap();
    let more = BTreeMap::from([("a".to_owned(), json!([{}, null, -1]))]);
    round_trips(Flat { id: u64::MAX, inner: Inner { address, none: None }, more });
    // The last one is an `f32` whose shortest digits, read as an `f64`, are nearer to its neighbour.
    for weight in [0.1, 1e13, f32::MAX, 7.038_531e-26] {
        round_trips(vec![Tagged::Nothing, Tagged::Host { address, weight }]);
    }
    round_trips(vec![Adjacent::Nothing, Adjacent::Host(address, 1)]);
    round_trips(vec![Untagged::Number(i64::MIN), Untagged::Host(address), Untagged::Nothing]);
    round_trips(vec![Untagged::Float(0.1), Untagged::Float(1e300), Untagged::Float(-2.0)]);
    round_trips(vec![Untagged::Details { note: None }, Untagged::Anything(json!([[0.5, u64::MAX], "x"]))]);
}

/// A deploy may make these changes while results of the previous release are still stored.
#[test]
fn a_field_with_a_default_can_be_added_and_any_field_removed() {
    #[derive(Serialize)]
    enum Before {
        Paid { id: u64, fee: f64 },
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    enum After {
        Paid {
            #[serde(default)]
            note: Option<String>,
            id: u64,
        },
    }
    for codec in codecs() {
        let payload = codec.encode(&Before::Paid { id: 7, fee: 0.5 }, NO_LIMIT).unwrap();
        assert_eq!(codec.decode::<After>(&payload).unwrap(), After::Paid { note: None, id: 7 });
    }
}

#[test]
fn a_some_that_would_decode_as_none_fails_to_encode() {
    #[derive(Serialize)]
    struct Newtype<T>(T);
    #[derive(Serialize)]
    #[serde(untagged)]
    enum Untagged {
        Nothing,
    }
    let why = EncodeError::SomeOfNull;
    fails_to_encode(&Some(None::<u8>), &why);
    fails_to_encode(&Some(()), &why);
    fails_to_encode(&Some(Value::Null), &why);
    fails_to_encode(&Some(Newtype(None::<u8>)), &why);
    fails_to_encode(&Newtype(Some(Box::new(()))), &why);
    fails_to_encode(&Some(Untagged::Nothing), &why);
    fails_to_encode(&Some(Some(None::<u8>)), &why);
    fails_to_encode(&vec![("a", Answer::One(None), Some(None::<u8>))], &why);
    fails_to_encode(&BTreeMap::from([("a", Some(()))]), &why);
    round_trips(Some(Some(1)));
    round_trips(None::<Option<u8>>);
    round_trips(Some("null".to_owned()));
    round_trips(Some(vec![(); 1]));
    round_trips(Some(Answer::One(None)));
}

#[test]
#[expect(
    clippy::option_option,
    clippy::ref_option,
    clippy::trivially_copy_pass_by_ref,
    reason = "the usual idiom, with the signature that serde needs"
)]
fn a_field_that_distinguishes_null_from_absent_round_trips() {
    fn unit_for_none<S: Serializer>(value: &Option<Option<u8>>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(Some(value)) => value.serialize(serializer),
            _ => serializer.serialize_unit(),
        }
    }
    fn some<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
        Deserialize::deserialize(deserializer).map(Some)
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Patch {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(serialize_with = "unit_for_none", deserialize_with = "some")]
        note: Option<Option<u8>>,
    }
    for note in [None, Some(None), Some(Some(1))] {
        round_trips(Patch { note });
    }
}

#[test]
fn an_undecodable_value_fails_the_round_trip_check() {
    #[derive(Serialize, Deserialize)]
    struct Lost {
        #[serde(skip_serializing, rename = "secret")]
        _secret: u8,
    }
    #[derive(Serialize, Deserialize)]
    struct Renamed {
        #[serde(rename(serialize = "ID"))]
        id: String,
    }

    for codec in codecs() {
        assert_eq!(unreadable(codec, &Lost { _secret: 1 }), DecodeReason::OtherType);
        let id = "4111".to_owned();
        assert_eq!(unreadable(codec, &Renamed { id }), DecodeReason::OtherType);
    }
}

/// A codec cannot detect that a type's own `Serialize` rounds its value, but a test with `replayed` can.
#[test]
fn replayed_reveals_a_lossy_serialize_impl() {
    #[derive(Serialize, Deserialize, PartialEq, Debug)]
    struct Amount(#[serde(serialize_with = "rounded")] f64);

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "the signature serde wants")]
    fn rounded<S: Serializer>(amount: &f64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_f64(amount.round())
    }
    for codec in codecs() {
        assert_eq!(codec.replayed(&Amount(19.6)), Ok(Amount(20.0)));
    }
}

#[track_caller]
fn unreadable<T: Serialize + DeserializeOwned>(codec: Codec, value: &T) -> DecodeReason {
    match codec.replayed(value).map(drop) {
        Err(EncodeError::Unreadable(why)) => why.reason(),
        other => panic!("{codec:?}: {other:?}"),
    }
}

#[test]
fn encoding_fails_even_if_a_serialize_impl_swallows_the_error() {
    struct Tolerant;
    impl Serialize for Tolerant {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut items = serializer.serialize_seq(None)?;
            assert!(items.serialize_element(&Some(())).is_err());
            items.end()
        }
    }
    fails_to_encode(&Tolerant, &EncodeError::SomeOfNull);
}

/// A float that can be a key.
#[derive(Serialize, Deserialize, Debug, Clone, Copy)]
struct Real(f64);

impl Ord for Real {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Real {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Real {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Real {}

/// A map whose keys need not implement `Ord`.
struct Map<K, V>(Vec<(K, V)>);

impl<K: Serialize, V: Serialize> Serialize for Map<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        for (key, value) in &self.0 {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

proptest! {
    #[test]
    fn arbitrary_values_round_trip(
        float in prop::num::f64::NORMAL | prop::num::f64::SUBNORMAL | prop::num::f64::ZERO,
        single in prop::num::f32::NORMAL | prop::num::f32::SUBNORMAL,
        wide: i128,
        text: String,
        bytes: Vec<u8>,
        keyed: BTreeMap<i64, Option<char>>,
    ) {
        round_trips((float.to_string(), Real(float), single, wide, text, bytes, keyed));
    }
}
