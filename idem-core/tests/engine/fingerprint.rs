//! Which values have the same fingerprint, following the table in the docs of `Fingerprint`.

mod sets;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use idem_core::{Fingerprint, FingerprintBuilder, IdempotencyKey, KeyWriter};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

pub(crate) fn of(value: &(impl Serialize + ?Sized)) -> Fingerprint {
    Fingerprint::of(value).expect("a fingerprint")
}

/// Asserts that all values have the same fingerprint, whatever their types.
macro_rules! same {
    ($first:expr, $($other:expr),+ $(,)?) => {
        $(assert_eq!(of(&$first), of(&$other), "{} and {}", stringify!($first), stringify!($other));)+
    };
}

/// Asserts that no two values have the same fingerprint.
macro_rules! differ {
    ($($value:expr),+ $(,)?) => {
        let all = [$((stringify!($value), of(&$value))),+];
        for (at, (name, fingerprint)) in all.iter().enumerate() {
            for (other_name, other) in &all[..at] {
                assert_ne!(fingerprint, other, "{name} and {other_name}");
            }
        }
    };
}

/// Bytes as `serde_bytes` writes them.
pub(crate) struct Bytes(pub(crate) &'static [u8]);

impl Serialize for Bytes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

#[derive(Serialize)]
pub(crate) enum Payment {
    Cash,
    Card(&'static str),
    Split(u8, u8),
    Transfer { iban: &'static str },
    Voucher(Option<u8>),
    Gift(Option<u8>),
}

#[derive(Serialize)]
pub(crate) struct Order {
    id: u64,
    note: Option<&'static str>,
    lines: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    sku: &'static str,
    count: u16,
}

pub(crate) fn order() -> Order {
    Order { id: 7, note: None, lines: vec![Line { sku: "A-1", count: 2 }, Line { sku: "B-2", count: 1 }] }
}

#[test]
fn integers_are_compared_by_value_and_exactly() {
    same!(5_u8, 5_i8, 5_u16, 5_i32, 5_u64, 5_i64, 5_u128, 5_i128);
    same!(-5_i8, -5_i16, -5_i64, -5_i128);
    differ!(
        0,
        1,
        -1,
        255,
        256,
        -256,
        -257,
        i64::MAX,
        i64::MIN,
        u64::MAX,
        u64::MAX - 1,
        i128::MAX,
        i128::MIN,
        u128::MAX,
        u128::MAX - 1,
        130_775_545_883_395_173_i64,
        130_775_545_883_395_174_i64,
    );
}

#[test]
fn floats_are_compared_by_value() {
    same!(0.5_f32, 0.5_f64);
    same!(0.0_f32, -0.0_f32, 0.0_f64, -0.0_f64);
    same!(f32::NAN, f64::NAN, -f64::NAN, f64::from_bits(0x7ff8_dead_beef_0001));
    differ!(1, 1.0, "1", true, 1e-7, f64::INFINITY, f64::NEG_INFINITY, f64::NAN, 0.0, 0);
    // These differ because 0.1 rounds to a different number as an `f32`.
    differ!(0.1_f32, 0.1_f64);
}

#[test]
fn texts_and_bytes() {
    same!("x", 'x', String::from("x"), Cow::Borrowed("x"));
    same!(b"ab".to_vec(), [97, 98], (97_u8, 98_u8));
    differ!("", "\0", "a", "ab", ["a", "b"], ("a", "b", ""), Bytes(b"ab"), b"ab".to_vec(), Bytes(b""));
    same!("127.0.0.1", "127.0.0.1".parse::<IpAddr>().unwrap());
    // Long strings differ, however many bytes their length prefix takes.
    differ!("x".repeat(254), "x".repeat(255), "x".repeat(256), "x".repeat(70_000));
}

#[test]
fn struct_names_and_field_order_do_not_affect_the_fingerprint() {
    #[derive(Serialize)]
    struct Renamed {
        lines: Vec<Value>,
        note: Option<String>,
        id: i128,
    }
    let renamed = Renamed {
        lines: vec![json!({ "count": 2, "sku": "A-1" }), json!({ "sku": "B-2", "count": 1 })],
        note: None,
        id: 7,
    };
    same!(order(), renamed, json!({ "lines": [{ "sku": "A-1", "count": 2 }, { "count": 1, "sku": "B-2" }], "id": 7 }),);
}

#[test]
fn order_in_a_sequence_counts() {
    same!([1, 2], vec![1, 2], (1, 2), BTreeSet::from([2, 1]));
    differ!([1, 2], [2, 1], [1, 2, 2], [[1, 2]], [[1], [2]], [1], 1);
    differ!([0; 0], [[0; 0]], ());
}

#[test]
fn permuted_hash_maps_have_the_same_fingerprint() {
    type Deep = HashMap<String, HashMap<u32, HashMap<String, Vec<u32>>>>;
    fn deep(seed: usize) -> Deep {
        // Each map has its own hasher, and therefore its own iteration order. The insertion order differs too.
        let rotated = |count: usize| (0..count).map(move |at| (at + seed) % count);
        rotated(5)
            .map(|a| {
                let inner = rotated(7).map(|b| {
                    let leaves = rotated(3).map(|c| {
                        let number = u32::try_from(a * 100 + b * 10 + c).unwrap();
                        (format!("leaf {c}"), vec![number, number + 1])
                    });
                    (u32::try_from(b).unwrap(), leaves.collect())
                });
                (format!("{a}"), inner.collect())
            })
            .collect()
    }
    let first = of(&deep(0));
    let mut orders = BTreeSet::new();
    for seed in 0..200 {
        let permuted = deep(seed);
        orders.insert(permuted.keys().cloned().collect::<String>());
        assert_eq!(of(&permuted), first, "permutation {seed}");
    }
    assert!(orders.len() > 20, "too few distinct iteration orders");

    let mut other = deep(0);
    other.get_mut("4").unwrap().get_mut(&6).unwrap().get_mut("leaf 2").unwrap()[1] += 1;
    assert_ne!(of(&other), first);
}

#[test]
fn a_none_field_equals_an_absent_one_but_not_json_null() {
    #[derive(Serialize)]
    struct Kept {
        id: u8,
        note: Option<u8>,
    }
    #[derive(Serialize)]
    struct Skipped {
        id: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    }
    let none = Kept { id: 1, note: None };
    let some = Kept { id: 1, note: Some(2) };
    same!(none, Skipped { id: 1, note: None }, json!({ "id": 1 }), BTreeMap::from([("id", 1)]));
    same!(none, HashMap::from([("id", Some(1)), ("note", None)]));
    same!(some, Skipped { id: 1, note: Some(2) }, json!({ "note": 2, "id": 1 }),);
    differ!(none, some, json!({ "id": 1, "note": null }), json!({}), json!([]));
}

#[test]
fn none_affects_the_fingerprint_except_as_a_field_or_map_value() {
    differ!(None::<u8>, (), Some(None::<u8>), Some(Some(None::<u8>)), [None::<u8>; 0], [None::<u8>], 0);
    differ!([Some(1), None], [None, Some(1)], [Some(1), Some(1)]);
    same!([Some(1), Some(2)], [1, 2]);
    same!(Some(Some(3)), 3);
    same!((), Value::Null, Some(()));
    // A field that is `Some(None)` means "set to null", so it counts as present.
    differ!(BTreeMap::from([("a", Some(None::<u8>))]), BTreeMap::from([("a", None::<Option<u8>>)]),);
}

#[test]
fn variants_count_by_name_and_content() {
    #[derive(Serialize)]
    struct Newtype(u8);
    #[derive(Serialize)]
    #[serde(tag = "kind", rename_all = "lowercase")]
    enum Tagged {
        Card { number: u8 },
    }
    same!(Payment::Cash, "Cash");
    same!(Newtype(4), 4);
    differ!(
        Payment::Cash,
        Payment::Card("Cash"),
        Payment::Card(""),
        Payment::Split(1, 2),
        Payment::Split(2, 1),
        Payment::Transfer { iban: "x" },
        Payment::Voucher(None),
        Payment::Gift(None),
        Payment::Gift(Some(1)),
        json!({}),
        json!({ "Gift": 1 }),
    );
    same!(Tagged::Card { number: 1 }, json!({ "number": 1, "kind": "card" }));
}

#[test]
fn flattened_fields_are_fields() {
    #[derive(Serialize)]
    struct Outer {
        z: u8,
        #[serde(flatten)]
        line: Line,
        #[serde(flatten)]
        more: HashMap<&'static str, Value>,
    }
    let flat = Outer {
        z: 1,
        line: Line { sku: "s", count: 3 },
        more: HashMap::from([("b", json!([true])), ("a", json!(null))]),
    };
    same!(flat, json!({ "a": null, "b": [true], "count": 3, "sku": "s", "z": 1 }));
}

#[test]
fn keys_count_by_value() {
    differ!(
        BTreeMap::from([(1, "a")]),
        BTreeMap::from([("1", "a")]),
        BTreeMap::from([((1, 1), "a")]),
        BTreeMap::from([(None::<u8>, "a")]),
        BTreeMap::from([(1, "b")]),
        BTreeMap::from([(2, "a")]),
        BTreeMap::from([(2, "a"), (1, "a")]),
    );
    same!(BTreeMap::from([(1_u8, "a")]), HashMap::from([(1_i128, "a")]));
}

#[test]
fn a_builder_has_the_fingerprint_of_the_equivalent_tuple() {
    let id = "order-7";
    let amount = 1999_u64;
    let order = order();
    let built = FingerprintBuilder::new().arg(id).arg(&amount).arg(&order);
    assert_eq!(built.finish().unwrap(), of(&(id, amount, order)));
    assert_eq!(FingerprintBuilder::default().finish().unwrap(), of(&()));
    differ!((1, 2), ((1, 2),), (1,), 1, (1, 2, None::<u8>));
}

/// A deploy may add an optional argument to a function, and earlier calls may be retried after that deploy.
#[test]
fn a_none_at_the_end_of_the_arguments_does_not_count() {
    let built = |arguments: &[Option<u8>]| {
        let built = arguments.iter().fold(FingerprintBuilder::new(), FingerprintBuilder::arg);
        built.finish().unwrap()
    };
    assert_eq!(built(&[Some(1), None]), built(&[Some(1)]));
    assert_eq!(built(&[Some(1), None, None]), of(&(1,)));
    assert_eq!(built(&[None, None]), of(&()));
    assert_eq!(built(&[None, Some(1)]), of(&(None::<u8>, 1)));
    assert_ne!(built(&[Some(1), None, Some(2)]), built(&[Some(1), Some(2)]));
    // An explicit null is not an absent argument, and a `None` inside an argument affects the fingerprint.
    let one = || FingerprintBuilder::new().arg(&1);
    for present in [one().arg(&Some(None::<u8>)), one().arg(&()), one().arg(&[None::<u8>]), one().fields(|none| none)] {
        assert_ne!(present.finish().unwrap(), of(&(1,)));
    }
}

#[test]
fn named_values_have_the_fingerprint_of_the_equivalent_struct() {
    #[derive(Serialize)]
    struct Rest {
        note: Option<&'static str>,
        cents: u64,
    }
    let as_struct = |note| of(&("id", Rest { note, cents: 5 }));
    let by_name = |note: Option<&str>| {
        let rest = FingerprintBuilder::new().arg("id").fields(|rest| rest.field("cents", &5_u8).field("note", &note));
        rest.finish().unwrap()
    };
    for note in [None, Some("x")] {
        assert_eq!(by_name(note), as_struct(note));
    }
    assert_ne!(by_name(None), by_name(Some("x")));
    assert_ne!(FingerprintBuilder::new().fields(|none| none).finish(), FingerprintBuilder::new().finish());
}

#[test]
fn a_composite_key_combines_the_fingerprints_of_its_parts_by_position() {
    struct Payment(&'static str, u64);
    impl IdempotencyKey for Payment {
        fn write_key(&self, key: &mut KeyWriter) {
            key.part(self.0);
        }

        fn fingerprint(&self, rest: FingerprintBuilder) -> FingerprintBuilder {
            rest.arg(&self.1)
        }
    }
    let rest = |key: &dyn IdempotencyKey| key.fingerprint(FingerprintBuilder::new()).finish().unwrap();
    assert_eq!(rest(&("text", 7, Some('x'), Cow::Borrowed("text"))), of(&()));
    let pair = |a, b| rest(&(&Payment("a", a), "text", Box::new(Some(Payment("b", b)))));
    assert_eq!(pair(1, 2), pair(1, 2));
    assert_ne!(pair(1, 2), pair(2, 1));
    assert_ne!(rest(&(Payment("a", 1), "text")), rest(&("text", Payment("a", 1))));
    assert_eq!(rest(&Some(Arc::new(Payment("c", 3)))), of(&(3,)));
}

#[test]
fn debug_shows_no_digest() {
    let fingerprint = of(&"1234");
    assert_eq!(format!("{fingerprint:?}"), "Fingerprint(..)");
    assert_eq!(Fingerprint::from_bytes(*fingerprint.as_bytes()), fingerprint);
    let builder = FingerprintBuilder::new().arg("1234");
    assert!(!format!("{builder:?}").contains("1234"));
}
