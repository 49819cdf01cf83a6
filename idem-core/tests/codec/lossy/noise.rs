//! Which changes of a number are rounding noise, and which are a loss.

use std::time::Duration;

use idem_core::{Codec, EncodeError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

/// A value whose `shown` field is replayed as `becomes`.
#[derive(Serialize)]
struct Changing<T> {
    shown: T,
    becomes: T,
}

impl<'de, T: Clone + Deserialize<'de>> Deserialize<'de> for Changing<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Stored<T> {
            becomes: T,
        }
        Stored::<T>::deserialize(deserializer).map(|Stored { becomes }| Self { shown: becomes.clone(), becomes })
    }
}

fn is_stored<T: Serialize + DeserializeOwned>(value: &T) -> bool {
    match Codec::Json.replayed(value) {
        Ok(_) => true,
        Err(EncodeError::Lossy { .. }) => false,
        Err(other) => panic!("{other}"),
    }
}

#[test]
fn a_float_or_a_decimal_may_change_only_by_noise() {
    for (original, replayed, is_noise) in [
        ("0.3333333333333333", "0.33333333333333337", true),
        ("3333333333.3333335", "3333333333.333333", true),
        ("12.000000001", "12", true),
        ("12.000001", "12.0", true),
        ("12.341", "12.34", true),
        ("12.50", "12.5", true),
        ("12.34", "12", false),
        ("12.34", "12.43", false),
        ("12.34", "-12.34", false),
        ("12.000000002", "12", false),
        ("100000000000.01", "100000000000.0", false),
        ("0.000000001", "0", false),
        ("0.001", "0.0", false),
    ] {
        let text = Changing { shown: original.to_owned(), becomes: replayed.to_owned() };
        let float = Changing::<f64> { shown: original.parse().unwrap(), becomes: replayed.parse().unwrap() };
        assert_eq!([is_stored(&text), is_stored(&float)], [is_noise; 2], "{original} as {replayed}");
    }
}

#[test]
fn digits_without_a_decimal_point_must_stay_the_same() {
    for (original, replayed) in [("01234", "1234"), ("9007199254740993", "9007199254740992"), ("1e3", "1000.0")] {
        assert!(!is_stored(&Changing { shown: original.to_owned(), becomes: replayed.to_owned() }), "{original}");
    }
}

#[test]
fn noise_and_order_do_not_hide_a_loss_in_a_list() {
    let list = |becomes: [f64; 3]| Changing { shown: [0.1 + 0.2, -5.5, 7.25], becomes };
    assert!(is_stored(&list([7.25, 0.3, -5.5])));
    assert!(!is_stored(&list([7.0, 0.3, -5.5])));
}

/// A duration that is written as seconds, and truncated when it is read.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "f64", into = "f64")]
struct Seconds(Duration);

impl From<Seconds> for f64 {
    fn from(Seconds(duration): Seconds) -> Self {
        duration.as_secs_f64()
    }
}

impl From<f64> for Seconds {
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it truncates on purpose")]
    fn from(seconds: f64) -> Self {
        Self(Duration::new(seconds as u64, (seconds.fract() * 1e9) as u32))
    }
}

#[test]
fn a_duration_may_lose_a_nanosecond() {
    let durations: Vec<_> = (1..500).map(|step| Seconds(Duration::from_nanos(step * 123_456_789))).collect();
    let replayed = Codec::Json.replayed(&durations).expect("they are stored");
    assert!(durations.iter().zip(replayed).any(|(original, replayed)| original.0 != replayed.0));
}

#[test]
fn only_an_f32_has_the_noise_of_an_f32() {
    for (original, replayed, is_noise) in [(1.5, 1.500_000_6, true), (1.5, 1.500_003, false), (1e-9, 0.0, false)] {
        assert_eq!(is_stored(&Changing::<f32> { shown: original, becomes: replayed }), is_noise, "{replayed}");
        assert!(!is_stored(&Changing::<f64> { shown: original.into(), becomes: replayed.into() }), "{replayed}");
    }
}

#[test]
fn a_duration_that_is_written_as_an_f32_is_stored() {
    #[derive(Clone, Serialize, Deserialize)]
    #[serde(from = "f32", into = "f32")]
    struct Elapsed(Duration);

    impl From<Elapsed> for f32 {
        fn from(Elapsed(duration): Elapsed) -> Self {
            duration.as_secs_f32()
        }
    }

    impl From<f32> for Elapsed {
        fn from(seconds: f32) -> Self {
            Self(Duration::from_secs_f32(seconds))
        }
    }

    for step in [7, 7_919, 1_299_709, 15_485_863_013] {
        for nanos in (0..5000).map(|index| index * step) {
            assert!(is_stored(&Elapsed(Duration::from_nanos(nanos))), "{nanos} ns");
        }
    }
}
