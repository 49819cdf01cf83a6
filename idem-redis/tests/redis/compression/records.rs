//! Helpers that store a result and replace its payload.

use idem::Error;

use crate::support::{engine, server, value};

pub(super) const KEY: &str = "idem:{export::k}";
/// The JSON string of 600 `a`s, as the `zstd` command compresses it.
pub(super) const FRAME: &[u8] =
    b"\x28\xb5\x2f\xfd\x64\x5a\x01\x55\x00\x00\x18\x22\x61\x22\x01\x00\x54\x2a\x80\x05\xf2\xa9\x76\x68";

pub(super) async fn export(engine: &idem::Engine, result: &str) -> Result<String, Error> {
    engine.operation("export").key("k").run(async |_| Ok(result.to_owned())).await
}

/// Sends a duplicate after replacing the codec letter and payload of its stored result.
pub(super) async fn replay_of(letter: u8, payload: &[&[u8]]) -> Result<String, Error> {
    let server = server();
    let engine = engine(&server);
    export(&engine, "first").await.expect("a first call");
    let mut record = [&value(&server, KEY).expect("a record")[..40], &payload.concat()].concat();
    record[2] = letter;
    server.accepts(&[b"SET".as_slice(), KEY.as_bytes(), &record, b"KEEPTTL"]).expect("SET");
    let replay = export(&engine, "ran again").await;
    assert_eq!(value(&server, KEY), Some(record));
    replay
}
