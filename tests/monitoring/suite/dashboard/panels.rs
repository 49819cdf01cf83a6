//! Checks the number that each query of the dashboard returns for the known inputs in `panels.test.yml`.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use crate::support::files::{self, Target};
use crate::support::promtool;

/// Results are compared to four decimal places, because promtool compares floats exactly.
const SCALE: f64 = 1e4;

fn cases() -> Vec<Yaml> {
    YamlLoader::load_from_str(include_str!("panels.test.yml")).expect("valid YAML")
}

fn entries(map: &Yaml) -> impl Iterator<Item = (&str, &Yaml)> {
    map.as_hash().into_iter().flatten().map(|(key, value)| (key.as_str().expect("a string key"), value))
}

/// Returns every query by its panel's title, followed by its `refId` if the panel has several.
fn queries() -> Vec<(String, Target)> {
    let mut queries = Vec::new();
    for panel in files::panels() {
        let is_single = panel.targets.len() == 1;
        let name = |id: &str| if is_single { panel.title.clone() } else { format!("{} {id}", panel.title) };
        queries.extend(panel.targets.iter().map(|target| (name(&target.id), target.clone())));
    }
    queries
}

/// Returns one input series. `selector` is a metric's name, with or without labels.
fn series(selector: &str, job: &str, process: usize, values: &str) -> Value {
    let (name, labels) = selector.split_once('{').unwrap_or((selector, "}"));
    json!({"series": format!(r#"{name}{{job="{job}", instance="p{process}", {labels}"#), "values": values})
}

/// Returns series that are not selected, and that change the result of any query that includes them.
fn noise(cases: &[Yaml]) -> Vec<Value> {
    let inputs = cases.iter().flat_map(|case| entries(&case["jobs"])).flat_map(|(_, inputs)| entries(inputs));
    let selectors: BTreeSet<&str> = inputs.map(|(selector, _)| selector).collect();
    let mut noise = Vec::new();
    for (index, selector) in selectors.into_iter().enumerate() {
        let large = format!("9000+{}x21", 9000 + 600 * index);
        noise.extend([series(selector, "busy", 0, &large), series(selector, "down", 0, "0x21")]);
        if selector.contains(r#""pay""#) {
            noise.push(series(&selector.replace(r#""pay""#, r#""mail""#), "shop", 99, &large));
        }
    }
    noise
}

fn samples(expected: &Yaml) -> Vec<Value> {
    let sample = |labels: &str, value: &Yaml| {
        let whole = || i32::try_from(value.as_i64()?).ok().map(f64::from);
        let value = value.as_f64().or_else(whole).expect("a number");
        json!({"labels": format!("{{{labels}}}"), "value": (value * SCALE).round()})
    };
    match expected {
        Yaml::Hash(_) => entries(expected).map(|(labels, value)| sample(labels, value)).collect(),
        number => vec![sample("", number)],
    }
}

fn promtool_case(case: &Yaml, noise: &[Value]) -> Value {
    let mut inputs = noise.to_vec();
    for (job, selectors) in entries(&case["jobs"]) {
        for (selector, processes) in entries(selectors) {
            let values = processes.as_str().expect("a quoted list of series").split(", ").enumerate();
            inputs.extend(values.map(|(n, values)| series(selector, job, n, values)));
        }
    }
    let queries = queries();
    let checks = entries(&case["expect"]).map(|(name, expected)| {
        let (_, target) = queries.iter().find(|query| query.0 == name).unwrap_or_else(|| panic!("no query {name}"));
        let expr = target.expr.replace("$job", "shop|bank").replace("$operation", "pay|refund");
        let expr = format!("round(({}) * {SCALE}) # {name}", expr.replace("$__rate_interval", "4m"));
        json!({"expr": expr, "eval_time": "20m30s", "exp_samples": samples(expected)})
    });
    let name = case["name"].as_str();
    json!({"name": name, "interval": "1m", "input_series": inputs, "promql_expr_test": checks.collect::<Vec<_>>()})
}

#[test]
fn every_query_has_an_expected_number() {
    let cases = cases();
    for (name, _) in queries() {
        let expected = &cases[0]["expect"][name.as_str()];
        assert!(!expected.is_badvalue() && !samples(expected).is_empty(), "panels.test.yml has no value for {name}");
    }
}

#[test]
fn every_query_returns_the_true_number_for_the_selected_services() {
    if !promtool::is_installed() {
        return;
    }
    let cases = cases();
    let noise = noise(&cases);
    let (without_rules, with_rules): (Vec<_>, Vec<_>) =
        cases.iter().partition(|case| case["rules"].as_bool() == Some(false));
    assert_cases_pass(&with_rules, &noise, &[files::read("prometheus/rules.yml")]);
    assert_cases_pass(&without_rules, &noise, &[]);
}

fn assert_cases_pass(cases: &[&Yaml], noise: &[Value], rules: &[String]) {
    let tests: Vec<_> = cases.iter().map(|case| promtool_case(case, noise)).collect();
    promtool::assert_passed(promtool::test_rules(rules, "30s", &tests));
}
