//! The counters, findings and marks of provider keys.
//!
//! The fixtures hold the results of `with_provider_key`, which changed the key after every empty lookup and every
//! `rejected`. `with_stable_provider_key` reads the same records, but keeps a key that the provider has not answered.
//! The tables in this module give its results wherever they differ.

use std::collections::BTreeSet;

use compat::fixture::{Fixture, Row, Server};
use compat::provider_keys::{self, findings, is_counter};
use idem::Engine;
use idem::store::record::{Record, State};

use super::read;

/// The first provider key of the fixtures' order, which the tables abbreviate as `K`.
const KEY: &str = "0d81a8ca0c3618f270001a4913ebd155";

/// Cases with the results of their first two probes, which replace those in the fixture.
type StableResults = &'static [(&'static str, [&'static str; 2])];

const COUNTERS: StableResults = &[
    ("timeout", ["lookup K, charge K, new, new", r#"lookup K, charge K, Declined("old"), charge K-1, new"#]),
    (
        "decline timeout",
        ["lookup K-1, charge K-1, new, new", r#"lookup K-1, charge K-1, Declined("old"), charge K-2, new"#],
    ),
    (
        "timeout timeout",
        ["lookup K-1, charge K-1, new, new", r#"lookup K-1, charge K-1, Declined("old"), charge K-2, new"#],
    ),
];

const FINDINGS: StableResults = &[
    ("timeout rejected", ["charge K, new, new", r#"charge K, Declined("old"), charge K-1, new"#]),
    ("timeout rejected expire", ["charge K, new, new", r#"charge K, Declined("old"), charge K-1, new"#]),
    (
        "timeout rejected timeout",
        ["lookup K-1, charge K-1, new, new", r#"lookup K-1, charge K-1, Declined("old"), charge K-2, new"#],
    ),
    ("timeout rejected timeout rejected", ["charge K-1, new, new", r#"charge K-1, Declined("old"), charge K-2, new"#]),
    ("timeout timeout rejected", ["charge K-1, new, new", r#"charge K-1, Declined("old"), charge K-2, new"#]),
    ("decline timeout rejected", ["charge K-1, new, new", r#"charge K-1, Declined("old"), charge K-2, new"#]),
];

pub(super) const MARKS: StableResults = &[
    (
        "fail timeout",
        ["lookup K-1, charge K-1, new, new", r#"lookup K-1, charge K-1, Declined("old"), charge K-2, new"#],
    ),
    ("timeout timeout", ["lookup K, charge K, new, new", r#"lookup K, charge K, Declined("old"), charge K-1, new"#]),
];

/// The histories of counters and findings in which `with_provider_key` changed an unanswered key, each with the number
/// that the stable method writes to the counter instead.
const STABLE_NUMBERS: [(&str, u64); 8] = [
    ("timeout timeout", 0),
    ("timeout decline", 1),
    ("timeout rejected ok", 0),
    ("timeout rejected timeout", 0),
    ("timeout rejected decline", 1),
    ("timeout rejected unreachable", 0),
    ("timeout rejected timeout rejected", 0),
    ("timeout timeout rejected", 0),
];

/// Returns the key and the number of each counter, mark and finding.
pub(super) fn numbers(rows: &[Row]) -> Vec<(&str, u64)> {
    let number = |row: &Row| {
        let record = Record::from_bytes(&row.bytes().into()).expect(&row.value);
        let State::Completed(kept) = record.state else { panic!("the record is not completed") };
        let value: serde_json::Value = serde_json::from_slice(&kept.payload).expect("JSON");
        assert!(value["fence"].is_u64(), "{value}");
        value["number"].as_u64().expect("a number")
    };
    rows.iter().filter(|row| is_counter(row)).map(|row| (row.key.as_str(), number(row))).collect()
}

/// Returns whether `key` is that of the counter, rather than a mark or a finding.
pub(super) fn holds_the_current_number(key: &str) -> bool {
    key.contains(&format!("idem.provider_key::{KEY}"))
}

/// Returns how often the order can be paid if the events of a probe follow `records`.
///
/// The provider pays at most once for each key, and never for a key that it declines. A request may be pending under
/// the latest key in `records`, so that key counts even if a lookup finds nothing.
fn possible_payments(records: &[Row], events: &str) -> usize {
    let latest = match numbers(records).into_iter().find(|(key, _)| holds_the_current_number(key)) {
        None | Some((_, 0)) => KEY.to_owned(),
        Some((_, number)) => format!("{KEY}-{number}"),
    };
    let mut keys = BTreeSet::from([latest.as_str()]);
    for charge in events.split("charge ").skip(1) {
        let (key, reply) = charge.split_once(", ").expect("a reply");
        if reply.starts_with("Declined") {
            keys.remove(key);
        } else {
            keys.insert(key);
        }
    }
    keys.len()
}

/// Checks that no probe can pay more often than it did in the release, and that each has the stated result.
pub(super) fn assert_results(file: &str, fixture: &Fixture, stable: StableResults, results: &[String]) {
    let Fixture { case, records, expected } = fixture;
    for (new, old) in results.iter().zip(expected) {
        let is_as_safe = possible_payments(records, new) <= possible_payments(records, old);
        assert!(is_as_safe, "{file}: {case}: `{new}` can pay more often than `{old}`");
    }
    let mut expected = expected.clone();
    if let Some((_, stated)) = stable.iter().find(|(name, _)| name == case) {
        expected[..2].clone_from_slice(&stated.map(|events| events.replace('K', KEY)));
    }
    assert_eq!(results, expected, "{file}: {case}");
}

/// Checks that the current code writes the records of a history as the release did, which must be able to read them.
fn assert_written(file: &str, Fixture { case, records, .. }: &Fixture, written: &[Fixture]) {
    let mut expected = numbers(records);
    if let Some(&(_, number)) = STABLE_NUMBERS.iter().find(|(name, _)| name == case) {
        expected.iter_mut().find(|(key, _)| holds_the_current_number(key)).expect("a counter").1 = number;
    }
    let current = written.iter().find(|fixture| fixture.case == *case).expect(case);
    assert_eq!(numbers(&current.records), expected, "{file}: {case}");
}

pub(super) async fn check_provider_keys(server: &impl Server, engine: &Engine, file: &str) {
    let written = provider_keys::write(server, engine).await;
    for fixture in read(file) {
        assert_results(file, &fixture, COUNTERS, &provider_keys::probe(server, engine, &fixture.records).await);
        assert_written(file, &fixture, &written);
    }
}

pub(super) async fn check_findings(server: &impl Server, engine: &Engine, file: &str) {
    let written = findings::write(server, engine).await;
    for fixture in read(file) {
        assert_results(file, &fixture, FINDINGS, &findings::probe(server, engine, &fixture.records).await);
        assert_written(file, &fixture, &written);
    }
}

#[test]
fn the_results_differ_only_where_the_old_method_could_pay_twice() {
    for (file, stable) in
        [("8e63eae/provider-keys", COUNTERS), ("8e63eae/findings", FINDINGS), ("b619454/marks", MARKS)]
    {
        let fixtures = read(file);
        for (case, stated) in stable {
            let Fixture { records, expected, .. } = fixtures.iter().find(|fixture| fixture.case == *case).expect(case);
            for (new, old) in stated.iter().zip(expected) {
                let payments = [old, &new.replace('K', KEY)].map(|events| possible_payments(records, events));
                assert_eq!(payments, [2, 1], "{file}: {case}");
            }
        }
    }
}
