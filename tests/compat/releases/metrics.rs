//! The metrics that users' dashboards and alerts query.

use idem::metrics::MetricKind::{self, Counter, Gauge, Histogram};

/// The name, kind and labels of each released metric.
const RELEASED: &[(&str, MetricKind, &[&str])] = &[
    ("idem_calls_total", Counter, &["operation", "outcome"]),
    ("idem_duplicates_suppressed_total", Counter, &["operation"]),
    ("idem_late_duplicates_total", Counter, &["operation"]),
    ("idem_conflicts_total", Counter, &["operation"]),
    ("idem_mismatches_total", Counter, &["operation"]),
    ("idem_retries_total", Counter, &["operation"]),
    ("idem_takeovers_total", Counter, &["operation"]),
    ("idem_leases_lost_total", Counter, &["operation"]),
    ("idem_lost_records_total", Counter, &["operation"]),
    ("idem_unknown_outcomes_total", Counter, &["operation"]),
    ("idem_recovery_reruns_total", Counter, &["operation"]),
    ("idem_stuck_recoveries_total", Counter, &["operation"]),
    ("idem_exhausted_total", Counter, &["operation"]),
    ("idem_unrecorded_total", Counter, &["operation"]),
    ("idem_not_durable_total", Counter, &["operation", "op"]),
    ("idem_unprotected_total", Counter, &["operation"]),
    ("idem_fallback_hits_total", Counter, &["operation"]),
    ("idem_undecodable_total", Counter, &["operation"]),
    ("idem_lossy_results_total", Counter, &["operation"]),
    ("idem_store_errors_total", Counter, &["operation", "op", "kind"]),
    ("idem_store_incidents_total", Counter, &["reason"]),
    ("idem_evicted_records_total", Counter, &[]),
    ("idem_store_seconds", Histogram, &["op"]),
    ("idem_admission_wait_seconds", Histogram, &["operation"]),
    ("idem_body_seconds", Histogram, &["operation"]),
    ("idem_wait_seconds", Histogram, &["operation"]),
    ("idem_duplicate_age_seconds", Histogram, &["operation"]),
    ("idem_lease_left_seconds", Histogram, &["operation"]),
    ("idem_result_bytes", Histogram, &["operation"]),
    ("idem_renewer_lag_seconds", Histogram, &[]),
    ("idem_in_flight", Gauge, &["operation"]),
    ("idem_oldest_running_seconds", Gauge, &["operation"]),
    ("idem_counted_since_seconds", Gauge, &["operation"]),
    ("idem_recovery_wait_seconds", Gauge, &["operation"]),
    ("idem_connections", Gauge, &[]),
    ("idem_sampler_up", Gauge, &[]),
    ("idem_sampler_starting", Gauge, &[]),
    ("idem_records", Gauge, &["operation", "status"]),
    ("idem_oldest_unresolved_seconds", Gauge, &["operation"]),
    ("idem_oldest_in_flight_seconds", Gauge, &["operation"]),
    ("idem_most_attempts", Gauge, &["operation"]),
    ("idem_queue_messages_total", Counter, &["queue", "disposition"]),
    ("idem_queue_dead_letters_total", Counter, &["queue", "reason"]),
    ("idem_queue_paused", Gauge, &["queue"]),
    ("idem_queue_oldest_handler_seconds", Gauge, &["queue"]),
    ("idem_outbox_oldest_seconds", Gauge, &[]),
];

#[test]
fn metrics_keep_their_names_kinds_and_labels() {
    for &(name, kind, labels) in RELEASED {
        let metric = idem::metrics::ALL.iter().find(|metric| metric.name == name).expect(name);
        assert_eq!((metric.kind, metric.labels), (kind, labels), "{name}");
    }
}
