//! Counts the samples that the rules read, which managed services bill.
//!
//! In each evaluation, a selector reads every sample in its range from every series that it matches.

use std::time::Duration;

use idem::{Engine, Error, Policy};
use prometheus::{Registry, TextEncoder};

use crate::bridges::recipes;
use crate::support::exposition::{Exposition, Labels};
use crate::support::files;

const PODS: usize = 10;
const OPERATIONS: usize = 10;
const SCRAPE_SECONDS: usize = 30;
const DAY_SECONDS: usize = 86_400;

/// Returns the metrics of a process with a sampler and one operation, which has `recover_after`.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn scrape() -> Exposition {
    let registry = Registry::new();
    let recorder = recipes::prometheus::recorder(&registry).expect("the registry is empty");
    let _recorder = metrics_024::set_default_local_recorder(&recorder);
    let engine = Engine::in_memory();
    let refund = engine.operation("refund").policy(Policy::new().at_most_once()).key("order");
    let refund = refund.recover(async || Ok::<Option<u32>, Error>(None)).after(Duration::from_mins(5));
    refund.run(async |_| Ok::<u32, Error>(1)).await.expect("the call succeeds");
    let _sampler = engine.sample(Duration::from_secs(1));
    tokio::time::sleep(Duration::from_secs(2)).await;
    Exposition::parse(&TextEncoder::new().encode_to_string(&registry.gather()).expect("the metrics are valid"))
}

/// Supports `=`, `!=`, and `=~` with plain alternatives.
fn is_selected(labels: &Labels, matchers: &str) -> bool {
    matchers.split_terminator(',').all(|matcher| {
        let (label, values) = matcher.trim().split_once('=').expect("a matcher");
        let value = &labels[label.trim_end_matches('!')];
        values.trim_matches(['~', '"']).split('|').any(|other| other == value) != label.ends_with('!')
    })
}

/// Returns what `text` starts with between two delimiters, and the rest.
fn delimited(text: &str, open: char, close: char) -> Option<(&str, &str)> {
    text.strip_prefix(open)?.split_once(close)
}

fn samples_per_evaluation(expr: &str, scrape: &Exposition, recorded: &[files::Recorded]) -> usize {
    let of_selector = |text: &str| {
        let end = text.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
        let (name, rest) = text.split_at(end);
        let (matchers, rest) = delimited(rest, '{', '}').unwrap_or(("", rest));
        let samples = |step: usize| delimited(rest, '[', ']').map_or(1, |(range, _)| files::seconds(range) / step);
        if let Some(rule) = recorded.iter().find(|rule| rule.name == name) {
            return OPERATIONS * samples(rule.interval_seconds);
        }
        let selected = scrape.series(name).filter(|(labels, _)| is_selected(labels, matchers));
        let per_pod = selected.map(|(labels, _)| if labels.contains_key("operation") { OPERATIONS } else { 1 });
        PODS * per_pod.sum::<usize>() * samples(SCRAPE_SECONDS)
    };
    expr.match_indices("idem").map(|(start, _)| of_selector(&expr[start..])).sum()
}

#[test]
fn ten_pods_with_ten_operations_cost_at_most_twelve_billion_samples_a_day() {
    let (scrape, recorded) = (scrape(), files::recorded());
    let rules = recorded.iter().map(|rule| (rule.expr.clone(), rule.interval_seconds));
    let alerts = files::alerts().into_iter().map(|alert| (alert.expr, alert.interval_seconds));
    let per_day = |(expr, interval): (String, usize)| {
        samples_per_evaluation(&expr, &scrape, &recorded) as u64 * (DAY_SECONDS / interval) as u64
    };
    let samples: u64 = rules.chain(alerts).map(per_day).sum();
    println!("{samples} samples a day");
    assert!(samples <= 12_000_000_000, "{samples} samples a day");
}

#[test]
fn a_selector_costs_its_series_times_the_samples_in_its_range() {
    let (scrape, recorded) = (scrape(), files::recorded());
    for (expr, samples) in [
        ("idem_sampler_up or idem_recovery_wait_seconds", 10 + 100),
        (r#"rate(idem_calls_total{outcome=~"executed|failed"}[5m])"#, 200 * 10),
        ("rate(idem_body_seconds_count[1h])", 100 * 120),
        ("max_over_time(idem:duplicates:rate5m[1h])", 10 * 240),
    ] {
        assert_eq!(samples_per_evaluation(expr, &scrape, &recorded), samples, "{expr}");
    }
}
