//! Replays `incidents.yml` under the labels of each setup in `setups.yml`.

use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

use super::command::Files;
use crate::support::promtool;

#[test]
fn each_incident_fires_its_alerts_once_under_the_labels_of_the_helm_chart() {
    assert_setups(|name| name.starts_with("Helm"));
}

#[test]
#[ignore = "needs go-jsonnet"]
fn each_incident_fires_its_alerts_once_in_every_setup() {
    assert_setups(|_| true);
}

fn files(setup: &Yaml) -> Files {
    match (setup["preset"].as_str(), setup["config"].as_str()) {
        (None, None) => Files::shipped(),
        (preset, config) => Files::generate(preset.as_slice(), config).expect("the settings are valid"),
    }
}

fn assert_setups(is_selected: impl Fn(&str) -> bool) {
    if !promtool::is_installed() {
        return;
    }
    let setups = documents(include_str!("setups.yml")).into_iter().filter(|setup| is_selected(text(&setup["name"])));
    let results: Vec<_> = setups.map(|setup| replay(&setup, &files(&setup))).collect();
    assert_ne!(results, []);
    let failures: String = results.into_iter().filter_map(Result::err).collect();
    assert!(failures.is_empty(), "{failures}");
}

fn replay(setup: &Yaml, files: &Files) -> Result<(), String> {
    let incidents = documents(include_str!("incidents.yml"));
    let applies = |incident: &&Yaml| incident["needs"].as_str().is_none_or(|it| text(&setup["labels"]).contains(it));
    let cases: Vec<_> = incidents.iter().filter(applies).map(|incident| case(setup, incident)).collect();
    promtool::test_rules(&[with_slow_history(&files.rules), files.alerts.clone()], "1m", &cases)
}

/// promtool ignores a group's interval, so this makes the rules of the last group record only every five minutes.
fn with_slow_history(rules: &str) -> String {
    const RULE: &str = "      - record: ";
    let (fast, history) = rules.split_once("    interval: 5m\n    rules:\n").expect("a group runs every five minutes");
    let slowed =
        history.split(RULE).skip(1).flat_map(|rule| [RULE, rule, "          and on () vector(time()) % 300 == 0\n"]);
    [fast, "    rules:\n"].into_iter().chain(slowed).collect()
}

fn case(setup: &Yaml, incident: &Yaml) -> Value {
    let name = format!("{}: {}", text(&setup["name"]), text(&incident["name"]));
    let processes = incident["processes"].as_vec().expect("a list of processes").iter().enumerate();
    let series: Vec<_> = processes.flat_map(|(index, process)| series(setup, index, process)).collect();

    let alerts: Vec<_> = entries(&incident["alerts"]).map(|(alert, at)| (alert, minute(at))).collect();
    let check = |now: i64| {
        let fired = alerts.iter().filter(|(_, at)| *at <= now);
        let fired = fired.map(|(alert, _)| json!({"labels": format!(r#"{{alertname="{alert}"}}"#), "value": 1}));
        json!({
            "expr": format!(r#"count by (alertname) (max_over_time(ALERTS{{alertstate="firing"}}[1d])) # {name}"#),
            "eval_time": format!("{now}m"),
            "exp_samples": fired.collect::<Vec<_>>(),
        })
    };
    let times = alerts.iter().flat_map(|(_, at)| [at - 1, *at]).chain([minute(&incident["until"])]);
    promtool::case(&series, &times.map(check).collect::<Vec<_>>())
}

fn series(setup: &Yaml, index: usize, process: &Yaml) -> Vec<Value> {
    let release = process["release"].as_str().unwrap_or("old");
    let target = text(&setup["labels"])
        .replace("$service", process["service"].as_str().unwrap_or("shop"))
        .replace("$release", release)
        .replace("$hash", release)
        .replace("$process", &index.to_string());
    let series = entries(&process["series"]).map(|(selector, values)| {
        let (name, labels) = selector.split_once('{').unwrap_or((selector, "}"));
        json!({"series": format!("{name}{{{target}, {labels}"), "values": text(values)})
    });
    series.collect()
}

fn documents(yaml: &str) -> Vec<Yaml> {
    YamlLoader::load_from_str(yaml).expect("valid YAML")
}

fn entries(map: &Yaml) -> impl Iterator<Item = (&str, &Yaml)> {
    map.as_hash().expect("a map").iter().map(|(key, value)| (text(key), value))
}

fn text(value: &Yaml) -> &str {
    value.as_str().expect("a string")
}

fn minute(value: &Yaml) -> i64 {
    value.as_i64().expect("a minute")
}
