//! Evaluates the shipped alerts over a day of a recipe's ordinary traffic.

pub mod day;
pub mod exporter;

use serde_json::json;

pub use self::day::Day;
use crate::alerts::expect;
use crate::monitoring::{files, promtool};

/// An alert's name and its `operation` label.
pub type Alert = (&'static str, &'static str);

/// A day of traffic, and all the alerts that it fires.
pub struct Traffic {
    /// The `job` label of its series.
    name: &'static str,
    day: Day,
    in_first_hour: Vec<Alert>,
    later: Vec<Alert>,
}

impl Traffic {
    pub fn new(name: &'static str, record: impl FnOnce() -> Day + Send + 'static) -> Self {
        // The stubs of the recipes keep their state in thread-local variables.
        let day = std::thread::spawn(record).join().expect(name);
        Self { name, day, in_first_hour: Vec::new(), later: Vec::new() }
    }

    pub fn fires_in_first_hour(mut self, alert: Alert) -> Self {
        self.in_first_hour.push(alert);
        self
    }

    pub fn fires_later(mut self, alert: Alert) -> Self {
        self.later.push(alert);
        self
    }

    /// Checks that the page on jobs names each alert that its reader should expect.
    pub fn explained(self) -> Self {
        let page = include_str!("../../../docs/jobs.md");
        let text = page.split("\n## ").find(|section| section.starts_with("Alerts")).expect("the section");
        for (alert, _) in self.in_first_hour.iter().chain(&self.later) {
            assert!(text.contains(&format!("`{alert}`")), "the recipe of {} does not name {alert}", self.name);
        }
        self
    }

    /// Asserts that exactly the expected alerts fire. It takes long, so ignore its test, and the step `recipes` of
    /// `release-check` runs it.
    pub fn check(self) {
        if !promtool::is_installed() {
            return;
        }
        let name = self.name;
        let series = self.day.input_series(name);
        assert!(series.iter().any(|(series, _)| series.starts_with(idem::metrics::CALLS)), "{name} has no calls");
        let input: Vec<_> =
            series.iter().map(|(series, values)| json!({ "series": series, "values": values })).collect();
        let fired = |range: &str| format!(r#"count_over_time(ALERTS{{job="{name}",alertstate="firing"}}[{range}])"#);
        let checks = [expect(&fired("1h"), 60, &self.in_first_hour), expect(&fired("23h"), day::MINUTES, &self.later)];
        promtool::assert_passed(promtool::test_rules(&files::rule_files(), "1m", &[promtool::case(&input, &checks)]));
    }
}
