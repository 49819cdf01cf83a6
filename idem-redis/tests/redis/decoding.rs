//! A stored result that can no longer be decoded is reported. It is never deleted, and the body does not run again.

use std::fmt::Debug;
use std::sync::Arc;

use idem::{Codec, Engine, Error, ErrorKind, RedisStore};
use metrics_util::debugging::{DebugValue, DebuggingRecorder};
use rand::{RngExt, SeedableRng};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use test_support::RedisServer;

use crate::results::{MESSAGEPACK, codecs, engine_in};
use crate::support::{Runs, kind, patient, pool, pttl, server, value};

/// The result type of the previous release.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Receipt {
    card: String,
}

/// The result type of the current release.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct DetailedReceipt {
    card: String,
    fee: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct LenientReceipt {
    card: String,
    #[serde(default)]
    fee: u32,
}

const CARD: &str = "4111111111111111";
const RECORD: &str = "idem:{payments.charge::order-1}";

/// Calls the same operation with any release's result type.
async fn charge<T: Serialize + DeserializeOwned>(engine: &Engine, runs: &Runs, result: T) -> Result<T, Error> {
    let call = engine.operation("payments.charge").key("order-1").fingerprint(&4200);
    call.run(async |_| {
        runs.add();
        Ok(result)
    })
    .await
}

fn receipt() -> Receipt {
    Receipt { card: CARD.to_owned() }
}

fn detailed() -> DetailedReceipt {
    DetailedReceipt { card: "never".to_owned(), fee: 1 }
}

/// Stores a result as the previous release would, and returns the run counter and the record.
async fn store_old_result(codec: Codec, server: &RedisServer) -> (Runs, Vec<u8>) {
    let runs = Runs::default();
    server.command(&["DEL", RECORD]).expect("DEL");
    assert_eq!(charge(&engine_in(codec, server), &runs, receipt()).await.expect("executed"), receipt());
    (runs, value(server, RECORD).expect("a record"))
}

#[tokio::test]
async fn a_result_whose_type_was_changed_is_undecodable_and_stays() {
    let server = server();
    for codec in codecs() {
        let (runs, record) = store_old_result(codec, &server).await;
        let recorder = DebuggingRecorder::new();
        let snapshots = recorder.snapshotter();
        let guard = metrics::set_default_local_recorder(&recorder);
        let engine = engine_in(codec, &server);
        for duplicate in 1..3 {
            let left = pttl(&server, RECORD);
            let error = charge(&engine, &runs, detailed()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Undecodable);
            assert!(error.may_have_run() && !error.is_retryable() && error.retry_after().is_none());
            assert_names_type_without_data(&error);
            assert_eq!(value(&server, RECORD).as_ref(), Some(&record));
            assert!(pttl(&server, RECORD) <= left, "a duplicate does not extend the TTL");
            assert_eq!(count_calls(&snapshots.snapshot().into_vec(), "undecodable"), 1, "duplicate {duplicate}");
        }
        drop(guard);
        assert_eq!(runs.count(), 1);
        // The previous release can still decode it.
        assert_eq!(charge(&engine, &runs, receipt()).await.unwrap(), receipt());
    }
}

fn assert_names_type_without_data(error: &Error) {
    let mut message = format!("{error} {error:?}");
    let mut next = std::error::Error::source(error);
    while let Some(source) = next {
        message = format!("{message} {source} {source:?}");
        next = source.source();
    }
    assert!(message.contains("payments.charge") && message.contains("DetailedReceipt"), "{message}");
    for hidden in [CARD, "4200", "order-1"] {
        assert!(!message.contains(hidden), "{message}");
    }
}

type Metric = (metrics_util::CompositeKey, Option<metrics::Unit>, Option<metrics::SharedString>, DebugValue);

/// Counts the calls with `outcome` in a snapshot of the metrics.
fn count_calls(metrics: &[Metric], outcome: &str) -> u64 {
    let counted = metrics.iter().filter(|(key, ..)| {
        let key = key.key();
        key.name() == idem::metrics::CALLS && key.labels().any(|label| label.value() == outcome)
    });
    counted.map(|(.., value)| if let DebugValue::Counter(count) = value { *count } else { 0 }).sum()
}

#[tokio::test]
async fn a_field_with_a_default_is_replayed() {
    let server = server();
    for codec in codecs() {
        let (runs, _) = store_old_result(codec, &server).await;
        let lenient = LenientReceipt { card: CARD.to_owned(), fee: 0 };
        let never = LenientReceipt { card: "never".to_owned(), fee: 1 };
        assert_eq!(charge(&engine_in(codec, &server), &runs, never).await.unwrap(), lenient);
        assert_eq!(runs.count(), 1);
    }
}

fn migrating(
    server: &RedisServer,
    codec: Codec,
    migrate: impl Fn(&str, Codec, &[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> Engine {
    let store = RedisStore::new(pool(server, 1));
    patient(store).codec(codec).migrate(migrate).build().expect("the default policy")
}

/// Adds the field that the previous release lacked.
fn add_fee(codec: Codec, payload: &[u8]) -> Option<Vec<u8>> {
    match codec {
        Codec::Json => Some([payload.strip_suffix(b"}")?, br#","fee":0}"#].concat()),
        // A map of one entry becomes one of two.
        _ => Some([b"\x82", payload.strip_prefix(b"\x81")?, b"\xa3fee\x00"].concat()),
    }
}

#[tokio::test]
async fn a_migrated_result_is_replayed_and_never_run_again() {
    let server = server();
    for codec in codecs() {
        let (runs, record) = store_old_result(codec, &server).await;
        let migrations = Arc::new(Runs::default());
        let engine = migrating(&server, codec, {
            let migrations = Arc::clone(&migrations);
            move |operation, codec, payload| {
                migrations.add();
                assert_eq!(operation, "payments.charge");
                add_fee(codec, payload)
            }
        });
        for _ in 0..2 {
            let migrated = charge(&engine, &runs, detailed()).await.unwrap();
            assert_eq!(migrated, DetailedReceipt { card: CARD.to_owned(), fee: 0 });
        }
        // A result that decodes is not migrated.
        assert_eq!(charge(&engine, &runs, receipt()).await.unwrap(), receipt());
        assert_eq!((runs.count(), migrations.count()), (1, 2));
        assert_eq!(value(&server, RECORD), Some(record), "the record is unchanged");
    }
}

#[tokio::test]
async fn a_migration_that_declines_or_returns_invalid_bytes_changes_nothing() {
    let server = server();
    for codec in codecs() {
        let (runs, record) = store_old_result(codec, &server).await;
        for made in [None, Some(vec![]), Some(b"\xc1 not a payload".to_vec()), Some(record[40..].to_vec())] {
            let engine = migrating(&server, codec, move |_, _, _| made.clone());
            let error = charge(&engine, &runs, detailed()).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::Undecodable);
            assert_names_type_without_data(&error);
        }
        assert_eq!((runs.count(), value(&server, RECORD)), (1, Some(record)));
    }
}

fn overwrite(server: &RedisServer, record: &[u8]) {
    server.client().expect("a client").call(&[b"SET".as_slice(), RECORD.as_bytes(), record, b"KEEPTTL"]).expect("SET");
}

/// Stores `record`, and asserts that both engines fail with one of `kinds` without running the body or writing.
async fn assert_fails(server: &RedisServer, engines: &[Engine; 2], runs: &Runs, record: &[u8], kinds: &[ErrorKind]) {
    overwrite(server, record);
    for engine in engines {
        let shown = String::from_utf8_lossy(record);
        let actual = kind(charge(engine, runs, receipt()).await);
        assert!(kinds.contains(&actual), "{actual:?} for {shown:?}");
        assert_eq!(value(server, RECORD).as_deref(), Some(record), "{shown:?}");
    }
    assert_eq!(runs.count(), 1);
}

fn fast_and_scripted(codec: Codec, server: &RedisServer) -> [Engine; 2] {
    let builder = || RedisStore::builder(pool(server, 1));
    [builder(), builder().scripts_only()].map(|builder| {
        let store = builder.build().expect("the default prefix");
        patient(store).codec(codec).build().expect("the default policy")
    })
}

#[tokio::test]
async fn corrupt_records_are_reported_and_left_unchanged() {
    const CORRUPT: &[ErrorKind] = &[ErrorKind::Corrupt];
    const UNDECODABLE: &[ErrorKind] = &[ErrorKind::Undecodable];
    let server = server();
    let mut random = rand::rngs::SmallRng::seed_from_u64(32);
    for codec in codecs() {
        let (runs, record) = store_old_result(codec, &server).await;
        let engines = fast_and_scripted(codec, &server);
        for end in 0..record.len() {
            let kinds = if end < 40 { CORRUPT } else { UNDECODABLE };
            assert_fails(&server, &engines, &runs, &record[..end], kinds).await;
        }
        for (at, byte) in [(0, b'2'), (0, b'\0'), (1, b'U'), (1, b'G'), (2, b'J'), (2, b'\xff'), (3, b'2'), (4, b'!')] {
            let mut corrupted = record.clone();
            corrupted[at] = byte;
            assert_fails(&server, &engines, &runs, &corrupted, CORRUPT).await;
        }
        for len in (0..100).chain([1000]) {
            let noise: Vec<u8> = (0..len).map(|_| random.random()).collect();
            assert_fails(&server, &engines, &runs, &noise, CORRUPT).await;
            assert_fails(&server, &engines, &runs, &[&record[..40], &noise].concat(), UNDECODABLE).await;
        }
        // Short payloads that declare a length of gigabytes.
        for oversized in
            [&b"\xdd\xff\xff\xff\xff"[..], b"\xdf\xff\xff\xff\xff\xa4card", b"\x81\xa4card\xdb\xff\xff\xff\xff4111"]
        {
            assert_fails(&server, &engines, &runs, &[&record[..40], oversized].concat(), UNDECODABLE).await;
        }
        overwrite(&server, &record);
        assert_eq!(charge(&engines[0], &runs, receipt()).await.unwrap(), receipt());
        assert_eq!(runs.count(), 1);
    }
}

/// Such a record comes from a newer release, or from a build with more features. Its fingerprint is still compared.
#[tokio::test]
async fn a_codec_that_is_not_built_in_is_corrupt() {
    let server = server();
    let (runs, record) = store_old_result(Codec::Json, &server).await;
    let engines = fast_and_scripted(Codec::Json, &server);
    let foreign: &[u8] = if MESSAGEPACK.is_some() { b"az" } else { b"amz" };
    for &letter in foreign {
        let unknown = [&record[..2], &[letter], &record[3..]].concat();
        assert_fails(&server, &engines, &runs, &unknown, &[ErrorKind::Corrupt]).await;
        for engine in &engines {
            let error = charge(engine, &runs, receipt()).await.unwrap_err();
            let why = std::error::Error::source(&error).expect("a source");
            assert_eq!(why.to_string(), "the record's codec is unknown to this build");
            let other = engine.operation("payments.charge").key("order-1").fingerprint(&9900);
            assert_eq!(kind(other.run(async |_| Ok::<_, Error>(receipt())).await), ErrorKind::Mismatch);
        }
    }
    assert_eq!(runs.count(), 1);
}
