//! The Prometheus exporter of one process, limited to the metrics that the rules read.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};

use crate::alerts::samples;
use crate::monitoring::files;

/// The counters that ordinary traffic increments, apart from those with an `outcome` or a `disposition`.
const ORDINARY_COUNTERS: [&str; 3] = ["idem_duplicates_suppressed_total", "idem_conflicts_total", "idem_retries_total"];
const ORDINARY_LABELS: [&str; 6] = ["executed", "replayed", "conflict", "failed", "shut_down", "ack"];

/// Most series count faults, and scraping them every minute would take most of the test's time. A counter that ends the
/// day at zero was always zero, so those are kept apart and [checked once](Self::assert_no_faults).
pub struct Exporter {
    scraped: PrometheusRecorder,
    faults: PrometheusRecorder,
}

impl Default for Exporter {
    fn default() -> Self {
        let mut builder = PrometheusBuilder::new();
        for (name, buckets) in idem::metrics::buckets() {
            builder = builder.set_buckets_for_metric(Matcher::Full(name.into()), buckets).expect("buckets");
        }
        Self { scraped: builder.build_recorder(), faults: PrometheusBuilder::new().build_recorder() }
    }
}

impl Exporter {
    pub fn scrape(&self) -> String {
        self.scraped.handle().render()
    }

    pub fn assert_no_faults(&self) {
        for (series, value) in samples(&self.faults.handle().render()) {
            assert_eq!(value, "0", "healthy traffic has incremented {series}");
        }
    }
}

/// Returns `true` if a rule mentions a series whose name starts with `name`.
pub(super) fn is_read(name: &str) -> bool {
    // The renewer registers its histogram for each observation, so the search is done in advance.
    static NAMES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
        let rules = files::rule_files().concat();
        let words = rules.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.filter(|word| word.starts_with("idem_")).map(str::to_owned).collect()
    });
    NAMES.iter().any(|read| read.starts_with(name))
}

impl Recorder for Exporter {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        if !is_read(key.name()) {
            return Counter::noop();
        }
        let has_ordinary_label = key.labels().any(|label| ORDINARY_LABELS.contains(&label.value()));
        let is_ordinary = has_ordinary_label || ORDINARY_COUNTERS.contains(&key.name());
        let recorder = if is_ordinary { &self.scraped } else { &self.faults };
        recorder.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        if is_read(key.name()) { self.scraped.register_gauge(key, metadata) } else { Gauge::noop() }
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        // The rules read the store's requests only to divide its errors by them, and any error is a fault.
        let is_needed = is_read(key.name()) && key.name() != idem::metrics::STORE_SECONDS;
        if is_needed { self.scraped.register_histogram(key, metadata) } else { Histogram::noop() }
    }
}
