//! Arguments and results in which a client has used the key that `serde_json` reserves for `RawValue`.

use std::cell::Cell;
use std::collections::BTreeMap;

use idem_core::{Codec, DecodeReason, EncodeError, Engine, Error, ErrorKind, Errors, Fingerprint, MemoryStore};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use test_support::nested_json::{KEY, text};

use crate::{NO_LIMIT, codecs, fails_to_encode, round_trips};

fn raw(text: impl Into<String>) -> Box<RawValue> {
    RawValue::from_string(text.into()).expect("valid JSON")
}

/// Serializes like a `RawValue`, whose constructors reject an object that starts with the key.
#[derive(Serialize)]
#[serde(rename = "$serde_json::private::RawValue")]
struct Unchecked<'a> {
    #[serde(rename = "$serde_json::private::RawValue")]
    text: &'a str,
}

/// A client's map of strings, as a service would echo it.
fn echoed() -> Value {
    json!({ KEY: text(100) })
}

#[test]
fn a_nested_argument_is_compared_as_bytes() {
    let spellings = [
        text(100),
        text(101),
        text(100).replacen('$', r"\u0024", 1),
        text(100).replacen('V', r"\u0056", 1),
        text(100).replacen('{', "{ \n\t\r", 1),
        format!(r#"["{{", {{"$a": {}}}]"#, text(100)),
    ];
    let fingerprints = || spellings.each_ref().map(|text| Fingerprint::of(&Unchecked { text }).unwrap());
    let first = fingerprints();
    assert_eq!(fingerprints(), first);
    assert!(!first[1..].contains(&first[0]));
}

#[test]
fn an_argument_with_the_name_elsewhere_is_still_compared_as_a_value() {
    let longer = format!("{KEY}s");
    for value in [
        json!(KEY),
        json!([KEY]),
        json!(text(3)),
        json!({ "$a": KEY }),
        json!({ longer: "1" }),
        json!({ "!": 1, KEY: "1" }),
    ] {
        assert_eq!(Fingerprint::of(&raw(format!("{value:#}"))), Fingerprint::of(&value), "{value}");
    }
}

#[test]
fn a_map_with_the_key_fails_to_encode() {
    // With `flatten`, a later key can be the first that a `Value` sees.
    #[derive(Serialize)]
    struct Flat {
        id: u8,
        #[serde(flatten)]
        rest: Value,
    }
    fails_to_encode(&[echoed()], &EncodeError::ReservedKey);
    fails_to_encode(&Flat { id: 1, rest: echoed() }, &EncodeError::ReservedKey);
}

#[test]
fn a_result_with_the_name_inside_a_string_is_replayed() {
    round_trips(json!([KEY, text(100), { "a": KEY }]));
    for prefix in ["\"", ",\"", "¾"] {
        round_trips(json!({ format!("{prefix}{KEY}"): text(100) }));
    }
}

#[test]
fn a_raw_result_is_replayed() {
    // `serde_json` rejects the key only as the first one.
    let text = text(100).replacen('{', r#"{"a":1,"#, 1);
    assert_eq!(Codec::Json.replayed(&raw(&text)).unwrap().get(), text);
}

#[test]
fn a_stored_map_with_the_key_is_still_read() {
    #[derive(Serialize)]
    struct Stored {
        #[serde(rename = "$serde_json::private::RawValue")]
        text: String,
    }
    for codec in codecs() {
        let payload = codec.encode(&Stored { text: text(100) }, NO_LIMIT).unwrap();
        let expected = BTreeMap::from([(KEY.to_owned(), text(100))]);
        assert_eq!(codec.decode(&payload).as_ref(), Ok(&expected));
        assert_eq!(idem_core::Keepable::decode(codec, &payload), Ok(expected));
    }
}

#[test]
fn a_corrupt_payload_with_the_key_is_reported() {
    let payload = text(100) + "]";
    let error = Codec::Json.decode::<BTreeMap<String, String>>(payload.as_bytes()).unwrap_err();
    assert_eq!(error.reason(), DecodeReason::Malformed);
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, thiserror::Error)]
enum Failure {
    #[error("declined")]
    Declined(Value),
    #[error(transparent)]
    #[serde(skip)]
    Idem(#[from] Error),
}

#[tokio::test]
async fn a_result_or_a_final_error_with_the_key_reaches_its_caller_and_does_not_run_again() {
    for codec in codecs() {
        for result in [Ok(echoed()), Err(Failure::Declined(echoed()))] {
            let engine = Engine::builder(MemoryStore::new()).codec(codec).build().unwrap();
            let runs = Cell::new(0);
            let call = || {
                engine.operation("echo").key("k").errors(Errors::new().keep(|_| true)).run(async |_| {
                    runs.set(runs.get() + 1);
                    result.clone()
                })
            };
            assert_eq!(call().await, result);
            assert!(matches!(call().await, Err(Failure::Idem(error)) if error.kind() == ErrorKind::ResultNotKept));
            assert_eq!(runs.get(), 1);
        }
    }
}
