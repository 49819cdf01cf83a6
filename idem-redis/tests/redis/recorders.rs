//! Metrics reach recorders of each supported version of `metrics`. The other modules use version 0.25.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::metrics::{ALL, CALLS, COUNTED_SINCE_SECONDS, LEASE_LEFT_SECONDS, MetricKind, buckets};
use idem::{Engine, Error, ErrorKind};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use metrics_util_020::debugging::{DebugValue, DebuggingRecorder};
use tokio::time::{sleep, timeout};

use crate::support::{engine, kind, server};

fn exporter() -> PrometheusBuilder {
    buckets().fold(PrometheusBuilder::new(), |exporter, (name, buckets)| {
        exporter.set_buckets_for_metric(Matcher::Full(name.into()), buckets).expect("buckets")
    })
}

async fn pay(engine: &Engine, operation: &'static str, cents: u32) -> Result<(), Error> {
    engine.operation(operation).key("order").fingerprint(&cents).run(async |_| Ok(())).await
}

fn value(recorder: &PrometheusRecorder, series: &str) -> Option<f64> {
    let text = recorder.handle().render();
    text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}

#[tokio::test]
async fn a_recorder_of_version_0_25_receives_the_metrics_of_the_engine_and_the_store() {
    let recorder = exporter().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let server = server();
    let engine = engine(&server);
    for _ in 0..2 {
        pay(&engine, "pay", 1).await.expect("paid");
        assert_eq!(kind(pay(&engine, "pay", 2).await), ErrorKind::Mismatch);
    }

    for (series, expected) in [
        (r#"idem_calls_total{operation="pay",outcome="executed"}"#, 1.0),
        (r#"idem_calls_total{operation="pay",outcome="replayed"}"#, 1.0),
        (r#"idem_calls_total{operation="pay",outcome="mismatch"}"#, 2.0),
        (r#"idem_conflicts_total{operation="pay"}"#, 0.0),
        (r#"idem_in_flight{operation="pay"}"#, 0.0),
        (r#"idem_result_bytes_bucket{operation="pay",le="64"}"#, 1.0),
        (r#"idem_store_incidents_total{reason="restart"}"#, 0.0),
    ] {
        assert_eq!(value(&recorder, series), Some(expected), "{series}");
    }
    assert!(value(&recorder, "idem_connections") >= Some(1.0));
    let text = recorder.handle().render();
    assert!(text.contains("# HELP idem_calls_total Finished calls, by outcome.\n"), "{text}");
    assert!(!text.contains(" summary\n"), "{text}");
}

#[test]
fn every_histogram_has_buckets() {
    let histograms = ALL.iter().filter(|metric| metric.kind == MetricKind::Histogram).map(|metric| metric.name);
    let with_buckets = buckets().filter(|(_, bounds)| !bounds.is_empty()).map(|(name, _)| name);
    assert_eq!(with_buckets.collect::<BTreeSet<_>>(), histograms.collect());
}

#[tokio::test]
async fn a_late_recorder_of_the_other_version_does_not_disturb_the_first() {
    let first = DebuggingRecorder::new();
    let late = exporter().build_recorder();
    let _guard = metrics_024::set_default_local_recorder(&first);
    // A snapshot resets the recorder's values.
    let snapshot = || {
        let mut calls = 0;
        let mut since = 0.0;
        for (key, .., value) in first.snapshotter().snapshot().into_vec() {
            match (key.key().name(), value) {
                (CALLS, DebugValue::Counter(count)) => calls += count,
                (COUNTED_SINCE_SECONDS, DebugValue::Gauge(seconds)) => since = seconds.0,
                _ => {}
            }
        }
        (calls, since)
    };
    let engine = Engine::in_memory();
    pay(&engine, "both", 1).await.expect("paid");
    let (_, since) = snapshot();

    let _guard = metrics::set_default_local_recorder(&late);
    pay(&engine, "both", 1).await.expect("a replay");
    assert_eq!(snapshot(), (1, since));
    assert_eq!(value(&late, r#"idem_calls_total{operation="both",outcome="executed"}"#), Some(0.0));
    assert_eq!(value(&late, r#"idem_calls_total{operation="both",outcome="replayed"}"#), Some(1.0));
    assert!(value(&late, r#"idem_counted_since_seconds{operation="both"}"#) >= Some(since));
}

#[tokio::test]
async fn every_documented_outcome_starts_at_zero() {
    let recorder = exporter().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    pay(&Engine::in_memory(), "pay", 1).await.expect("paid");
    let page = include_str!("../../../idem-core/src/metrics.md");
    let table = page.split("\n# ").find(|section| section.starts_with("Outcomes")).expect("the section");
    let cells = table.lines().filter_map(|row| row.strip_prefix("| ")?.split(" |").next());
    let outcomes: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    assert!(outcomes.contains(&"panicked"));
    // A call without an engine has no instruments to register.
    for outcome in outcomes.into_iter().filter(|outcome| !["executed", "no_engine"].contains(outcome)) {
        let series = format!(r#"idem_calls_total{{operation="pay",outcome="{outcome}"}}"#);
        assert_eq!(value(&recorder, &series), Some(0.0), "{outcome}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_oldest_running_body_is_reported_without_a_sampler() {
    let recorder = exporter().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let engine = Engine::in_memory();
    let minutes = |count: u64| sleep(Duration::from_secs(60 * count));
    let run = async |key: u64, start, length| {
        minutes(start).await;
        let body = async |_| {
            minutes(length).await;
            Ok::<_, Error>(())
        };
        engine.operation("export").key_only(&key).run(body).await.expect("it runs");
    };
    let oldest = async |at| {
        minutes(at).await;
        let seconds = value(&recorder, r#"idem_oldest_running_seconds{operation="export"}"#).expect("the gauge");
        (seconds / 60.0).round().to_string()
    };
    let ((), (), both, second, none) = tokio::join!(run(1, 0, 10), run(2, 6, 8), oldest(9), oldest(11), oldest(15));
    assert_eq!([both, second, none], ["9", "5", "0"]);
}

#[tokio::test]
async fn a_sampler_that_fails_or_stops_is_not_up() {
    let recorder = exporter().build_recorder();
    let _guard = metrics::set_default_local_recorder(&recorder);
    let server = server();
    let engine = engine(&server);
    let becomes = async |expected| {
        let waiting = async {
            while value(&recorder, "idem_sampler_up") != Some(expected) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_mins(2), waiting).await.expect("the gauge changes");
    };
    let sampler = engine.sample(Duration::from_secs(1));
    for (permission, expected) in [("+scan", 1.0), ("-scan", 0.0), ("+scan", 1.0)] {
        server.accepts(&["ACL", "SETUSER", "default", permission]).expect("ACL");
        becomes(expected).await;
    }
    drop(sampler);
    becomes(0.0).await;
}

#[test]
fn a_bucket_boundary_is_close_below_the_default_lease() {
    let (_, bounds) = buckets().find(|(name, _)| *name == LEASE_LEFT_SECONDS).expect("the histogram");
    assert!(bounds.iter().any(|bound| (28.5..30.0).contains(bound)));
}
