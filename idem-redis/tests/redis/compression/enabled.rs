//! Compressed results on a real server.

use idem::{Codec, ErrorKind, Policy};

use super::records::{FRAME, KEY, export, replay_of};
use crate::support::{engine_with, kind, server, value};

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
async fn max_result_limits_the_stored_size() {
    let server = server();
    let engine = engine_with(&server, Policy::new().max_result(500));
    export(&engine, &"a".repeat(600)).await.unwrap();
    assert_eq!(export(&engine, "ran again").await.unwrap(), "a".repeat(600));
    assert!(value(&server, KEY).unwrap().len() < 100);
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
