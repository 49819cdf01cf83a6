//! Emits metrics through every supported version of the `metrics` crate. Only idem's own crates may use this module.
//!
//! Each version has its own global and thread-local recorder, and an exporter installs itself in only one of them.
//! Every handle here therefore wraps one handle per version, which does nothing if that version has no recorder.
//!
//! Registering a metric with labels allocates, so code that updates a metric on every call should register it once and
//! keep the handle.

use std::borrow::Cow;

use super::{Metric, MetricKind};

/// A label's name and value.
pub type Label = (&'static str, Cow<'static, str>);

/// A handle to a counter.
#[derive(Debug, Clone)]
pub struct Counter(metrics::Counter, metrics_024::Counter);

/// A handle to a gauge.
#[derive(Debug, Clone)]
pub struct Gauge(metrics::Gauge, metrics_024::Gauge);

/// A handle to a histogram.
#[derive(Debug, Clone)]
pub struct Histogram(metrics::Histogram, metrics_024::Histogram);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    Seconds,
    Bytes,
}

/// Identifies a recorder, so that cached handles can be registered again when the current recorder changes. That
/// happens when an application installs its recorder after the first call, or sets a recorder for one thread.
///
/// The ID is the recorder's address and size. The size sets apart the no-op recorder, which is zero-sized, and the
/// address is stable because the global recorder never moves. If a thread-local recorder is dropped and another is
/// created at the same address, the two can have the same ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecorderId(usize, usize);

/// The recorders of the current thread, one per version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recorders(RecorderId, RecorderId);

/// Evaluates `$body` once per version, with `$version` as the name of that crate, and passes the results to `$combine`.
macro_rules! each_version {
    ($($combine:ident,)? |$version:ident| $body:expr) => {
        $($combine)?(
            {
                use ::metrics as $version;
                $body
            },
            {
                use ::metrics_024 as $version;
                $body
            },
        )
    };
}

macro_rules! register {
    ($handle:ident, $kind:ident, $name:ident, $labels:ident) => {
        each_version!($handle, |version| {
            let labels: Vec<_> =
                $labels.iter().map(|(name, value)| version::Label::new(*name, value.clone())).collect();
            version::$kind!($name, labels)
        })
    };
}

/// Registers a counter with the current recorders.
#[must_use]
pub fn counter(name: &'static str, labels: &[Label]) -> Counter {
    register!(Counter, counter, name, labels)
}

/// Registers a gauge with the current recorders.
#[must_use]
pub fn gauge(name: &'static str, labels: &[Label]) -> Gauge {
    register!(Gauge, gauge, name, labels)
}

/// Registers a histogram with the current recorders.
#[must_use]
pub fn histogram(name: &'static str, labels: &[Label]) -> Histogram {
    register!(Histogram, histogram, name, labels)
}

/// Registers a metric's unit and help text with the current recorders.
pub(super) fn describe(metric: &Metric) {
    each_version!(|version| {
        let unit = match metric.unit {
            Unit::Count => version::Unit::Count,
            Unit::Seconds => version::Unit::Seconds,
            Unit::Bytes => version::Unit::Bytes,
        };
        match metric.kind {
            MetricKind::Counter => version::describe_counter!(metric.name, unit, metric.help),
            MetricKind::Gauge => version::describe_gauge!(metric.name, unit, metric.help),
            MetricKind::Histogram => version::describe_histogram!(metric.name, unit, metric.help),
        }
    });
}

impl Counter {
    /// Adds `value` to the counter.
    pub fn increment(&self, value: u64) {
        self.0.increment(value);
        self.1.increment(value);
    }
}

impl Gauge {
    /// Adds `value` to the gauge.
    pub fn increment(&self, value: f64) {
        self.0.increment(value);
        self.1.increment(value);
    }

    /// Subtracts `value` from the gauge.
    pub fn decrement(&self, value: f64) {
        self.0.decrement(value);
        self.1.decrement(value);
    }

    /// Sets the gauge to `value`.
    pub fn set(&self, value: f64) {
        self.0.set(value);
        self.1.set(value);
    }

    /// Sets a separate value for each of the `recorders` that the gauge was registered with.
    pub(crate) fn set_per_recorder(&self, recorders: Recorders, value: impl Fn(RecorderId) -> f64) {
        self.0.set(value(recorders.0));
        self.1.set(value(recorders.1));
    }
}

impl Histogram {
    /// Adds an observation to the histogram.
    pub fn record(&self, value: f64) {
        self.0.record(value);
        self.1.record(value);
    }
}

impl Recorders {
    pub(crate) fn current() -> Self {
        each_version!(Self, |version| {
            version::with_recorder(|recorder| RecorderId(std::ptr::from_ref(recorder).addr(), size_of_val(recorder)))
        })
    }
}
