//! Sends idem's metrics to a registry of the `prometheus` crate. At startup, before you create the engine:
//!
//! ```ignore
//! metrics::set_global_recorder(recorder(prometheus::default_registry())?)?;
//! ```

use idem::metrics::{ALL, MetricKind};
use metrics_prometheus::Recorder;
use prometheus::{HistogramOpts, HistogramVec, Registry};

pub(crate) fn recorder(registry: &Registry) -> prometheus::Result<Recorder> {
    let recorder = Recorder::builder().with_registry(registry).build();
    // The bridge would create histograms with the default buckets, which end at 10.
    for metric in ALL.iter().filter(|metric| metric.kind == MetricKind::Histogram) {
        let options = HistogramOpts::new(metric.name, metric.help).buckets(metric.buckets().to_vec());
        recorder.try_register_metric(HistogramVec::new(options, metric.labels)?)?;
    }
    Ok(recorder)
}
