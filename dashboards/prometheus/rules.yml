# Recording rules for idem's dashboard and alerts. docs/observability.md describes the metrics.
#
# Aggregations remove only the labels that identify a process, so those of your services and environments remain. If
# your processes have other such labels, drop them when scraping, or add them wherever `instance` is listed here and in
# alerts.yml.
groups:
  - name: idem-ratios
    interval: 15s
    rules:
      - record: idem:duplicates:rate5m
        expr: sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (rate(idem_duplicates_suppressed_total[5m]))
      # The share of calls that received a stored result.
      - record: idem:duplicate:ratio_rate5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (rate(idem_duplicates_suppressed_total[5m]))
          / (sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (rate(idem_calls_total[5m])) > 0)
      # The share of executions that followed a failed attempt.
      - record: idem:retry:ratio_rate5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (rate(idem_retries_total[5m]))
          / (sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (rate(idem_calls_total{outcome=~"executed|failed|unknown"}[5m])) > 0)
      # The share of calls that failed because another call was in flight.
      - record: idem:conflict:ratio_rate5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (rate(idem_conflicts_total[5m]))
          / (sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (rate(idem_calls_total[5m])) > 0)
  - name: idem-health
    interval: 15s
    rules:
      # Requests per second between the last two scrapes of each live process, except those of the sampler.
      - record: idem:store_requests:irate
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (irate(idem_store_seconds_count{op!="list"}[5m]) and idem_store_seconds_count)
      # The share of those requests that failed. A service that has sent none keeps its previous value, so that an
      # outage is noticed at any call rate, and ends with the first requests that succeed.
      - record: idem:store_error:ratio
        expr: >-
          clamp_max(
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, operation, kind) (irate(idem_store_errors_total[5m]) and idem_store_errors_total)
          / idem:store_requests:irate, 1) >= 0
          or idem:store_error:ratio and ignoring (op) sum without (op) (idem:store_requests:irate) == 0
      # 1 if a sampler of the service works. 0 if none does, or if its last one disappeared less than a day ago.
      - record: idem:sampler:up
        expr: >-
          max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_sampler_up)
          or 0 * max without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_sampler_up[24h]))
          unless on (job, cluster, namespace, env, environment, container, app, app_kubernetes_io_name) idem_sampler_up
      # 1 if the service has a sampler that is not stale. The second half is the condition of IdemSamplerStale. Readers
      # look back three minutes, which covers a deploy as that alert's `for` does.
      - record: idem:sampler:watching
        expr: >-
          group without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_sampler_up[15m]))
          unless (idem:sampler:up == 0
          unless (max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_sampler_starting) == 1
          unless (max_over_time(idem:sampler:up[58m]) == 0 and idem:sampler:up offset 58m)))
      # How long an operation with `recover_after` waits. It is 0 while any process runs the operation without that gauge.
      - record: idem:recovery_wait:seconds
        expr: >-
          min without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_recovery_wait_seconds or 0 * idem_counted_since_seconds)
          and group without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_recovery_wait_seconds[24h]))
      # Keeps its last value while no sampler works.
      - record: idem:oldest_unresolved:seconds
        expr: >-
          max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_oldest_unresolved_seconds unless ignoring (operation) idem_sampler_up == 0)
          or idem:oldest_unresolved:seconds and ignoring (operation) idem:sampler:up == 0
      # Since when the sampler has seen both an unknown outcome and a fifth attempt of an operation with `recover_after`.
      # The ranges bridge a deploy, and a sample during a retry.
      - record: idem:unsettled_since:seconds
        expr: >-
          (idem:unsettled_since:seconds or time() + 0 * idem:oldest_unresolved:seconds)
          and max_over_time(idem:oldest_unresolved:seconds[2m]) > 0
          and max without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_most_attempts[2m])) >= 5
          and last_over_time(idem:recovery_wait:seconds[24h]) > 0
      # The condition of IdemCallStuck, in a process that has begun a recovery under `recover_after`.
      - record: idem:hung_recovery:seconds
        expr: >-
          max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_oldest_running_seconds > 300 and idem_recovery_wait_seconds and idem_takeovers_total > 0)
          unless sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_body_seconds_sum[48h]))
          / sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_body_seconds_count[48h])) > 120
  # The minimum number of rare events in the last 15 minutes. The first call of a new process may be the one that takes
  # over from a dead one, and `increase` ignores a series' first value. Everything that a new process has counted is
  # therefore new.
  - name: idem-events
    interval: 15s
    rules:
      # Each process whose unknown outcomes need no operator: a retry settles them, and the sampler notices if none comes.
      # The second line excludes a process that was rolled back under the same labels.
      - record: idem:self_settling:info
        expr: >-
          sgn(last_over_time(idem_recovery_wait_seconds[15m]))
          unless (idem_counted_since_seconds unless idem_recovery_wait_seconds)
          and ignoring (instance, pod, node, pod_template_hash, controller_revision_hash, operation) last_over_time(idem:sampler:watching[3m])
      # The next two rules exist only for operations with `recover_after`. Where they do, they replace the plain counts, so
      # they must be evaluated before those. This one omits the unknown outcomes of self-settling processes.
      - record: idem:blocking_outcomes:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          0 * idem:self_settling:info
          or (last_over_time(idem_unknown_outcomes_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unknown_outcomes_total[15m]))
          and group without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_recovery_wait_seconds[15m]))
      # Of a self-settling process, this counts only the takeovers that ran the body again.
      - record: idem:repeating_takeovers:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          ((last_over_time(idem_recovery_reruns_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_recovery_reruns_total[15m])
          or 0 * last_over_time(idem_recovery_reruns_total[15m]))
          and idem:self_settling:info
          or (last_over_time(idem_takeovers_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_takeovers_total[15m]))
          and group without (instance, pod, node, pod_template_hash, controller_revision_hash) (last_over_time(idem_recovery_wait_seconds[15m]))
      - record: idem:stuck_recoveries:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_stuck_recoveries_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_stuck_recoveries_total[15m]))
      # Calls that have failed with UnknownOutcome in spite of `recover_after`.
      - record: idem:blocked_recoveries:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (
          ((last_over_time(idem_calls_total{outcome="unknown_outcome"}[15m])
          and ignoring (outcome) last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_calls_total{outcome="unknown_outcome"}[15m]))
          and ignoring (outcome) last_over_time(idem_recovery_wait_seconds[15m]))
      - record: idem:takeovers:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_takeovers_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_takeovers_total[15m]))
      - record: idem:leases_lost:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_leases_lost_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_leases_lost_total[15m]))
      - record: idem:lost_records:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_lost_records_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_lost_records_total[15m]))
      - record: idem:unrecorded:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_unrecorded_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unrecorded_total[15m]))
      - record: idem:not_durable:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, op) (
          (last_over_time(idem_not_durable_total[15m])
          and ignoring (op) last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_not_durable_total[15m]))
      - record: idem:unprotected:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_unprotected_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unprotected_total[15m]))
      - record: idem:undecodable:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_undecodable_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_undecodable_total[15m]))
      - record: idem:unknown_outcomes:count15m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          (last_over_time(idem_unknown_outcomes_total[15m])
          and last_over_time(idem_counted_since_seconds[15m]) > time() - 900) > 0
          or increase(idem_unknown_outcomes_total[15m]))
  # Calls, including the first ones of each process. A series that began within the window counts in full. If a restart
  # has reset it, `increase` covers both processes and is used instead.
  - name: idem-calls
    interval: 15s
    rules:
      # Estimates for the last 5 minutes, from which the dashboard computes its ratios.
      - record: idem:calls:count5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (
          last_over_time(idem_calls_total[5m])
          and ignoring (outcome) last_over_time(idem_counted_since_seconds[5m]) > time() - 300
          unless resets(idem_calls_total[5m]) > 0
          or increase(idem_calls_total[5m]))
      - record: idem:duplicates:count5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          last_over_time(idem_duplicates_suppressed_total[5m])
          and last_over_time(idem_counted_since_seconds[5m]) > time() - 300
          unless resets(idem_duplicates_suppressed_total[5m]) > 0
          or increase(idem_duplicates_suppressed_total[5m]))
      - record: idem:conflicts:count5m
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          last_over_time(idem_conflicts_total[5m])
          and last_over_time(idem_counted_since_seconds[5m]) > time() - 300
          unless resets(idem_conflicts_total[5m]) > 0
          or increase(idem_conflicts_total[5m]))
      # Minimums for the last hour. `increase` extends the n - 1 intervals between n samples by fewer than 3, so
      # multiplying it by (n - 1) / (n + 2) removes all that it may have extrapolated.
      - record: idem:calls:count1h
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (
          last_over_time(idem_calls_total[1h])
          and ignoring (outcome) last_over_time(idem_counted_since_seconds[1h]) > time() - 3600
          unless resets(idem_calls_total[1h]) > 0
          or ceil(increase(idem_calls_total[1h])
          * (1 - 3 / (count_over_time(idem_calls_total[1h]) + 2))))
      - record: idem:duplicates:count1h
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          last_over_time(idem_duplicates_suppressed_total[1h])
          and last_over_time(idem_counted_since_seconds[1h]) > time() - 3600
          unless resets(idem_duplicates_suppressed_total[1h]) > 0
          or ceil(increase(idem_duplicates_suppressed_total[1h])
          * (1 - 3 / (count_over_time(idem_duplicates_suppressed_total[1h]) + 2))))
      - record: idem:conflicts:count1h
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
          last_over_time(idem_conflicts_total[1h])
          and last_over_time(idem_counted_since_seconds[1h]) > time() - 3600
          unless resets(idem_conflicts_total[1h]) > 0
          or ceil(increase(idem_conflicts_total[1h])
          * (1 - 3 / (count_over_time(idem_conflicts_total[1h]) + 2))))
