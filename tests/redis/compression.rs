//! Compressed results on a real server.

use idem::{Error, ErrorKind};

use crate::support::{engine, kind, server, value};

const KEY: &str = "idem:{export::k}";
/// The JSON string of 600 `a`s, as the `zstd` command compresses it.
const FRAME: &[u8] =
    b"\x28\xb5\x2f\xfd\x64\x5a\x01\x55\x00\x00\x18\x22\x61\x22\x01\x00\x54\x2a\x80\x05\xf2\xa9\x76\x68";

async fn export(engine: &idem::Engine, result: &str) -> Result<String, Error> {
    engine.operation("export").key("k").run(async |_| Ok(result.to_owned())).await
}

/// Sends a duplicate after replacing the codec letter and payload of its stored result.
async fn replay_of(letter: u8, payload: &[&[u8]]) -> Result<String, Error> {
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

#[tokio::test]
async fn a_compressed_record_is_replayed_with_the_feature_and_never_rerun_without_it() {
    for (letter, trace) in [(b'x', &b""[..]), (b'y', b"0AyHwpSvCCdeEDZdoD2ZRq-2kOucAeF9r-0")] {
        let replay = replay_of(letter, &[trace, b"j", FRAME]).await;
        // Another package of the build may have enabled the feature in idem-core alone.
        if idem::Codec::from_letter(b'x').is_some() || cfg!(feature = "compression") {
            assert_eq!(replay.unwrap(), "a".repeat(600));
        } else {
            assert_eq!(kind(replay), ErrorKind::Corrupt);
        }
    }
}

#[cfg(feature = "compression")]
mod enabled {
    use idem::{Codec, Policy};

    use super::*;
    use crate::support::engine_with;

    #[tokio::test]
    async fn only_results_above_the_threshold_that_shrink_are_compressed() {
        let server = server();
        let long = "a".repeat(600);
        for (threshold, result, letter) in [(601, &*long, b'x'), (602, &long, b'j'), (0, "Zq8-x1LmP0", b'j')] {
            server.accepts(&["FLUSHALL"]).unwrap();
            export(&engine_with(&server, Policy::new().compress_above(threshold)), result).await.unwrap();
            let record = value(&server, KEY).unwrap();
            assert_eq!((record[2], record.len() < 40 + result.len()), (letter, letter == b'x'));
            let reader = engine_with(&server, Policy::new().max_result(1));
            assert_eq!(export(&reader, "ran again").await.unwrap(), result);
        }
    }

    #[tokio::test]
    async fn max_result_limits_the_uncompressed_size() {
        let server = server();
        let engine = engine_with(&server, Policy::new().compress_above(0).max_result(500));
        export(&engine, &"a".repeat(600)).await.unwrap();
        assert_eq!(kind(export(&engine, "ran again").await), ErrorKind::ResultNotKept);
    }

    #[tokio::test]
    async fn an_unreadable_compressed_result_fails_without_running_the_body() {
        for payload in [[&b"j"[..], &FRAME[..12]], [b"x", FRAME], [b"z", FRAME], [b"", b""]] {
            assert_eq!(kind(replay_of(b'x', &payload).await), ErrorKind::Undecodable);
        }
    }

    #[test]
    fn the_codec_round_trips_a_value() {
        assert_eq!(Codec::Compressed.replayed(&vec![7; 100]), Ok(vec![7; 100]));
    }
}
