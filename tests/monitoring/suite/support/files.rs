//! Reads and parses the files in `dashboards/`.

use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use yaml_rust2::{Yaml, YamlLoader};

pub(crate) fn dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../dashboards")
}

pub(crate) fn read(file: &str) -> String {
    let path = dir().join(file);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Returns the text of the recording rules and of the alerts.
pub(crate) fn rule_files() -> [String; 2] {
    ["prometheus/rules.yml", "prometheus/alerts.yml"].map(read)
}

#[derive(Debug, Deserialize)]
pub(crate) struct Dashboard {
    pub(crate) panels: Vec<Panel>,
    pub(crate) templating: Templating,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Panel {
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) title: String,
    #[serde(default)]
    pub(crate) targets: Vec<Target>,
    #[serde(rename = "gridPos")]
    pub(crate) place: Place,
    #[serde(default, rename = "fieldConfig")]
    pub(crate) fields: serde_json::Value,
    #[serde(default)]
    pub(crate) collapsed: bool,
    /// The contents of a collapsed row.
    #[serde(default)]
    pub(crate) panels: Vec<Panel>,
}

#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Place {
    pub(crate) x: u32,
    pub(crate) y: u32,
    pub(crate) w: u32,
    pub(crate) h: u32,
}

#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Target {
    #[serde(rename = "refId")]
    pub(crate) id: String,
    #[serde(default)]
    pub(crate) instant: bool,
    pub(crate) expr: String,
    #[serde(rename = "legendFormat")]
    pub(crate) legend: String,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Templating {
    pub(crate) list: Vec<Variable>,
}

#[derive(Debug, Deserialize)]
pub(crate) struct Variable {
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    #[serde(default)]
    pub(crate) definition: String,
}

pub(crate) fn dashboard() -> Dashboard {
    serde_json::from_str(&read("grafana.json")).expect("grafana.json is a dashboard")
}

/// Returns all panels other than rows, including those in collapsed rows.
pub(crate) fn panels() -> Vec<Panel> {
    let contents = |panel: Panel| if panel.kind == "row" { panel.panels } else { vec![panel] };
    dashboard().panels.into_iter().flat_map(contents).collect()
}

/// A recording rule.
#[derive(Debug)]
pub(crate) struct Recorded {
    pub(crate) name: String,
    pub(crate) expr: String,
    pub(crate) interval_seconds: usize,
}

#[derive(Debug)]
pub(crate) struct Alert {
    pub(crate) name: String,
    pub(crate) expr: String,
    pub(crate) interval_seconds: usize,
    pub(crate) severity: String,
    /// All annotations, as pairs of name and text.
    pub(crate) annotations: Vec<(String, String)>,
}

impl Alert {
    pub(crate) fn annotation(&self, name: &str) -> &str {
        self.annotations.iter().find(|(is, _)| is == name).map_or("", |(_, text)| text)
    }
}

pub(crate) fn recorded() -> Vec<Recorded> {
    let rules = rules("prometheus/rules.yml").into_iter();
    rules
        .map(|(rule, interval_seconds)| Recorded {
            name: text(&rule["record"]),
            expr: text(&rule["expr"]),
            interval_seconds,
        })
        .collect()
}

/// Returns the queries of the dashboard's panels and of the recording rules, each with its panel's title or its rule's
/// name.
pub(crate) fn expressions() -> impl Iterator<Item = (String, String)> {
    let of_panel = |panel: Panel| panel.targets.into_iter().map(move |target| (panel.title.clone(), target.expr));
    let recorded = recorded().into_iter().map(|rule| (rule.name, rule.expr));
    panels().into_iter().flat_map(of_panel).chain(recorded)
}

pub(crate) fn alerts() -> Vec<Alert> {
    let alert = |(rule, interval_seconds): (Yaml, usize)| Alert {
        name: text(&rule["alert"]),
        expr: text(&rule["expr"]),
        interval_seconds,
        severity: text(&rule["labels"]["severity"]),
        annotations: rule["annotations"]
            .as_hash()
            .into_iter()
            .flatten()
            .map(|(name, value)| (text(name), text(value)))
            .collect(),
    };
    rules("prometheus/alerts.yml").into_iter().map(alert).collect()
}

/// Returns each rule with its group's interval in seconds.
fn rules(file: &str) -> Vec<(Yaml, usize)> {
    let [document] = &YamlLoader::load_from_str(&read(file)).expect("it is YAML")[..] else {
        panic!("{file} must contain exactly one YAML document");
    };
    let groups = document["groups"].as_vec().expect("there are groups");
    let rules = groups.iter().flat_map(|group| {
        let interval = seconds(&text(&group["interval"]));
        group["rules"].as_vec().expect("a group has rules").iter().map(move |rule| (rule.clone(), interval))
    });
    rules.collect()
}

/// Parses a duration such as `15m`.
pub(crate) fn seconds(duration: &str) -> usize {
    let (number, unit) = duration.split_at(duration.len() - 1);
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3600,
        _ => panic!("{duration} has an unsupported unit"),
    };
    number.parse::<usize>().expect("a number") * seconds
}

fn text(value: &Yaml) -> String {
    value.as_str().unwrap_or_else(|| panic!("expected a string, got {value:?}")).to_owned()
}
