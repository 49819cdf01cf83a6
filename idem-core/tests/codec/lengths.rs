//! Values that exceed the size limit, and sequences with a missing or wrong length hint.

use std::cell::Cell;

use idem_core::EncodeError;
use serde::ser::SerializeSeq as _;
use serde::{Deserialize, Serialize, Serializer};

use crate::{codecs, fails_to_encode, round_trips};

#[test]
fn encoding_stops_as_soon_as_a_value_exceeds_the_limit() {
    /// Serializes as an infinite sequence.
    struct Endless;
    impl Serialize for Endless {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let mut items = serializer.serialize_seq(None)?;
            loop {
                items.serialize_element("more and more")?;
            }
        }
    }

    let why = |max| EncodeError::TooLarge { max };
    for codec in codecs() {
        for text in ["x".repeat(98), "xy".repeat(49)] {
            let len = codec.encode(&text, 100).unwrap().len();
            assert_eq!(codec.encode(&text, len).unwrap().len(), len);
            assert_eq!(codec.encode(&text, len - 1), Err(why(len - 1)));
        }
        assert_eq!(codec.encode(&0, 0), Err(why(0)));
        assert_eq!(codec.encode(&Endless, 1 << 20), Err(why(1 << 20)), "{codec:?}");
    }
}

/// A list that serializes without a length hint.
#[derive(Deserialize, PartialEq, Debug)]
#[serde(transparent)]
struct Streamed<T>(Vec<T>);

impl<T: Serialize> Serialize for Streamed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut items = serializer.serialize_seq(None)?;
        for item in &self.0 {
            items.serialize_element(item)?;
        }
        items.end()
    }
}

#[test]
fn sequences_without_a_length_hint_round_trip() {
    for len in [0, 1, 15, 16, 1 << 16] {
        round_trips((Streamed(vec![7_u16; len]), 1));
    }
    round_trips(Streamed((0..20).map(|len| Streamed(vec![Some(len); len])).collect()));
    fails_to_encode(&Streamed(vec![Some(())]), &EncodeError::SomeOfNull);
}

/// A declared length is only a hint, as it is in `Iterator`.
#[test]
fn sequences_with_a_wrong_length_hint_round_trip() {
    #[derive(Deserialize, PartialEq, Debug)]
    #[serde(transparent)]
    struct Wrong(Vec<u8>);
    impl Serialize for Wrong {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            let (hint, items) = self.0.split_first().unwrap();
            let mut list = serializer.serialize_seq(Some(usize::from(*hint)))?;
            list.serialize_element(hint)?;
            for item in items {
                list.serialize_element(item)?;
            }
            list.end()
        }
    }
    for hint in [0, 1, 2, 20, 200] {
        round_trips((Wrong(vec![hint, 1]), Wrong(vec![hint; 30]), "end".to_owned()));
    }
}

/// At some widths, the buffer grows only while a header is corrected.
#[test]
fn encoding_stops_near_the_limit_although_lists_have_no_length() {
    struct Rows<'a>(u8, &'a Cell<u32>);
    struct Row(u8);

    impl Serialize for Rows<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq((0..10_000).filter(|_| true).map(|number| {
                self.1.set(number);
                Row(self.0)
            }))
        }
    }

    impl Serialize for Row {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_seq((0..self.0).map(|_| 1).filter(|_| true))
        }
    }

    for codec in codecs() {
        for width in 16..130 {
            let rows = Cell::new(0);
            assert_eq!(codec.encode(&Rows(width, &rows), 10_000), Err(EncodeError::TooLarge { max: 10_000 }));
            assert!(rows.get() < 2000, "{codec:?}: {} rows of {width}", rows.get());
        }
    }
}

#[test]
fn the_limit_is_exact_although_the_buffer_has_room() {
    let value = vec![1_u8; 300];
    for codec in codecs() {
        let max = codec.encode(&value, usize::MAX).unwrap().len();
        assert!(codec.encode(&value, max).is_ok());
        assert_eq!(codec.encode(&value, max - 1), Err(EncodeError::TooLarge { max: max - 1 }));
    }
}
