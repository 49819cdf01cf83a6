//! An `f32` is written in its short form, which serde may read as an `f64` and then narrow.

use std::thread;

use idem_core::Codec;

use crate::NO_LIMIT;

/// Returns those of `floats` that change in that way.
#[expect(clippy::cast_possible_truncation, reason = "serde narrows it in the same way")]
fn changed(floats: &[f32]) -> Vec<f32> {
    let payload = Codec::Json.encode(floats, NO_LIMIT).expect("finite floats");
    let widened: Vec<f64> = Codec::Json.decode(&payload).expect("a list of numbers");
    assert_eq!(widened.len(), floats.len());
    floats
        .iter()
        .zip(widened)
        .filter(|(float, wide)| float.to_bits() != (*wide as f32).to_bits())
        .map(|(float, _)| *float)
        .collect()
}

#[test]
fn an_f32_is_written_in_its_short_form_unless_that_would_change_it() {
    assert_eq!(Codec::Json.encode(&[0.1_f32, 19.99], NO_LIMIT).unwrap(), b"[0.1,19.99]");
    assert_eq!(changed(&[7.038_531e-26, -7.038_531e-26]), [0.0_f32; 0]);
}

/// With `arbitrary_precision`, a tagged enum cannot decode any other text.
#[test]
fn an_f32_has_the_text_of_an_f64_at_every_magnitude() {
    for exponent in -44..=38 {
        let power: f32 = format!("1e{exponent}").parse().unwrap();
        for float in [power.next_down(), power, power.next_up(), power * -3.0] {
            let text = String::from_utf8(Codec::Json.encode(&float, NO_LIMIT).unwrap()).unwrap();
            assert_eq!(text, serde_json::to_string(&text.parse::<f64>().unwrap()).unwrap());
        }
    }
}

/// The short form comes from a dependency of `serde_json`, so an update could change which numbers need their exact form.
/// The sign does not affect the digits.
#[test]
#[ignore = "slow"]
fn no_f32_changes_when_it_is_read_as_an_f64() {
    const CHUNK: u32 = 1 << 16;
    let threads = thread::available_parallelism().unwrap().get();
    thread::scope(|scope| {
        for first in 0..threads {
            scope.spawn(move || {
                for chunk in (0..f32::INFINITY.to_bits() / CHUNK).skip(first).step_by(threads) {
                    let floats: Vec<_> = (chunk * CHUNK..(chunk + 1) * CHUNK).map(f32::from_bits).collect();
                    assert_eq!(changed(&floats), [0.0_f32; 0]);
                }
            });
        }
    });
}
