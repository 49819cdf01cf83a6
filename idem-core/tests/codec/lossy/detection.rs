//! Which results count as lossy, in every codec.

use std::borrow::Cow;
use std::collections::{BTreeMap, BinaryHeap, HashMap, HashSet};

use bytes::Bytes;
use idem_core::{Codec, Engine, Error, MemoryStore, Outcome};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};

use super::{Model, Reported, SECRET, model, report_of};

fn codecs() -> impl Iterator<Item = Codec> {
    crate::codecs().chain(Codec::from_letter(b'x'))
}

/// Stores `value` under `calls` different keys.
async fn store<T: Clone + Serialize + DeserializeOwned>(codec: Codec, value: &T, calls: u32) -> Reported {
    let engine = Engine::builder(MemoryStore::new()).codec(codec).build().expect("valid settings");
    let mut stored = 0;
    let reported = report_of(async {
        for key in 0..calls {
            let call = engine.operation("create").key(&key);
            let outcome = call.run(async |_| Ok::<Outcome<T>, Error>(value.clone().into())).await;
            stored += u64::from(outcome.expect("it runs").is_recorded());
        }
    })
    .await;
    assert_eq!(stored + reported.count, u64::from(calls), "{codec:?}: {}", std::any::type_name::<T>());
    reported
}

async fn is_exact<T: Clone + Serialize + DeserializeOwned>(value: T) {
    for codec in codecs() {
        let reported = store(codec, &value, 3).await;
        assert_eq!((reported.count, reported.warnings.len()), (0, 0), "{codec:?}: {reported:?}");
    }
}

async fn is_lossy<T: Clone + Serialize + DeserializeOwned>(value: T, field: Option<&str>) {
    for codec in codecs() {
        let reported = store(codec, &value, 3).await;
        assert_eq!(reported.count, 3, "{codec:?}: {}", std::any::type_name::<T>());
        assert_eq!(reported.warnings[0].get("field").map(String::as_str), field, "{codec:?}: {reported:?}");
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Holder<T> {
    held: T,
}

#[derive(Clone, Serialize, Deserialize)]
struct Flat<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged<T> {
    Only { held: T },
}

/// A value and a field that is lost unless it is `U`'s default.
#[derive(Clone, Serialize, Deserialize)]
struct Beside<T, U: Default> {
    held: T,
    #[serde(skip_deserializing)]
    lost: U,
}

#[tokio::test]
async fn a_field_that_is_not_deserialized_is_found_at_any_depth() {
    is_lossy(model(7), Some("Model.id")).await;
    is_lossy(Holder { held: Some((1, model(7))) }, Some("Model.id")).await;
    is_lossy(Tagged::Only { held: model(7) }, Some("Model.id")).await;
    is_lossy(HashMap::from([(SECRET.to_owned(), model(7))]), Some("Model.id")).await;
    is_lossy((0..300).map(|index| model(u64::from(index == 200))).collect::<Vec<_>>(), Some("Model.id")).await;
    is_lossy(Beside { held: (), lost: Some(model(0)) }, Some("Beside.lost")).await;
    is_lossy(Beside { held: (), lost: vec![0] }, Some("Beside.lost")).await;
    is_lossy(Beside { held: (), lost: true }, Some("Beside.lost")).await;
    is_lossy(Beside { held: (), lost: SECRET.to_owned() }, Some("Beside.lost")).await;
    is_lossy(Beside { held: (), lost: 1e-300 }, Some("Beside.lost")).await;
    is_lossy(Beside { held: (), lost: 1_u128 << 64 }, Some("Beside.lost")).await;
    is_exact(model(0)).await;
}

#[tokio::test]
async fn a_warning_never_names_a_map_key() {
    /// Decodes as the number 0.
    #[derive(Clone, Serialize)]
    struct Zeroed(Value);
    impl<'de> Deserialize<'de> for Zeroed {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            Value::deserialize(deserializer).map(|_| Self(json!(0)))
        }
    }
    let map = HashMap::from([(SECRET.to_owned(), Zeroed(json!(7.5)))]);
    is_lossy(map.clone(), None).await;
    is_lossy(Flat { inner: map.clone() }, None).await;
    is_lossy(Holder { held: map }, Some("Holder.held")).await;
    is_lossy(Beside { held: (), lost: json!({ SECRET: 1 }) }, Some("Beside.lost")).await;
    // A flattened struct's fields are indistinguishable from the keys of a flattened map.
    is_lossy(Flat { inner: model(7) }, None).await;
    is_lossy(Holder { held: Flat { inner: model(7) } }, Some("Holder.held")).await;
}

#[tokio::test]
async fn an_untagged_enum_that_decodes_as_another_variant_is_lossy() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Payment {
        Paid { id: u64 },
        Challenged { id: u64, url: String },
        Refunded { id: u64 },
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Opened {
        id: u64,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Closed {
        id: u64,
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Event {
        Opened(Opened),
        Closed(Closed),
        Share(f64),
        Count(u32),
    }
    let challenged = Payment::Challenged { id: 1, url: SECRET.to_owned() };
    is_lossy(challenged.clone(), Some("Payment.url")).await;
    is_lossy(vec![Payment::Paid { id: 2 }, challenged], Some("Payment.url")).await;
    is_lossy(Payment::Refunded { id: 1 }, None).await;
    is_lossy(Holder { held: Event::Closed(Closed { id: 1 }) }, Some("Holder.held")).await;
    is_lossy(vec![Event::Count(1)], None).await;
    is_exact(Payment::Paid { id: 1 }).await;
    is_exact(vec![Event::Opened(Opened { id: 1 }), Event::Share(0.5)]).await;
}

#[tokio::test]
#[expect(clippy::option_option, clippy::trivially_copy_pass_by_ref, reason = "the signatures that serde needs")]
async fn field_attributes_are_lossy_only_if_they_disagree() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        line_items: Vec<u8>,
        #[serde(default = "one", skip_serializing_if = "is_zero")]
        quantity: u8,
        #[serde(rename(serialize = "written", deserialize = "read"))]
        renamed: Option<u8>,
        #[serde(rename(serialize = "new", deserialize = "old"), alias = "new")]
        aliased: Option<u8>,
    }
    #[derive(Clone, Serialize, Deserialize)]
    struct Patch {
        #[serde(deserialize_with = "some")]
        note: Option<Option<u8>>,
    }
    fn one() -> u8 {
        1
    }
    fn is_zero(number: &u8) -> bool {
        *number == 0
    }
    fn some<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Option<u8>>, D::Error> {
        Deserialize::deserialize(deserializer).map(Some)
    }
    is_exact(Fields { quantity: 1, aliased: Some(1), ..Fields::default() }).await;
    is_lossy(Fields::default(), Some("Fields.quantity")).await;
    is_lossy(Fields { quantity: 1, renamed: Some(1), ..Fields::default() }, Some("Fields.written")).await;
    is_exact(Patch { note: Some(Some(1)) }).await;
    is_lossy(Patch { note: None }, Some("Patch.note")).await;
}

/// A set that is serialized as one string.
#[derive(Clone)]
struct Scopes(HashSet<String>);

impl Serialize for Scopes {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.iter().map(String::as_str).collect::<Vec<_>>().join(" ").serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Scopes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Self(String::deserialize(deserializer)?.split(' ').map(str::to_owned).collect()))
    }
}

#[tokio::test]
async fn the_order_of_sets_and_maps_raises_no_alarm() {
    let set: HashSet<String> = (0..12).map(|number| format!("item-{number}")).collect();
    let map: HashMap<String, HashSet<String>> = set.iter().map(|key| (key.clone(), set.clone())).collect();
    is_exact(vec![map.clone(), map.clone()]).await;
    is_exact(Flat { inner: map.clone() }).await;
    is_exact(Tagged::Only { held: map.clone() }).await;
    is_exact((0..20).map(|number| (number, number % 3)).collect::<HashSet<(u8, u8)>>()).await;
    is_exact((0..20).map(|number| (number, number)).collect::<HashMap<i64, i64>>()).await;
    is_exact((0..20).collect::<BinaryHeap<u8>>()).await;
    is_exact(Scopes(set.clone())).await;
    is_lossy(Beside { held: (map, Scopes(set)), lost: 7 }, Some("Beside.lost")).await;
}

#[tokio::test]
async fn floats_and_json_values_raise_no_alarm() {
    let floats = (-0.0, 0.1 + 0.2, 12.0, 1e300, 5e-324, 0.1_f32, 1e13_f32, 7.038_531e-26_f32);
    is_exact(floats).await;
    is_exact(Tagged::Only { held: floats }).await;
    is_exact(Flat { inner: Holder { held: floats } }).await;
    let text = r#"{"z": [12.0, 12.50, 1E3, 0.0000001, -0.0, -1, 18446744073709551615], "a": {"y": null, "b": "x"}}"#;
    let value: Value = serde_json::from_str(text).unwrap();
    is_exact(value.clone()).await;
    is_exact(Tagged::Only { held: (value.clone(), 0.5) }).await;
    is_exact(Flat { inner: value }).await;
    is_exact(json!(0.1_f32)).await;
}

#[tokio::test]
async fn a_decimal_may_lose_its_sign_only_if_it_is_zero() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "String")]
    struct Unsigned(String);

    impl From<String> for Unsigned {
        fn from(text: String) -> Self {
            Self(text.trim_start_matches('-').to_owned())
        }
    }

    is_exact(Unsigned("-0".to_owned())).await;
    is_exact(Unsigned("-0.00".to_owned())).await;
    is_lossy(Unsigned("-0.01".to_owned()), None).await;
    is_lossy(Unsigned("-".to_owned()), None).await;
}

#[tokio::test]
async fn bytes_and_text_that_are_read_as_each_other_are_lossy() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum BytesFirst {
        Bytes(Bytes),
        Text(String),
    }

    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum TextFirst {
        Text(String),
        Bytes(Bytes),
    }

    let bytes = Bytes::from_static(b"hello");
    is_lossy(Holder { held: BytesFirst::Text("hello".to_owned()) }, Some("Holder.held")).await;
    is_exact(Holder { held: BytesFirst::Bytes(bytes.clone()) }).await;
    is_exact(Holder { held: TextFirst::Text("hello".to_owned()) }).await;
    // JSON writes bytes as a list, which is no string.
    for codec in codecs() {
        let reported = store(codec, &Holder { held: TextFirst::Bytes(bytes.clone()) }, 1).await;
        assert_eq!(reported.count, u64::from(codec.letter() == b'm'), "{codec:?}");
    }
}

#[cfg(feature = "messagepack")]
#[tokio::test]
async fn non_finite_floats_raise_no_alarm() {
    let floats = Tagged::Only { held: (f64::NAN, -f32::NAN, f32::from_bits(0x7fc0_1234), f64::NEG_INFINITY) };
    assert_eq!(store(Codec::MessagePack, &floats, 1).await.count, 0);
}

#[tokio::test]
async fn a_borrowed_value_that_is_decoded_as_owned_raises_no_alarm() {
    is_exact(Cow::Borrowed("text")).await;
    is_exact(Holder { held: Cow::Borrowed("text") }).await;
}

/// Serializes with a new random nonce each time, and with padding of a random length.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(from = "Ciphertext", into = "Ciphertext")]
struct Encrypted(u64);

#[derive(Serialize, Deserialize)]
struct Ciphertext {
    version: u8,
    nonce: [u8; 8],
    data: Vec<u8>,
}

impl From<Encrypted> for Ciphertext {
    fn from(Encrypted(plain): Encrypted) -> Self {
        let nonce: u64 = rand::random();
        let mut data = (plain ^ nonce).to_le_bytes().to_vec();
        data.resize(8 + rand::random_range(0..2), 0);
        Self { version: 1, nonce: nonce.to_le_bytes(), data }
    }
}

impl From<Ciphertext> for Encrypted {
    fn from(Ciphertext { nonce, data, .. }: Ciphertext) -> Self {
        Self(u64::from_le_bytes(*data.first_chunk().expect("eight bytes")) ^ u64::from_le_bytes(nonce))
    }
}

/// Serializes as a different string each time.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Token(String);

impl Serialize for Token {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{:032x}", rand::random::<u128>()))
    }
}

#[tokio::test]
async fn a_random_encoding_raises_no_alarm() {
    let token = Token(String::new());
    assert_eq!(store(Codec::Json, &Encrypted(7), 300).await.count, 0);
    is_exact(token.clone()).await;
    is_exact((0..5).map(Encrypted).collect::<HashSet<_>>()).await;
    is_exact(Flat { inner: Holder { held: Encrypted(7) } }).await;
    is_exact(BTreeMap::from([(token, 1)])).await;
}

#[tokio::test]
async fn a_random_encoding_does_not_hide_a_lost_field() {
    let row = Beside { held: Encrypted(7), lost: 7 };
    is_lossy(row.clone(), Some("Beside.lost")).await;
    is_lossy(vec![row.clone(), row.clone()], Some("Beside.lost")).await;
    is_lossy(Flat { inner: row }, None).await;
    is_lossy::<(Token, Model)>((Token(String::new()), model(7)), Some("Model.id")).await;
    is_lossy(Beside { held: (), lost: Some(Token(String::new())) }, Some("Beside.lost")).await;
}

#[tokio::test]
async fn a_lost_field_with_a_random_default_is_lossy() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Row {
        #[serde(skip_deserializing, default = "rand::random")]
        id: u64,
    }
    is_lossy(Row { id: 7 }, Some("Row.id")).await;
}

#[tokio::test]
async fn a_nested_variant_that_is_read_as_another_is_lossy() {
    #[derive(Clone, Serialize, Deserialize)]
    enum Status {
        #[serde(alias = "Sent")]
        Paid,
        #[serde(skip_deserializing)]
        Sent,
    }
    is_exact(Holder { held: Status::Paid }).await;
    is_lossy(Holder { held: Status::Sent }, Some("Holder.held")).await;
}

/// A string that is read in upper case.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct Currency(String);

impl<'de> Deserialize<'de> for Currency {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|code| Self(code.to_uppercase()))
    }
}

#[tokio::test]
async fn a_string_that_changes_but_keeps_its_length_is_lossy() {
    is_exact(Holder { held: Currency("EUR".into()) }).await;
    is_lossy(Holder { held: Currency("eur".into()) }, Some("Holder.held")).await;
}

#[tokio::test]
async fn a_map_whose_key_changes_is_lossy() {
    let totals = |code: &str| Holder { held: BTreeMap::from([(Currency(code.into()), 5)]) };
    is_exact(totals("EUR")).await;
    is_lossy(totals("eur"), Some("Holder.held")).await;
}

#[tokio::test]
async fn a_string_that_changes_only_in_length_is_lossy() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Limit {
        #[serde(skip_deserializing, default = "thousand")]
        cents: String,
    }
    fn thousand() -> String {
        "1000".to_owned()
    }
    is_exact(Limit { cents: thousand() }).await;
    is_lossy(Limit { cents: "10000".to_owned() }, Some("Limit.cents")).await;
}

#[tokio::test]
async fn lost_elements_are_reported_in_their_own_type_if_another_has_a_field_of_that_name() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Upload {
        #[serde(skip_deserializing)]
        held: Vec<u8>,
    }
    is_lossy((Holder { held: 1 }, Upload { held: vec![1] }, Holder { held: 2 }), Some("Upload.held")).await;
}

#[tokio::test]
async fn a_lost_field_is_reported_in_its_own_type_if_another_has_a_field_of_that_name() {
    #[derive(Clone, Serialize, Deserialize)]
    struct User {
        #[serde(skip_deserializing)]
        held: u64,
    }
    is_lossy((User { held: 7 }, Holder { held: 1 }), Some("User.held")).await;
    is_lossy((Holder { held: 1 }, User { held: 7 }), Some("User.held")).await;
    is_lossy((Holder { held: Encrypted(1) }, User { held: 7 }), Some("User.held")).await;
}

#[tokio::test]
async fn a_number_in_a_string_that_becomes_empty_is_lossy() {
    for number in ["100234", "19.99", "-5", "02134", "0"] {
        is_lossy(Beside { held: (), lost: number.to_owned() }, Some("Beside.lost")).await;
    }
    is_exact(Beside { held: vec![String::new(), "19.99".to_owned()], lost: String::new() }).await;
}

#[tokio::test]
async fn every_default_is_told_apart_from_the_other_values_of_its_type() {
    async fn all_are_lost<U: Clone + Default + Serialize>(values: impl IntoIterator<Item = U>) {
        is_exact(Beside { held: (), lost: U::default() }).await;
        for lost in values {
            is_lossy(Beside { held: (), lost }, Some("Beside.lost")).await;
        }
    }
    all_are_lost([true]).await;
    all_are_lost([1, -1, i64::MIN, i64::MAX]).await;
    all_are_lost([1.0, -0.5, 1e-9, f64::MIN_POSITIVE]).await;
    all_are_lost([" ", "\0", ".", "-", "0.0", "-0", "null"].map(String::from)).await;
    all_are_lost([Some(String::new())]).await;
    all_are_lost([vec![String::new()], vec!["0".to_owned()]]).await;
    all_are_lost([BTreeMap::from([(String::new(), 0)])]).await;
    all_are_lost([json!(0), json!(0.0), json!(""), json!("0"), json!(false), json!([]), json!({})]).await;
}

#[tokio::test]
async fn a_struct_that_is_read_as_a_smaller_one_is_reported_at_the_field_that_it_loses() {
    #[derive(Clone, Serialize, Deserialize)]
    struct Paid {
        held: u64,
        receipt: String,
    }
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Payment {
        Pending(Holder<u64>),
        Paid(Paid),
    }
    let pending = Payment::Pending(Holder { held: 1 });
    let paid = Payment::Paid(Paid { held: 2, receipt: "r".to_owned() });
    is_exact(vec![pending.clone()]).await;
    is_lossy(vec![paid.clone()], Some("Paid.receipt")).await;
    is_lossy(vec![pending, paid], Some("Paid.receipt")).await;
}
