//! With every built-in codec, a duplicate either receives exactly the original result or fails with `ResultNotKept`.

use std::collections::BTreeMap;
use std::fmt::Debug;

use idem::{Codec, Engine, Error, ErrorKind, Policy, RedisStore};
use serde::de::{DeserializeOwned, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use test_support::RedisServer;

use crate::support::{Runs, kind, patient, pool, server, value};

/// `Codec::MessagePack`, if the build enables it. `cfg` cannot see the features of another crate.
pub(crate) const MESSAGEPACK: Option<Codec> = Codec::from_letter(b'm');

/// Returns the codecs that are enabled in this build.
pub(crate) fn codecs() -> impl Iterator<Item = Codec> {
    std::iter::once(Codec::Json).chain(MESSAGEPACK)
}

pub(crate) fn engine_in(codec: Codec, server: &RedisServer) -> Engine {
    patient(RedisStore::new(pool(server, 1))).codec(codec).build().expect("the default policy")
}

/// Asserts that a second engine replays the `result` that the first one stored, and returns the record.
async fn round_trip<T>(server: &RedisServer, codec: Codec, key: &str, result: T) -> Vec<u8>
where
    T: Debug + Clone + PartialEq + Serialize + DeserializeOwned,
{
    let runs = Runs::default();
    for _ in 0..2 {
        let engine = engine_in(codec, server);
        let call = engine.operation(format!("{codec:?}")).key(key).fingerprint(&());
        let returned = call.run(async |_| {
            runs.add();
            Ok::<_, Error>(result.clone())
        });
        assert_eq!(returned.await.expect("a result"), result, "{codec:?}: {key}");
    }
    assert_eq!(runs.count(), 1, "{codec:?}: {key}");
    value(server, &format!("idem:{{{codec:?}::{key}}}")).expect("a record")
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Unit;

#[tokio::test]
async fn empty_results_are_replayed() {
    let server = server();
    for codec in codecs() {
        round_trip(&server, codec, "unit", ()).await;
        round_trip(&server, codec, "none", None::<u8>).await;
        round_trip(&server, codec, "false", false).await;
        round_trip(&server, codec, "zero", 0_u64).await;
        round_trip(&server, codec, "no-text", String::new()).await;
        round_trip(&server, codec, "no-elements", Vec::<u8>::new()).await;
        round_trip(&server, codec, "no-entries", BTreeMap::<String, u8>::new()).await;
        round_trip(&server, codec, "no-bytes", Blob(vec![])).await;
        round_trip(&server, codec, "unit-struct", Unit).await;
        round_trip(&server, codec, "null", Value::Null).await;
    }
}

/// Bytes that serialize as a byte string if the codec supports one.
#[derive(Clone, PartialEq)]
struct Blob(Vec<u8>);

/// Also checks the stored JSON where its exact text matters.
#[tokio::test]
async fn results_are_replayed_exactly() {
    const ID: u64 = 130_775_545_883_395_173;
    let server = server();
    let texts = ["\0 \u{1f} \u{7f} \" \\ / \\u0000 \\ud800", "\u{2028} ß 🦀 \u{10ffff}"].map(str::to_owned);
    for codec in codecs() {
        let readable = |record: Vec<u8>, json: &str| {
            if codec == Codec::Json {
                assert_eq!(String::from_utf8_lossy(&record[40..]), json);
            }
        };
        readable(round_trip(&server, codec, "u64", u64::MAX).await, "18446744073709551615");
        readable(round_trip(&server, codec, "i64", i64::MIN).await, "-9223372036854775808");
        readable(round_trip(&server, codec, "id", ID).await, "130775545883395173");
        readable(round_trip(&server, codec, "value", json!({ "id": ID })).await, r#"{"id":130775545883395173}"#);
        round_trip(&server, codec, "128", (u128::MAX, i128::MIN)).await;
        readable(round_trip(&server, codec, "list", json!([])).await, "[]");
        readable(round_trip(&server, codec, "map", json!({})).await, "{}");
        round_trip(&server, codec, "lists", (Vec::<u8>::new(), json!([[], {}, [{}]]))).await;
        readable(round_trip(&server, codec, "small", 1e-7).await, "1e-7");
        round_trip(&server, codec, "floats", (f64::MAX, f64::MIN_POSITIVE, 5e-324, 0.1 + 0.2, 0.1_f32)).await;
        round_trip(&server, codec, "bytes", Blob((0..=255).collect())).await;
        round_trip(&server, codec, "numbers", (0..=255).collect::<Vec<u8>>()).await;
        round_trip(&server, codec, "texts", texts.clone()).await;
    }
}

#[tokio::test]
async fn a_result_of_megabytes_is_replayed_if_the_limit_is_raised() {
    let server = server();
    let patterned = |len: usize| (0..=255).cycle().take(len).collect::<Vec<u8>>();
    let large = (patterned(1 << 20), "five megabytes of text\n".repeat(5 * 1024 * 1024 / 23));
    for codec in codecs() {
        let engine = patient(RedisStore::new(pool(&server, 1)))
            .codec(codec)
            .policy(Policy::new().max_result(16 << 20))
            .build()
            .unwrap();
        let runs = Runs::default();
        for _ in 0..2 {
            let call = engine.operation("large").key(codec_name(codec)).fingerprint(&());
            let returned = call.run(async |_| {
                runs.add();
                Ok::<_, Error>((Blob(large.0.clone()), large.1.clone()))
            });
            let (blob, text) = returned.await.expect("a result");
            assert!(blob.0 == large.0 && text == large.1, "{codec:?}");
        }
        assert_eq!(runs.count(), 1);
    }
}

fn codec_name(codec: Codec) -> &'static str {
    match codec {
        Codec::Json => "json",
        _ => "messagepack",
    }
}

/// Asserts that the body runs once, its caller gets the value, and every duplicate fails with `ResultNotKept`.
async fn assert_not_stored<T>(codec: Codec, server: &RedisServer, key: &str, policy: Policy, result: T)
where
    T: Debug + Clone + PartialEq + Serialize + DeserializeOwned,
{
    let engine = engine_in(codec, server);
    let runs = Runs::default();
    let call = async || {
        let call = engine.operation(format!("{codec:?}")).policy(policy).key(key).fingerprint(&());
        call.run(async |_| {
            runs.add();
            Ok::<_, Error>(result.clone())
        })
        .await
    };
    assert_eq!(call().await.expect("executed"), result, "{codec:?}: {key}");
    for _ in 0..2 {
        let error = call().await.expect_err("not stored");
        assert_eq!(error.kind(), ErrorKind::ResultNotKept, "{codec:?}: {key}");
        assert!(error.may_have_run() && !error.is_retryable());
    }
    assert_eq!(runs.count(), 1, "{codec:?}: {key}");
    let record = value(server, &format!("idem:{{{codec:?}::{key}}}")).expect("a record");
    assert!(record.starts_with(b"1C-1") && record.len() == 40, "without a payload");
}

/// No built-in codec distinguishes `Some(None)` from `None`.
#[tokio::test]
async fn a_result_that_does_not_round_trip_is_not_stored_and_not_run_again() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Skipping {
        #[serde(rename(serialize = "written", deserialize = "read"))]
        field: u8,
    }
    let server = server();
    for codec in codecs() {
        assert_not_stored(codec, &server, "some-none", Policy::new(), Some(None::<u8>)).await;
        assert_not_stored(codec, &server, "some-unit", Policy::new(), vec![Some(())]).await;
        assert_not_stored(codec, &server, "unreadable", Policy::new(), Skipping { field: 1 }).await;
    }
}

#[tokio::test]
async fn an_untagged_enum_is_not_replayed_as_another_variant() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Payment {
        Paid { id: u64 },
        Challenged { id: u64, url: String },
    }
    let challenged = Payment::Challenged { id: 7, url: "https://bank.example".to_owned() };
    let server = server();
    assert_not_stored(Codec::Json, &server, "challenged", Policy::new(), challenged).await;
}

#[tokio::test]
async fn values_that_json_cannot_represent_are_not_stored() {
    let server = server();
    assert_not_stored(Codec::Json, &server, "infinite", Policy::new(), f64::INFINITY).await;
    assert_not_stored(Codec::Json, &server, "pairs", Policy::new(), BTreeMap::from([((1, 2), 3)])).await;
    assert_not_stored(Codec::Json, &server, "some-unit-struct", Policy::new(), Some(Unit)).await;
}

#[tokio::test]
async fn a_result_over_the_limit_reaches_its_caller_and_is_not_stored() {
    let server = server();
    for codec in codecs() {
        assert_not_stored(codec, &server, "big", Policy::new().max_result(100), "x".repeat(801)).await;
        assert_not_stored(codec, &server, "big-list", Policy::new().max_result(100), vec![(); 801]).await;
    }
}

#[tokio::test]
async fn a_mismatch_takes_precedence_over_result_not_kept() {
    let server = server();
    let engine = engine_in(Codec::Json, &server);
    let call = async |arguments: u8| {
        let call = engine.operation("nested").key("k").fingerprint(&arguments);
        call.run(async |_| Ok::<_, Error>(Some(None::<u8>))).await
    };
    assert_eq!(call(1).await.unwrap(), Some(None));
    assert_eq!(kind(call(2).await), ErrorKind::Mismatch);
    assert_eq!(kind(call(1).await), ErrorKind::ResultNotKept);
}

impl Debug for Blob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for Blob {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Blob {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Bytes;
        impl<'de> Visitor<'de> for Bytes {
            type Value = Blob;
            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<Blob, E> {
                Ok(Blob(bytes.to_vec()))
            }
            fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Blob, A::Error> {
                let mut bytes = Vec::new();
                while let Some(byte) = items.next_element()? {
                    bytes.push(byte);
                }
                Ok(Blob(bytes))
            }
        }
        deserializer.deserialize_byte_buf(Bytes)
    }
}
