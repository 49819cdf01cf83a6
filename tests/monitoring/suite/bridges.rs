//! The recipes in `examples/metrics` expose what the dashboard and the rules query.

#[path = "../../../examples/metrics"]
pub(crate) mod recipes {
    pub(crate) mod opentelemetry;
    pub(crate) mod prometheus;
}

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use idem::metrics::{ADMISSION_WAIT_SECONDS, ALL, MetricKind, facade};
use idem::{Engine, Error, ErrorKind, MemoryStore, OnConflict, Policy, RedisStore, idempotent, with_engine};
use opentelemetry_sdk::metrics::data::{AggregatedMetrics, MetricData, ScopeMetrics};
use opentelemetry_sdk::metrics::{InMemoryMetricExporter, SdkMeterProvider, Temporality};
use prometheus::{Registry, TextEncoder};
use test_support::RedisServer;
use tokio::runtime::Builder;
use tokio::time::sleep;

use crate::drift::{OF_PROMETHEUS, expressions};
use crate::support::exposition::{Exposition, number};
use crate::support::expression::mentions;

const MINUTE: Duration = Duration::from_mins(1);
const WAITS: Policy = Policy::inherit().on_conflict(OnConflict::Wait(MINUTE));

#[idempotent(name = "charge", key = order, policy = WAITS, at_most_once, recover = async { Ok(None) }, recover_after = "5m")]
async fn charge(order: &str, seconds: u64) -> Result<u64, Error> {
    sleep(Duration::from_secs(seconds)).await;
    Ok(seconds)
}

/// Makes calls under the current recorder, and runs `observe` while two of them are in flight and two Redis stores are
/// connected.
fn exercise<T>(observe: impl FnOnce() -> T) -> T {
    let server = RedisServer::start().expect("Redis starts");
    let real = Builder::new_current_thread().enable_all().build().expect("the runtime starts");
    let connect = async {
        let engines = [(); 2].map(|()| Engine::new(RedisStore::from_url(&server.url()).expect("the URL is valid")));
        for engine in &engines {
            with_engine(engine.clone(), charge("on Redis", 0)).await.expect("it runs or is replayed");
        }
        engines
    };
    let _connected = real.block_on(connect);
    emit_queue_metrics();
    // A burst would record this, but would also change the counts that the tests compare.
    facade::histogram(ADMISSION_WAIT_SECONDS, &[("operation", "charge".into())]).record(0.1);

    let paused = Builder::new_current_thread().enable_all().start_paused(true).build().expect("the runtime starts");
    // The last of its three keys evicts the first.
    let engine = Engine::new(MemoryStore::bounded(2));
    paused.block_on(with_engine(engine.clone(), async {
        // The first call outlasts a renewal, and the second waits for it.
        let (first, second) = tokio::join!(charge("slow", 20), charge("slow", 20));
        assert_eq!((first.ok(), second.ok()), (Some(20), Some(20)));
        assert_eq!(charge("slow", 1).await.map_err(|error| error.kind()), Err(ErrorKind::Mismatch));
        let _sampler = engine.sample(MINUTE);
        let soon = async {
            sleep(Duration::from_secs(1)).await;
            observe()
        };
        tokio::join!(charge("a", 20), charge("b", 20), soon).2
    }))
}

/// Stands in for a consumer and a relay, which would need a broker and Postgres.
fn emit_queue_metrics() {
    for metric in
        ALL.iter().filter(|metric| ["idem_queue_", "idem_outbox_"].iter().any(|it| metric.name.starts_with(it)))
    {
        let labels: Vec<_> = metric.labels.iter().map(|name| (*name, "any".into())).collect();
        match metric.kind {
            MetricKind::Counter => drop(facade::counter(metric.name, &labels)),
            _ => drop(facade::gauge(metric.name, &labels)),
        }
    }
}

fn scrape(registry: &Registry) -> Exposition {
    let text = exercise(|| TextEncoder::new().encode_to_string(&registry.gather()));
    Exposition::parse(&text.expect("the metrics are valid"))
}

fn assert_satisfies_the_dashboard(exposed: &Exposition) {
    let types = ALL.iter().map(|metric| (metric.name.to_owned(), format!("{:?}", metric.kind).to_lowercase()));
    assert_eq!(exposed.types, types.collect::<BTreeMap<_, _>>());
    for (place, expr) in expressions() {
        for mention in mentions(&expr).into_iter().filter(|mention| !mention.name.starts_with("idem:")) {
            let needed = || mention.labels.iter().filter(|label| !OF_PROMETHEUS.contains(&label.as_str()));
            let is_there = exposed.series(&mention.name).any(|(labels, _)| needed().all(|it| labels.contains_key(it)));
            assert!(is_there, "{place} finds no {mention:?}");
        }
    }
    for metric in ALL.iter().filter(|metric| metric.kind == MetricKind::Histogram) {
        let name = format!("{}_bucket", metric.name);
        let bounds: BTreeSet<_> = exposed.series(&name).map(|(labels, _)| number(&labels["le"]).to_bits()).collect();
        let expected = metric.buckets().iter().chain(&[f64::INFINITY]).map(|bound| bound.to_bits());
        assert_eq!(bounds, expected.collect(), "the buckets of {}", metric.name);
    }
    // The rules join counters with this gauge, so their labels must be equal.
    let labels = |name| exposed.series(name).map(|(labels, _)| labels).collect::<Vec<_>>();
    assert_eq!(labels("idem_takeovers_total"), labels("idem_counted_since_seconds"));

    let values = |name| exposed.series(name).map(|(_, value)| value.to_string()).collect::<Vec<_>>();
    assert_eq!(values("idem_duplicates_suppressed_total"), ["2"]);
    assert_eq!(values("idem_mismatches_total"), ["1"]);
    assert_eq!(values("idem_body_seconds_count"), ["2"]);
    // `increase` misses the first event of a series that did not start at zero.
    assert_eq!(values("idem_takeovers_total"), ["0"]);
    // These are incremented and decremented, through several handles.
    assert_eq!(values("idem_in_flight"), ["2"]);
    assert_eq!(values("idem_connections"), ["2"]);
}

#[test]
fn the_prometheus_crate_exposes_what_the_dashboard_queries() {
    let registry = Registry::new();
    let recorder = recipes::prometheus::recorder(&registry).unwrap();
    let _recording = metrics_024::set_default_local_recorder(&recorder);
    assert_satisfies_the_dashboard(&scrape(&registry));
}

#[test]
fn opentelemetry_exposes_what_the_dashboard_queries() {
    let registry = Registry::new();
    let exporter = opentelemetry_prometheus::exporter().with_registry(registry.clone()).build().unwrap();
    let provider = SdkMeterProvider::builder().with_view(recipes::opentelemetry::view).with_reader(exporter).build();
    let recorder = recipes::opentelemetry::recorder(&provider);
    let _recording = metrics::set_default_local_recorder(&recorder);
    assert_satisfies_the_dashboard(&scrape(&registry));
}

/// An OTLP receiver appends a metric's unit to its name, and `_total` if it is a cumulative, monotonic sum.
#[test]
fn opentelemetry_pushes_what_an_otlp_receiver_translates_to_the_same_names() {
    let exporter = InMemoryMetricExporter::default();
    let builder = SdkMeterProvider::builder().with_view(recipes::opentelemetry::view);
    let provider = builder.with_periodic_exporter(exporter.clone()).build();
    let recorder = recipes::opentelemetry::recorder(&provider);
    let _recording = metrics::set_default_local_recorder(&recorder);
    // The second export follows no change, and must still have every metric.
    exercise(|| provider.force_flush().and_then(|()| provider.force_flush())).unwrap();
    let exports = exporter.get_finished_metrics().unwrap();
    let pushed = exports.last().unwrap().scope_metrics().flat_map(ScopeMetrics::metrics);
    let translated = pushed.map(|metric| {
        assert_eq!(metric.unit(), "", "{}", metric.name());
        let name = metric.name().to_owned();
        match metric.data() {
            AggregatedMetrics::U64(MetricData::Sum(sum))
                if sum.is_monotonic() && sum.temporality() == Temporality::Cumulative =>
            {
                (name + "_total", MetricKind::Counter)
            }
            AggregatedMetrics::F64(MetricData::Gauge(_)) => (name, MetricKind::Gauge),
            AggregatedMetrics::F64(MetricData::Histogram(_)) => (name, MetricKind::Histogram),
            other => panic!("{name} is {other:?}"),
        }
    });
    let expected: BTreeMap<_, _> = ALL.iter().map(|metric| (metric.name.to_owned(), metric.kind)).collect();
    assert_eq!(translated.collect::<BTreeMap<_, _>>(), expected);
}
