//! What only MessagePack can store, and changes of the engine's codec.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bytes::Bytes;
use idem::{Codec, Engine, EngineBuilder, Error, RedisStore};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use test_support::RedisServer;

use crate::support::{patient, pool, server, value};

fn builder(codec: Codec, server: &RedisServer) -> EngineBuilder {
    patient(RedisStore::new(pool(server, 1))).codec(codec)
}

/// Returns `result` if the body runs, and otherwise the stored one.
async fn call<T: Serialize + DeserializeOwned>(engine: &Engine, key: &str, result: T) -> T {
    engine.operation("deploy").key(key).run(async |_| Ok::<_, Error>(result)).await.unwrap()
}

fn record(server: &RedisServer, key: &str) -> Vec<u8> {
    value(server, &format!("idem:{{deploy::{key}}}")).unwrap()
}

#[tokio::test]
async fn messagepack_stores_values_that_json_cannot_represent() {
    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct Unit;

    async fn round_trip<T>(server: &RedisServer, key: &str, result: T)
    where
        T: Debug + Clone + Default + PartialEq + Serialize + DeserializeOwned,
    {
        for own in [result.clone(), T::default()] {
            assert_eq!(call(&builder(Codec::MessagePack, server).build().unwrap(), key, own).await, result);
        }
    }

    let server = server();
    round_trip(&server, "infinite", f64::INFINITY).await;
    round_trip(&server, "pairs", BTreeMap::from([((1, 2), 3)])).await;
    round_trip(&server, "some-unit-struct", Some(Unit)).await;
    round_trip(&server, "bytes", Bytes::from(vec![0xff; 200])).await;
    assert_eq!(record(&server, "bytes").len(), 40 + 2 + 200);
}

/// The record names its codec, so an engine reads what another one wrote.
#[tokio::test]
async fn an_engine_that_changes_its_codec_still_replays_earlier_results() {
    let server = server();
    let [before, after] = [Codec::Json, Codec::MessagePack].map(|codec| builder(codec, &server).build().unwrap());
    assert_eq!(call(&before, "old", 7).await, 7);
    assert_eq!(call(&after, "old", 8).await, 7);
    assert!(record(&server, "old").starts_with(b"1Cj1") && record(&server, "old").ends_with(b"7"));
    assert_eq!(call(&after, "new", 300).await, 300);
    assert!(record(&server, "new").starts_with(b"1Cm1") && record(&server, "new").ends_with(b"\xcd\x01\x2c"));
    // This happens during a rolling deploy or after a rollback.
    assert_eq!(call(&before, "new", 9).await, 300);
}

/// A migration receives the record's codec, not the engine's.
#[tokio::test]
async fn a_migration_works_across_a_change_of_codec() {
    let server = server();
    call(&builder(Codec::Json, &server).build().unwrap(), "old", 7).await;
    let add_fee = |_: &str, codec, payload: &[u8]| (codec == Codec::Json).then(|| [b"[", payload, b",0]"].concat());
    let engine = builder(Codec::MessagePack, &server).migrate(add_fee).build().unwrap();
    assert_eq!(call(&engine, "old", (8, 1)).await, (7, 0));
}
