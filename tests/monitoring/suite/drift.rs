//! Checks that the dashboard, the rules and the alerts use only metrics that exist, and that they cover all of them.

use std::collections::{BTreeMap, BTreeSet};

use idem::metrics::{ALL, Metric, MetricKind};

use crate::support::expression::{Grouping, Mention, mentions};
use crate::support::files;

/// The labels that Prometheus adds to each series.
pub(crate) const OF_PROMETHEUS: [&str; 2] = ["job", "instance"];

/// Returns every expression, with the name of the panel, rule, alert or variable that contains it.
pub(crate) fn expressions() -> Vec<(String, String)> {
    let alerts = files::alerts().into_iter().map(|alert| (alert.name, alert.expr));
    let variables = files::dashboard().templating.list.into_iter().filter(|variable| variable.kind == "query");
    let variables = variables.map(|variable| (variable.name, variable.definition));
    files::expressions().chain(alerts).chain(variables).collect()
}

/// Returns the metric that `mention` refers to, and the labels of its series.
fn metric(mention: &Mention) -> Option<(&'static Metric, BTreeSet<&'static str>)> {
    let mut labels: BTreeSet<&str> = OF_PROMETHEUS.into();
    let metric = ALL.iter().find(|metric| match metric.kind {
        MetricKind::Histogram => {
            mention.name.strip_prefix(metric.name).is_some_and(|part| ["_bucket", "_sum", "_count"].contains(&part))
        }
        _ => mention.name == metric.name,
    })?;
    labels.extend(metric.labels);
    if mention.name.ends_with("_bucket") {
        labels.insert("le");
    }
    Some((metric, labels))
}

#[test]
fn every_expression_queries_existing_metrics_and_labels() {
    for (place, expr) in expressions() {
        let mentioned = mentions(&expr);
        assert!(!mentioned.is_empty(), "{place} queries none of idem's metrics: {expr}");
        for mention in mentioned {
            let labels = labels_of(&mention);
            for label in &mention.labels {
                assert!(labels.contains(label), "{place}: {} has no label {label}", mention.name);
            }
        }
    }
}

#[test]
fn every_metric_is_on_the_dashboard() {
    let rules: BTreeMap<_, _> = files::recorded().into_iter().map(|rule| (rule.name, rule.expr)).collect();
    let shown: BTreeSet<&str> = files::panels()
        .iter()
        .flat_map(|panel| &panel.targets)
        .flat_map(|target| mentions(&target.expr))
        .flat_map(|mention| rules.get(&mention.name).map_or_else(|| vec![mention.clone()], |expr| mentions(expr)))
        .filter_map(|mention| metric(&mention))
        .map(|(metric, _)| metric.name)
        .collect();
    let all: BTreeSet<&str> = ALL.iter().map(|metric| metric.name).collect();
    assert_eq!(shown, all);
}

/// Returns the labels of a metric's or a recording rule's series.
fn labels_of(mention: &Mention) -> BTreeSet<String> {
    if let Some(rule) = files::recorded().iter().find(|rule| rule.name == mention.name) {
        // A rule that reads its own earlier value gets its labels from the next series.
        let source = mentions(&rule.expr).into_iter().find(|source| source.name != rule.name);
        return after_grouping(&source.expect("a rule has a source"));
    }
    metric(mention).unwrap_or_else(|| panic!("there is no {}", mention.name)).1.into_iter().map(str::to_owned).collect()
}

/// Returns the labels of an expression's result, which its first series decides.
fn left_by(expr: &str) -> BTreeSet<String> {
    after_grouping(&mentions(expr)[0])
}

fn after_grouping(mention: &Mention) -> BTreeSet<String> {
    match &mention.grouping {
        Grouping::By(kept) => kept.clone(),
        Grouping::Without(removed) => &labels_of(mention) - removed,
    }
}

#[test]
fn no_rule_removes_labels_that_it_does_not_name() {
    let alerts = files::alerts().into_iter().map(|alert| (alert.name, alert.expr));
    for (name, expr) in files::recorded().into_iter().map(|rule| (rule.name, rule.expr)).chain(alerts) {
        assert!(mentions(&expr).iter().all(|mention| matches!(mention.grouping, Grouping::Without(_))), "{name}");
    }
}

#[test]
fn alert_annotations_use_only_labels_that_the_expression_returns() {
    for alert in files::alerts() {
        let left = left_by(&alert.expr);
        for (_, text) in &alert.annotations {
            for label in text.split("$labels.").skip(1) {
                let label = label.split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next().unwrap_or_default();
                assert!(left.contains(label), "{}: {label}", alert.name);
            }
        }
    }
}

#[test]
fn legends_use_only_labels_that_the_expression_returns() {
    for panel in files::panels() {
        for target in panel.targets {
            let left = left_by(&target.expr);
            for label in target.legend.split("{{").skip(1).filter_map(|part| part.split("}}").next()) {
                assert!(left.contains(label), "{}: {label}", panel.title);
            }
        }
    }
}

#[test]
fn every_alert_says_what_it_means_and_what_to_do_and_has_a_runbook() {
    let page = files::read("runbook.md");
    for alert in files::alerts() {
        for annotation in ["summary", "description", "action"] {
            assert!(!alert.annotation(annotation).is_empty(), "{} has no {annotation}", alert.name);
        }
        assert!(["warning", "critical"].contains(&alert.severity.as_str()), "{}", alert.name);
        let anchor = format!("dashboards/runbook.md#{}", alert.name.to_lowercase());
        assert_eq!(alert.annotation("runbook"), anchor);
        assert!(page.lines().any(|line| line == format!("## {}", alert.name)), "no runbook for {}", alert.name);
    }
}
