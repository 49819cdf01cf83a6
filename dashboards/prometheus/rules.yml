# Recording rules for idem: the ratios and the rare events that its dashboard and alerts look at. By job, so that
# services which share a Prometheus stay apart. docs/observability.md says what the metrics mean.
groups:
  - name: idem-ratios
    interval: 15s
    rules:
      # Of all calls, those that were answered from a kept result.
      - record: idem:duplicate:ratio_rate5m
        expr: >-
          sum by (job, operation) (rate(idem_duplicates_suppressed_total[5m]))
          / (sum by (job, operation) (rate(idem_calls_total[5m])) > 0)
      # Of the bodies that ran, those that ran after an earlier attempt had given up.
      - record: idem:retry:ratio_rate5m
        expr: >-
          sum by (job, operation) (rate(idem_retries_total[5m]))
          / (sum by (job, operation) (rate(idem_calls_total{outcome=~"executed|failed|unknown"}[5m])) > 0)
      # Of all calls, those that were refused because another one was in flight.
      - record: idem:conflict:ratio_rate5m
        expr: >-
          sum by (job, operation) (rate(idem_conflicts_total[5m]))
          / (sum by (job, operation) (rate(idem_calls_total[5m])) > 0)
  # What is so rare that each one matters: how many there were within 15 minutes, at least. The first call of a new
  # worker may be the one that takes over from the worker that died, and `increase()` does not see what a series begins
  # with. So of a process that began to count within that time, all it has counted is new.
  - name: idem-events
    interval: 15s
    rules:
      - record: idem:takeovers:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_takeovers_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_takeovers_total[15m]))
      - record: idem:leases_lost:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_leases_lost_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_leases_lost_total[15m]))
      - record: idem:lost_records:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_lost_records_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_lost_records_total[15m]))
      - record: idem:unrecorded:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_unrecorded_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unrecorded_total[15m]))
      - record: idem:not_durable:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_not_durable_total[15m])
          and ignoring (op) last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_not_durable_total[15m]))
      - record: idem:unprotected:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_unprotected_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unprotected_total[15m]))
      - record: idem:undecodable:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_undecodable_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_undecodable_total[15m]))
      - record: idem:unknown_outcomes:count15m
        expr: >-
          sum by (job, operation) (
          (last_over_time(idem_unknown_outcomes_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unknown_outcomes_total[15m]))
