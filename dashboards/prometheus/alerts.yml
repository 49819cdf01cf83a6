# Prometheus alerts for idem. They require rules.yml. The runbook is in dashboards/runbook.md.
#
# An alert is `critical` if a side effect may be repeated or an operator must intervene. Adjust three thresholds to your
# policy: 30 s (the default lease), 5 s (half its renewal interval) and 300 s (how long a call may run or an outcome
# stay unknown).
groups:
  - name: idem-repeats
    interval: 15s
    rules:
      - alert: IdemDuplicatesZero
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_duplicates_suppressed_total[6h])) == 0
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(idem_calls_total[6h])) > 300
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: No duplicates of {{ $labels.operation }} detected for hours
          description: >-
            At-least-once delivery normally produces some duplicates. If a deploy changed the key, or clients generate a
            new key for each retry, duplicates are running again undetected.
          action: >-
            Compare the keys of two deliveries of one message. Silence this alert for operations that are never retried.
          runbook: dashboards/runbook.md#idemduplicateszero
      # Compares with the lower quartile of the last day, which bursts of duplicates don't raise. Both the number and
      # the share must drop, so that a quiet period or a batch of new work is not enough.
      - alert: IdemDuplicatesDropped
        expr: >-
          idem:duplicates:rate5m < 0.2 * quantile_over_time(0.25, idem:duplicates:rate5m[24h] offset 10m)
          and idem:duplicate:ratio_rate5m < 0.2 * quantile_over_time(0.25, idem:duplicate:ratio_rate5m[24h] offset 10m)
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(idem_calls_total{outcome="executed"}[5m]))
          * quantile_over_time(0.25, idem:duplicate:ratio_rate5m[24h] offset 10m) > 15
          unless sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(idem_calls_total{outcome="store_error"}[5m])) > 15
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Duplicates of {{ $labels.operation }} have dropped far below their usual level
          description: >-
            If a deploy changed the key, or clients now generate a new key for each retry, duplicates are running again
            undetected.
          action: Compare the keys of two deliveries of one message, and check the latest deploys of the service and its clients.
          runbook: dashboards/runbook.md#idemduplicatesdropped
      - alert: IdemDuplicateAge
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_late_duplicates_total[1h]))
          / (sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_duplicates_suppressed_total[1h])) > 0) > 0.01
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_late_duplicates_total[24h])) > 1.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Duplicates of {{ $labels.operation }} arrive near the end of the retention period
          description: >-
            {{ $value | humanizePercentage }} of duplicates arrived in the last quarter of the retention period. A
            duplicate that arrives after the record has expired runs again.
          action: Increase the retention to cover the clients' retry window, or shorten that window.
          runbook: dashboards/runbook.md#idemduplicateage
      - alert: IdemRetries
        expr: >-
          idem:retry:ratio_rate5m > 0.10
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_retries_total[15m])) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of executions of {{ $labels.operation }} are retries after an error"
          description: Each retry repeats any side effects that the failed attempt had already performed.
          action: Check the operation's errors in the application log. The "failed" outcome shows when they started.
          runbook: dashboards/runbook.md#idemretries
      - alert: IdemConflicts
        expr: >-
          idem:conflict:ratio_rate5m > 0.20
          unless histogram_quantile(0.5, sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (rate(idem_body_seconds_bucket[24h]))) > 30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls to {{ $labels.operation }} conflict with a call in flight"
          description: >-
            Clients retry before the original call finishes, or several consumers receive the same message at once.
          action: Compare the execution time with the clients' timeout, and make clients honor Retry-After.
          runbook: dashboards/runbook.md#idemconflicts
      - alert: IdemMismatches
        expr: sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_mismatches_total[15m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Keys of {{ $labels.operation }} are being reused with different arguments
          description: >-
            These calls fail with Mismatch. Either a client uses one key for two requests, or the fingerprint includes
            an argument that changes between retries, such as a timestamp or trace ID.
          action: Find the argument that differs, and skip it if it is not part of the logical request.
          runbook: dashboards/runbook.md#idemmismatches
      - alert: IdemUndecodable
        expr: idem:undecodable:count15m > 0
        labels: {severity: critical}
        annotations:
          summary: Stored results of {{ $labels.operation }} cannot be decoded
          description: >-
            Duplicates fail until the record expires, and the function does not run again. The usual cause is a deploy
            that changed the return type.
          action: Roll back the deploy, or configure a `migrate` function that converts the old format.
          runbook: dashboards/runbook.md#idemundecodable
      - alert: IdemRefused
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(
          idem_calls_total{outcome=~"no_engine|config|invalid_key|corrupt|result_not_kept|exhausted"}[15m]))
          / (sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(idem_calls_total[15m])) > 0) > 0.01
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash, outcome) (increase(
          idem_calls_total{outcome=~"no_engine|config|invalid_key|corrupt|result_not_kept|exhausted"}[1h])) > 4.5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of calls to {{ $labels.operation }} fail with a non-retryable error"
          description: >-
            The cause is a missing engine, invalid configuration, an invalid key, a corrupt record, a result that could
            not be stored, or the attempt limit.
          action: Group idem_calls_total by `outcome` and follow the runbook entry for that outcome.
          runbook: dashboards/runbook.md#idemrefused
  - name: idem-crashes
    interval: 15s
    rules:
      # In this alert and the next, the first term exists only for operations with `recover_after`. Its range keeps the
      # second term from applying for a moment when both series end.
      - alert: IdemTakeovers
        expr: (last_over_time(idem:repeating_takeovers:count15m[2m]) or idem:takeovers:count15m) > 0
        labels: {severity: warning}
        annotations:
          summary: Crashed attempts of {{ $labels.operation }} were taken over
          description: >-
            A call was cancelled or panicked, or its process died or froze. With `recover_after`, a lookup found nothing
            and the body ran again. If the side effect had already happened, the takeover may have repeated it.
          action: >-
            Check the "dropped" and "panicked" outcomes, then look for killed processes. Reconcile the side effects of
            the takeovers in the log.
          runbook: dashboards/runbook.md#idemtakeovers
      - alert: IdemUnknownOutcomes
        expr: (last_over_time(idem:blocking_outcomes:count15m[2m]) or idem:unknown_outcomes:count15m) > 0
        labels: {severity: critical}
        annotations:
          summary: Calls to {{ $labels.operation }} found or recorded an unknown outcome
          description: >-
            An attempt crashed or returned an unclassified error under `at_most_once`, crashed under OnCrash::Refuse, or
            returned an `unknown` error. Its key is blocked until an operator or `recover` resolves it, or the record
            expires.
          action: >-
            If the operation has `recover_after`, retry the call instead of resolving it, because rejecting a pending
            request can pay twice. Otherwise, list the unresolved records, check the downstream system, and resolve each.
          runbook: dashboards/runbook.md#idemunknownoutcomes
      # The second line covers a job that is not scraped, and the third keeps the alert firing between retries.
      - alert: IdemRecoveryStuck
        expr: >-
          idem:stuck_recoveries:count15m > 0 or idem:blocked_recoveries:count15m > 0 or idem:hung_recovery:seconds
          or time() - idem:unsettled_since:seconds > 600 + last_over_time(idem:recovery_wait:seconds[24h])
          or idem:unsettled_since:seconds and ignoring (alertname, alertstate, severity) ALERTS{alertname="IdemRecoveryStuck"}
        labels: {severity: critical}
        annotations:
          summary: Recovery of {{ $labels.operation }} keeps failing
          description: >-
            Retries are not settling an unknown outcome in spite of `recover_after`. A key has failed its fifth attempt, its
            lookup hangs, panics or is cancelled, or an operator has blocked it.
          action: >-
            Fix the error in the application log, and let the call retry. Rejecting a pending request can pay twice. If
            retries cannot settle it, stop the job, let one wait pass, ask the provider, and only then resolve it.
          runbook: dashboards/runbook.md#idemrecoverystuck
      # With `recover_after`, the threshold starts after the wait, unless the sampler is stale.
      - alert: IdemUnresolved
        expr: >-
          idem:oldest_unresolved:seconds > 300
          unless (idem:oldest_unresolved:seconds <= 300 + last_over_time(idem:recovery_wait:seconds[24h])
          and ignoring (operation) last_over_time(idem:sampler:watching[3m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: An outcome of {{ $labels.operation }} has been unknown for {{ $value | humanizeDuration }}
          description: >-
            An attempt crashed or its outcome is unknown, and neither a retry nor an operator has resolved it. With
            `recover_after`, this usually means that nothing retries the call.
          action: >-
            If the operation has `recover_after`, retry the call instead of resolving it, because rejecting a pending
            request can pay twice. Otherwise, list the unresolved records, check the downstream system, and resolve each.
          runbook: dashboards/runbook.md#idemunresolved
      # A first sample takes minutes on a large store. It is exempt until no sample has ended for an hour, including `for`.
      - alert: IdemSamplerStale
        expr: >-
          idem:sampler:up == 0
          unless (max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_sampler_starting) == 1
          unless (max_over_time(idem:sampler:up[58m]) == 0 and idem:sampler:up offset 58m))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: No sampler of {{ $labels.job }} is working
          description: >-
            Its scans fail, its process has ended, or no first sample has finished within an hour. New unresolved outcomes
            go unnoticed, and IdemUnresolved keeps its last value.
          action: Check that a process calls Engine::sample, and look for its warning in the log.
          runbook: dashboards/runbook.md#idemsamplerstale
      # The second term exempts operations that normally run for minutes.
      - alert: IdemCallStuck
        expr: >-
          max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_oldest_running_seconds) > 300
          unless sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_body_seconds_sum[48h]))
          / sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_body_seconds_count[48h])) > 120
        labels: {severity: warning}
        annotations:
          summary: A call to {{ $labels.operation }} has been running for {{ $value | humanizeDuration }}
          description: Its lease is still being renewed, so its duplicates fail with a conflict and nothing takes it over.
          action: >-
            Look for a request without a timeout, and add one. If you can't, set both `max_run` and
            `cancel_on(Loss::Expired)`, because `max_run` alone leaves the body running.
          runbook: dashboards/runbook.md#idemcallstuck
      - alert: IdemLeasesLost
        expr: idem:leases_lost:count15m > 0
        labels: {severity: critical}
        annotations:
          summary: Running calls to {{ $labels.operation }} lost their lease
          description: >-
            A lease expired and another call took over while the first was still running. Both may have performed the
            side effect.
          action: Check for process pauses and store connectivity problems, and whether `max_run` is too short.
          runbook: dashboards/runbook.md#idemleaseslost
      - alert: IdemUnrecorded
        expr: idem:unrecorded:count15m > 0
        labels: {severity: critical}
        annotations:
          summary: Results of {{ $labels.operation }} could not be stored
          description: The function ran, but its outcome was not recorded, so a duplicate may run it again.
          action: Check that the store is reachable and has free memory. Pause retries of the attempts in the log.
          runbook: dashboards/runbook.md#idemunrecorded
  - name: idem-store
    interval: 15s
    rules:
      - alert: IdemNotDurable
        expr: idem:not_durable:count15m > 0
        labels: {severity: warning}
        annotations:
          summary: Writes of {{ $labels.operation }} are not reaching their durability level
          description: Calls fail without running, or return results that a failover or a host crash could lose.
          action: Check that every replica is connected and keeping up, and check the disk's fsync latency.
          runbook: dashboards/runbook.md#idemnotdurable
      - alert: IdemLostRecords
        expr: idem:lost_records:count15m > 0
        labels: {severity: critical}
        annotations:
          summary: The store is losing records of {{ $labels.operation }}
          description: >-
            In-flight records have disappeared. Completed records may have been lost too, in which case their duplicates
            run again undetected.
          action: Check for evictions, a flush, a failover, or a restart without persistence.
          runbook: dashboards/runbook.md#idemlostrecords
      - alert: IdemStoreIncidents
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_store_incidents_total[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: The store may have lost records ({{ $labels.reason }})
          description: The server restarted, failed over, evicted keys or was flushed. Duplicates of completed calls may run again.
          action: Check persistence and replication lag to determine what was lost, and pause retries until you know.
          runbook: dashboards/runbook.md#idemstoreincidents
      # Once it fires for a partial failure, one good scrape does not end it. If requests stop, it ends after six
      # minutes.
      - alert: IdemStoreErrors
        expr: >-
          (idem:store_error:ratio > 0.05
          or avg_over_time(idem:store_error:ratio[2m]) > 0.02 < 0.25
          and ignoring (alertname, alertstate, severity) ALERTS{alertname="IdemStoreErrors", alertstate="firing"})
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash, operation, kind) (increase(idem_store_errors_total[6m])) > 0
          and sum without (instance, pod, node, pod_template_hash, controller_revision_hash, operation, kind) (increase(idem_store_errors_total[30m])) > 1.5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.op }} requests to the store are failing"
          description: >-
            By default, calls fail without running. The `kind` label is "unavailable" if the server is down or rejects
            requests, and "ambiguous" if replies are lost or late.
          action: Check that the server is up, writable, has free memory, and replies within `store_timeout`.
          runbook: dashboards/runbook.md#idemstoreerrors
      - alert: IdemUnprotected
        expr: idem:unprotected:count15m > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.operation }} is running without deduplication"
          description: >-
            The store is unavailable and the policy is OnOutage::RunUnprotected. These calls are not recorded, so their
            duplicates run again even after the outage.
          action: Restore the store, then reconcile the calls that ran during the outage.
          runbook: dashboards/runbook.md#idemunprotected
      - alert: IdemRenewerLag
        expr: >-
          histogram_quantile(1, increase(idem_renewer_lag_seconds_bucket[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} renewed leases up to {{ $value | humanizeDuration }} late"
          description: >-
            The process is starved of CPU, or a function is blocking a current-thread runtime. If a lease expires,
            another call can take over while the first is still running.
          action: Add CPU capacity or move blocking work to `spawn_blocking`. Increase the lease in the meantime.
          runbook: dashboards/runbook.md#idemrenewerlag
      # The second term covers a new process, whose first value `increase` ignores. Its last line excludes a failed scrape.
      - alert: IdemDeadLetters
        expr: >-
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (increase(idem_queue_messages_total{disposition=~"dead_letter.*"}[15m])) > 0
          or sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (
            idem_queue_messages_total{disposition=~"dead_letter.*"}
            unless idem_queue_messages_total offset 15m
            unless idem_queue_messages_total == last_over_time(idem_queue_messages_total[1h] offset 15m)) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.queue }} has messages that cannot be processed ({{ $labels.disposition }})"
          description: A consumer dead-lettered messages, or failed to write to its dead-letter queue.
          action: Read the reason in the dead letters' headers, fix the cause, and redrive them.
          runbook: dashboards/runbook.md#idemdeadletters
      - alert: IdemQueuePaused
        expr: sum without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_queue_paused) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Consumers of {{ $labels.queue }} are paused"
          description: The store is unavailable, or no message parses. Messages stay in the queue.
          action: Check the store and the latest deploy.
          runbook: dashboards/runbook.md#idemqueuepaused
      - alert: IdemHandlerStuck
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_queue_oldest_handler_seconds) > 300
        labels: {severity: warning}
        annotations:
          summary: "A message of {{ $labels.queue }} has been stuck for more than five minutes"
          description: Its handler is still running, or it keeps failing and blocks its Kafka partition.
          action: Look for a blocked partition in the log, or else for a request without a timeout.
          runbook: dashboards/runbook.md#idemhandlerstuck
      - alert: IdemOutboxStalled
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash) (idem_outbox_oldest_seconds) > 300
        labels: {severity: critical}
        annotations:
          summary: "The oldest outbox row is {{ $value | humanizeDuration }} old"
          description: The relay cannot publish a row, cannot reach the database, or is falling behind.
          action: Read `last_error` in the outbox table, and check the broker.
          runbook: dashboards/runbook.md#idemoutboxstalled
