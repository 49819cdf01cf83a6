//! Stored responses with more header names than a `HeaderMap` can hold.

use idem::Codec;
use idem::call::{DecodeReason, Keepable};
use idem::http::KeptResponse;

fn decode(start: &str, prefix: &str, names: usize) -> Result<KeptResponse, DecodeReason> {
    let lines: Vec<_> = (0..names).map(|name| format!("{prefix}{name}: 1\n")).collect();
    let payload = format!("{start}{}\n", lines.concat());
    KeptResponse::decode(Codec::Bytes, payload.as_bytes()).map_err(|error| error.reason())
}

#[test]
fn a_response_with_too_many_header_names_is_malformed() {
    // A map holds at most 24,576 names, and a replay adds one. The names that start with `c` collide, so they fill it earlier.
    for prefix in ["a", "c"] {
        for names in [24_576, 24_577] {
            assert_eq!(decode("200 0\n", prefix, names).err(), Some(DecodeReason::Malformed));
        }
    }
    assert_eq!(decode("200 0\n\n", "trailer-", 24_577).err(), Some(DecodeReason::Malformed));
    assert!(decode("200 0\n", "x-", 10_000).is_ok());
}
