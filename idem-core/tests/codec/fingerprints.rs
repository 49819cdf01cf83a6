//! Fingerprints of JSON, and of large maps and sets.

use std::collections::{BTreeSet, HashSet};

use idem_core::Fingerprint;
use serde::Serialize;
use serde_json::Value;

use super::Map;

/// Any crate can enable the features of `serde_json` with which a `Value` holds its numbers as text and preserves the
/// order of its fields.
#[test]
fn a_json_value_has_the_fingerprint_of_the_equivalent_struct() {
    #[derive(Serialize)]
    struct Order {
        items: (u64, i64, (), &'static str),
        total: f64,
    }
    let value: Value =
        serde_json::from_str(r#"{"total": 19.90, "items": [18446744073709551615, -1, null, "x"]}"#).unwrap();
    let order = Order { items: (u64::MAX, -1, (), "x"), total: 19.9 };
    assert_eq!(Fingerprint::of(&value), Fingerprint::of(&order));
}

/// A map whose keys arrive in order is not sorted again, so it shows the order that stored fingerprints depend on.
#[test]
fn a_large_map_is_sorted_by_the_bytes_of_its_keys_and_keeps_the_order_of_equal_ones() {
    for shared in [0, 5, 6, 40, 124, 200] {
        // Each key occurs twenty times.
        let key = |number: u32| format!("{}{}", "x".repeat(shared), number * 7919 % 300);
        let mut entries: Vec<_> = (0..6000).map(|number| (key(number), number)).collect();
        let unsorted = Fingerprint::of(&Map(entries.clone())).unwrap();
        entries.sort_by_key(|(key, _)| (key.len(), key.clone()));
        assert_eq!(Fingerprint::of(&Map(entries)).unwrap(), unsorted, "{shared} shared bytes");
    }
}

#[test]
fn a_large_set_has_the_fingerprint_of_its_elements_in_order() {
    let numbers = (0..1000).flat_map(|number| [number, number << 20, u64::MAX - number]);
    let sorted = Fingerprint::of(&numbers.clone().collect::<BTreeSet<_>>()).unwrap();
    assert_eq!(Fingerprint::of(&numbers.collect::<HashSet<_>>()).unwrap(), sorted);
}
