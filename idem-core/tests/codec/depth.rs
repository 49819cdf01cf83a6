//! Arguments and results that are nested very deeply.

use std::cell::Cell;
use std::collections::BTreeMap;

use idem_core::{Codec, DecodeReason, EncodeError, Engine, Error, ErrorKind, Fingerprint, FingerprintBuilder, Outcome};
use serde::ser::{SerializeSeq as _, SerializeStruct as _};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::json;

use crate::{NO_LIMIT, codecs, fails_to_encode, unreadable};

/// A number inside `depth` levels of one kind.
#[derive(Clone, Copy)]
struct Nested {
    kind: u8,
    depth: usize,
}

impl Serialize for Nested {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Some(depth) = self.depth.checked_sub(1) else { return serializer.serialize_u8(1) };
        let inner = Self { depth, ..*self };
        match self.kind {
            0 => serializer.serialize_some(&inner),
            1 => serializer.serialize_newtype_struct("Newtype", &inner),
            2 => serializer.serialize_newtype_variant("Enum", 0, "Variant", &inner),
            3 => serializer.collect_seq([inner]),
            4 => (inner,).serialize(serializer),
            5 => BTreeMap::from([("key", inner)]).serialize(serializer),
            _ => {
                let mut fields = serializer.serialize_struct("Struct", 1)?;
                fields.serialize_field("field", &inner)?;
                fields.end()
            }
        }
    }
}

#[test]
fn every_kind_of_level_counts_toward_the_limit() {
    for kind in 0..7 {
        let deepest = Nested { kind, depth: 512 };
        assert!(Fingerprint::of(&deepest).is_ok() && FingerprintBuilder::new().arg(&deepest).finish().is_ok());
        // No codec can decode more than 128 levels of the kinds that appear in a payload.
        let depth = if kind < 2 { 512 } else { 128 };
        assert!(codecs().all(|codec| codec.encode(&Nested { kind, depth }, NO_LIMIT).is_ok()));
        fails_to_encode(&Nested { kind, depth: depth + 1 }, &EncodeError::TooDeep);

        for depth in [513, 1_000_000] {
            let value = Nested { kind, depth };
            let in_field = FingerprintBuilder::new().fields(|fields| fields.field("field", &value));
            for result in [Fingerprint::of(&value), FingerprintBuilder::new().arg(&value).finish(), in_field.finish()] {
                assert!(result.unwrap_err().to_string().contains("more than 512 levels"));
            }
            fails_to_encode(&value, &EncodeError::TooDeep);
        }
    }
}

#[test]
fn the_deepest_json_fits_even_with_wrappers_on_each_level() {
    #[derive(Serialize, Deserialize)]
    struct Node {
        next: Option<Outer>,
    }
    #[derive(Serialize, Deserialize)]
    struct Outer(Inner);
    #[derive(Serialize, Deserialize)]
    struct Inner(Box<Node>);

    let parse = |depth| serde_json::from_str::<Node>(&(r#"{"next":"#.repeat(depth) + "null" + &"}".repeat(depth)));
    assert!(parse(128).is_err());
    let node = parse(127).unwrap();
    assert!(Fingerprint::of(&(&node,)).is_ok());
    assert!(codecs().all(|codec| codec.replayed(&node).is_ok()));
}

#[test]
fn json_cannot_decode_the_last_level() {
    let nest = |depth, leaf| (0..depth).fold(leaf, |inner, _| json!([inner]));
    assert_eq!(unreadable(Codec::Json, &nest(128, json!(true))), DecodeReason::Malformed);
    // With `arbitrary_precision`, a number counts as a level, so the limit must leave room for it.
    let deepest = nest(127, json!(1));
    assert_eq!(Codec::Json.replayed(&deepest).unwrap(), deepest);
}

/// Otherwise, arguments that differ only below the limit would have one fingerprint.
#[test]
fn a_serialize_impl_cannot_ignore_the_limit() {
    struct Tolerant;
    impl Serialize for Tolerant {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut items = serializer.serialize_seq(None)?;
            assert!(items.serialize_element(&Nested { kind: 3, depth: 600 }).is_err());
            items.end()
        }
    }
    assert!(Fingerprint::of(&Tolerant).is_err());
}

#[tokio::test]
async fn a_deep_argument_is_refused_and_a_deep_result_is_returned_once() {
    #[derive(Serialize, Deserialize)]
    struct Thread {
        replies: Vec<Thread>,
    }

    let thread = || (0..3000).fold(Thread { replies: Vec::new() }, |reply, _| Thread { replies: vec![reply] });
    let (engine, runs) = (Engine::in_memory(), Cell::new(0));
    let body = async |_| {
        runs.set(runs.get() + 1);
        Ok::<_, Error>(Outcome::from(thread()))
    };
    let call = || engine.operation("threads.copy").key("1");
    let refused = call().fingerprint(&thread()).run(body).await;
    assert_eq!(refused.err().map(|error| error.kind()), Some(ErrorKind::InvalidKey));
    assert!(!call().run(body).await.unwrap().is_recorded());
    assert_eq!(call().run(body).await.err().map(|error| error.kind()), Some(ErrorKind::ResultNotKept));
    assert_eq!(runs.get(), 1);
}
