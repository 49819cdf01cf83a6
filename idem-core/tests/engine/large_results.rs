//! Results that fit in `max_result` only once they are compressed.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use idem_core::{Codec, Engine, Error, ErrorKind, Errors, MemoryStore, Outcome, Policy};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use test_support::noise;

const SMALL: Policy = Policy::new().max_result(1000);

fn random<T>(count: usize, draw: impl Fn(&mut Xoshiro256PlusPlus) -> T) -> Vec<T> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    (0..count).map(|_| draw(&mut random)).collect()
}

/// Returns whether a duplicate receives `result`. Otherwise it fails with `ResultNotKept`.
async fn is_replayed<T: Serialize + DeserializeOwned + Clone + PartialEq>(engine: &Engine, result: T) -> bool {
    let call = || engine.operation("export").key(&std::any::type_name::<T>());
    let first = call().run(async |_| Ok::<Outcome<T>, Error>(result.clone().into())).await.expect("it runs");
    match call().run(async |_| -> Result<T, Error> { panic!("it ran again") }).await {
        Ok(replayed) => assert!(first.is_recorded() && replayed == result),
        Err(error) => assert_eq!((first.is_recorded(), error.kind()), (false, ErrorKind::ResultNotKept)),
    }
    first.is_recorded()
}

fn engine(policy: Policy, codec: Codec) -> Engine {
    Engine::builder(MemoryStore::new()).policy(policy).codec(codec).build().expect("valid settings")
}

#[tokio::test]
async fn a_file_embeddings_and_rows_are_replayed_with_default_settings() {
    let engine = Engine::in_memory();
    assert!(is_replayed(&engine, noise(500_000)).await);
    assert!(is_replayed(&engine, random(64 * 1536, |random| random.random_range(-0.1..0.1_f32))).await);
    let row = |random: &mut Xoshiro256PlusPlus| (random.random::<u32>(), "shipped from the main warehouse".to_owned());
    assert!(is_replayed(&engine, random(45_000, row)).await);
}

#[tokio::test]
async fn a_result_that_does_not_shrink_enough_is_neither_stored_nor_decoded() {
    static DECODED: AtomicU32 = AtomicU32::new(0);

    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    #[serde(from = "Vec<u8>")]
    struct File(Vec<u8>);

    impl From<Vec<u8>> for File {
        fn from(bytes: Vec<u8>) -> Self {
            DECODED.fetch_add(1, Relaxed);
            Self(bytes)
        }
    }

    assert!(!is_replayed(&engine(SMALL, Codec::Json), File(noise(1000))).await);
    assert_eq!(DECODED.load(Relaxed), 0);
}

#[tokio::test]
async fn a_compressed_result_is_checked_like_any_other() {
    #[derive(Clone, PartialEq, Serialize, Deserialize)]
    struct Lossy(String, #[serde(skip_deserializing)] u8);

    let engine = engine(SMALL, Codec::Json);
    assert!(!is_replayed(&engine, Lossy("x".repeat(2000), 7)).await);
}

#[tokio::test]
async fn the_rule_applies_to_every_codec_and_threshold_but_not_to_discarded_results() {
    for codec in (*b"jmx").into_iter().filter_map(Codec::from_letter) {
        for (policy, bytes, expected) in [
            (SMALL, 7000, true),
            (SMALL, 8001, false),
            (SMALL.compress_above(5000), 2000, true),
            (SMALL.compress_above(0), 8001, false),
            (SMALL.discard_result(), 2000, false),
        ] {
            assert_eq!(is_replayed(&engine(policy, codec), "x".repeat(bytes)).await, expected, "{codec:?} {policy:?}");
        }
    }
}

#[tokio::test]
async fn a_stored_error_and_a_recovered_result_are_compressed_too() {
    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Failure {
        Invalid(String),
        Timeout,
        #[serde(skip)]
        Idem(Error),
    }

    impl From<Error> for Failure {
        fn from(error: Error) -> Self {
            Self::Idem(error)
        }
    }

    let (engine, report) = (engine(SMALL, Codec::Json), "x".repeat(2000));
    let validate = || engine.operation("validate").key("k").errors(Errors::new().keep(|_| true));
    validate().run(async |_| Err::<(), _>(Failure::Invalid(report.clone()))).await.unwrap_err();
    assert_eq!(validate().run(async |_| Ok(())).await, Err(Failure::Invalid(report.clone())));

    let export = || engine.operation("export").key("k");
    for _ in 0..2 {
        let call = export().recover(async || Ok(Some(report.clone()))).at_once();
        let _ = call.run(async |_| Err::<String, _>(Failure::Timeout)).await;
    }
    assert_eq!(export().run(async |_| Err(Failure::Timeout)).await, Ok(report));
}
