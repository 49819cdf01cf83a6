//! Sends idem's metrics to an OpenTelemetry meter provider. At startup, before you create the engine:
//!
//! ```ignore
//! let provider = SdkMeterProvider::builder().with_view(view).with_reader(your_reader).build();
//! metrics::set_global_recorder(recorder(&provider))?;
//! ```

use idem::metrics::{ALL, MetricKind};
use metrics_opentelemetry::{OpenTelemetryMetrics, OpenTelemetryRecorder};
use opentelemetry::metrics::MeterProvider as _;
use opentelemetry_sdk::metrics::{Aggregation, Instrument, SdkMeterProvider, Stream};

pub(crate) fn recorder(provider: &SdkMeterProvider) -> OpenTelemetryRecorder {
    OpenTelemetryRecorder::new(OpenTelemetryMetrics::new(provider.meter("metrics")))
}

/// Sets idem's buckets and keeps its names intact. Other instruments are not affected.
pub(crate) fn view(instrument: &Instrument) -> Option<Stream> {
    let metric = ALL.iter().find(|metric| metric.name == instrument.name())?;
    // The conversion to Prometheus appends `_total` to counters and the unit to every name. A count would get `_ratio`.
    let mut stream = Stream::builder().with_name(metric.name.trim_end_matches("_total")).with_unit("");
    if metric.kind == MetricKind::Histogram {
        let boundaries = metric.buckets().to_vec();
        stream = stream.with_aggregation(Aggregation::ExplicitBucketHistogram { boundaries, record_min_max: false });
    }
    stream.build().ok()
}
