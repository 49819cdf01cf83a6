//! Two randomly spelled requests match exactly if their values are equal.

use std::collections::BTreeMap;
use std::fmt::Debug;

use http::request::Builder;
use proptest::collection::{btree_map, vec};
use proptest::prelude::{Strategy, any};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use proptest::{prop_assert, prop_assert_eq, prop_oneof};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::comparison::multipart;
use crate::direct::{FORM, JSON, block_on, matches, post, shared, typed};

/// The alphabets are tiny, so that independent values are often nearly equal.
fn check<T: Debug + PartialEq>(values: &impl Strategy<Value = T>, spell: fn(&T, &mut StdRng) -> (Builder, String)) {
    let config = Config { cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&(values, values, any::<u64>()), |(a, b, seed)| {
        let rng = &mut StdRng::seed_from_u64(seed);
        prop_assert!(block_on(matches(shared(), [spell(&a, rng), spell(&a, rng)])));
        prop_assert_eq!(block_on(matches(shared(), [spell(&a, rng), spell(&b, rng)])), a == b);
        Ok(())
    });
    result.expect("the property holds");
}

#[derive(Debug, Clone, PartialEq)]
enum Json {
    Integer(u8),
    Decimal(u8),
    Text(String),
    Array(Vec<Json>),
    Object(BTreeMap<String, Json>),
}

fn escaped(text: &str, rng: &mut StdRng, escape: fn(u32) -> String) -> String {
    let spell =
        |char: char| if char.is_ascii_alphanumeric() && rng.random() { char.into() } else { escape(char.into()) };
    text.chars().map(spell).collect()
}

fn json(value: &Json, rng: &mut StdRng) -> String {
    let string = |text: &str, rng: &mut StdRng| format!("\"{}\"", escaped(text, rng, |char| format!("\\u{char:04x}")));
    let text = match value {
        Json::Integer(last) => format!("2000000000000000000{last}"),
        Json::Decimal(last) if rng.random() => format!("0.1000000000000000000{last}00"),
        Json::Decimal(last) => format!("1000000000000000000{last}E-20"),
        Json::Text(text) => string(text, rng),
        Json::Array(items) => format!("[{}]", items.iter().map(|item| json(item, rng)).collect::<Vec<_>>().join(",")),
        Json::Object(members) => {
            let mut members: Vec<_> =
                members.iter().map(|(name, value)| string(name, rng) + ":" + &json(value, rng)).collect();
            members.shuffle(rng);
            format!("{{{}}}", members.join(","))
        }
    };
    if rng.random() { format!(" {text}\n") } else { text }
}

#[test]
fn json_matches_exactly_if_equal() {
    let leaf = prop_oneof![
        (0..3_u8).prop_map(Json::Integer),
        (0..3_u8).prop_map(Json::Decimal),
        "[a\",é]{0,2}".prop_map(Json::Text)
    ];
    let values = leaf.prop_recursive(3, 8, 3, |inner| {
        prop_oneof![
            vec(inner.clone(), 0..3).prop_map(Json::Array),
            btree_map("[ab:]?", inner, 0..4).prop_map(Json::Object)
        ]
    });
    check(&values, |value, rng| (typed(JSON), json(value, rng)));
}

type Fields = BTreeMap<String, Vec<String>>;

/// Interleaves the fields randomly, keeping the order of those with one name.
fn interleaved<'a>(fields: &'a Fields, rng: &mut StdRng) -> Vec<(&'a str, &'a str)> {
    let mut all = Vec::new();
    for (name, values) in fields {
        let mut after = 0;
        for value in values {
            after = rng.random_range(after..=all.len()) + 1;
            all.insert(after - 1, (name.as_str(), value.as_str()));
        }
    }
    all
}

fn form(fields: &Fields, rng: &mut StdRng) -> String {
    let fields = interleaved(fields, rng).into_iter();
    let mut encode = |text| escaped(text, rng, |byte| format!("%{byte:02x}"));
    fields.map(|(name, value)| encode(name) + "=" + &encode(value)).collect::<Vec<_>>().join("&")
}

#[test]
fn forms_and_queries_match_exactly_if_equal() {
    let values = btree_map("[ab=]", vec("[a&+ þÿ]?", 1..3), 0..3);
    check(&values, |fields, rng| (typed(FORM), form(fields, rng)));
    check(&values, |fields, rng| (post(&format!("/?{}", form(fields, rng))), String::new()));
}

#[test]
fn multipart_forms_match_exactly_if_equal() {
    check(&btree_map("[ab]", vec("(1|2|x--1|\r\n){0,2}", 1..3), 1..3), |fields, rng| {
        let header =
            if rng.random() { "Content-Disposition: form-data; name" } else { "content-disposition:FORM-DATA;Name" };
        let parts: Vec<_> =
            interleaved(fields, rng).iter().map(|(name, value)| format!("{header}={name}\r\n\r\n{value}")).collect();
        multipart(
            "form-data",
            &rng.random_range(1..3).to_string(),
            &parts.iter().map(String::as_str).collect::<Vec<_>>(),
        )
    });
}
