//! Evaluates the shipped alerts on the metrics of a payment example, whose clock runs faster than the wall clock.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::metrics::{COUNTED_SINCE_SECONDS, OLDEST_BLOCKED_SECONDS, OLDEST_UNRESOLVED_SECONDS};
use serde_json::{Value, json};

use crate::monitoring::{files, promtool};

/// A query for the alerts that have fired.
pub const FIRED: &str = r#"last_over_time(ALERTS{alertstate="firing"}[1h])"#;

/// The values of each series, one for each minute.
#[derive(Default)]
pub struct Series(pub BTreeMap<String, Vec<f64>>);

impl Series {
    /// Appends a minute's scrape. Three gauges follow the wall clock, so this converts them to the example's time:
    /// `oldest` returns the true age for a series that reports an unresolved or blocked record.
    pub fn append(&mut self, scrape: &str, minute: u32, oldest: impl Fn(&str) -> Duration) {
        for (name, value) in samples(scrape) {
            let mut value: f64 = value.parse().expect("a number");
            if name.starts_with(COUNTED_SINCE_SECONDS) {
                value = 0.0;
            }
            let is_age = [OLDEST_UNRESOLVED_SECONDS, OLDEST_BLOCKED_SECONDS].iter().any(|age| name.starts_with(age));
            if is_age && value > 0.0 {
                value = oldest(name).as_secs_f64();
            }
            let values = self.0.entry(name.to_owned()).or_default();
            values.resize(minute as usize, 0.0);
            values.push(value);
        }
    }

    /// Asserts promtool's `checks` under the shipped rules and the example's `own_rules`.
    pub fn check(&self, own_rules: &[String], checks: &[Value]) {
        if !promtool::is_installed() {
            return;
        }
        let input = |(name, values): (&String, &Vec<f64>)| {
            let values: Vec<_> = values.iter().map(f64::to_string).collect();
            json!({"series": name, "values": values.join(" ")})
        };
        let inputs: Vec<_> = self.0.iter().map(input).collect();
        let rules = [&files::rule_files(), own_rules].concat();
        promtool::assert_passed(promtool::test_rules(&rules, "1m", &[promtool::case(&inputs, checks)]));
    }
}

/// Returns a check that `query` selects exactly these alerts, each with its operation, in `minute`.
pub fn expect(query: &str, minute: u32, alerts: &[(&str, &str)]) -> Value {
    let time = format!("{minute}m");
    let labels = alerts.iter().map(|(alert, operation)| format!(r#"{{alertname="{alert}",operation="{operation}"}}"#));
    let samples: Vec<_> = labels.map(|labels| json!({"labels": labels, "value": 1})).collect();
    json!({"expr": format!("group by (alertname, operation) ({query})"), "eval_time": time, "exp_samples": samples})
}

/// Returns the series and values of a scrape.
pub(crate) fn samples(scrape: &str) -> impl Iterator<Item = (&str, &str)> {
    scrape.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
}
