//! Reading a compressed result, in a build with or without the feature `compression`.

use idem::ErrorKind;

use super::records::{FRAME, replay_of};
use crate::support::kind;

#[tokio::test]
async fn a_compressed_record_is_replayed_with_the_feature_and_never_rerun_without_it() {
    for (letter, trace) in [(b'x', &b""[..]), (b'y', b"0AyHwpSvCCdeEDZdoD2ZRq-2kOucAeF9r-0")] {
        let replay = replay_of(letter, &[trace, b"j", FRAME]).await;
        if idem::Codec::from_letter(b'x').is_some() {
            assert_eq!(replay.unwrap(), "a".repeat(600));
        } else {
            assert_eq!(kind(replay), ErrorKind::Corrupt);
        }
    }
}
