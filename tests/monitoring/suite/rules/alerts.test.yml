# Tests the shipped rules on synthetic series. Run it with `promtool test rules FILE`.
# Job "a" has the cause and fires after the alert's delay, and the other jobs stay below the threshold. For rare events,
# job "new" starts with one event. dev/demo/tests/dashboards/live.rs tests the rules on real metrics.
rule_files:
  - ../../../../dashboards/prometheus/rules.yml
  - ../../../../dashboards/prometheus/alerts.yml
evaluation_interval: 1m
tests:
  - name: IdemDuplicatesZero
    interval: 1m
    input_series:
      - {series: 'idem_calls_total{job="a",operation="o",outcome="executed"}', values: '0+10x600'}
      - {series: 'idem_duplicates_suppressed_total{job="a",operation="o"}', values: '0x600'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="executed"}', values: '0+10x600'}
      - {series: 'idem_duplicates_suppressed_total{job="b",operation="o"}', values: '0x60 1x540'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="executed"}', values: '0+0.75x600'}
      - {series: 'idem_duplicates_suppressed_total{job="c",operation="o"}', values: '0x600'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemDuplicatesZero", alertstate="firing"})', eval_time: 75m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemDuplicatesZero", alertstate="firing"})'
        eval_time: 390m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemDuplicateAge
    interval: 1m
    input_series:
      - {series: 'idem_late_duplicates_total{job="a",operation="o"}', values: '0+2x90'}
      - {series: 'idem_duplicates_suppressed_total{job="a",operation="o"}', values: '0+100x90'}
      - {series: 'idem_late_duplicates_total{job="b",operation="o"}', values: '0+1x90'}
      - {series: 'idem_duplicates_suppressed_total{job="b",operation="o"}', values: '0+200x90'}
      - {series: 'idem_late_duplicates_total{job="c",operation="o"}', values: '0x5 1x85'}
      - {series: 'idem_duplicates_suppressed_total{job="c",operation="o"}', values: '0+1x90'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemDuplicateAge", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemDuplicateAge", alertstate="firing"})'
        eval_time: 30m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemRetries
    interval: 1m
    input_series:
      - {series: 'idem_retries_total{job="a",operation="o"}', values: '0+11x60'}
      - {series: 'idem_calls_total{job="a",operation="o",outcome="executed"}', values: '0+89x60'}
      - {series: 'idem_calls_total{job="a",operation="o",outcome="failed"}', values: '0+11x60'}
      - {series: 'idem_retries_total{job="b",operation="o"}', values: '0+9x60'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="executed"}', values: '0+100x60'}
      - {series: 'idem_retries_total{job="c",operation="o"}', values: '0+0.25x60'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="failed"}', values: '0+1x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemRetries", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemRetries", alertstate="firing"})'
        eval_time: 30m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemConflicts
    interval: 1m
    input_series:
      - {series: 'idem_conflicts_total{job="a",operation="o"}', values: '0+21x60'}
      - {series: 'idem_calls_total{job="a",operation="o",outcome="executed"}', values: '0+79x60'}
      - {series: 'idem_calls_total{job="a",operation="o",outcome="conflict"}', values: '0+21x60'}
      - {series: 'idem_conflicts_total{job="b",operation="o"}', values: '0+19x60'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="executed"}', values: '0+81x60'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="conflict"}', values: '0+19x60'}
      - {series: 'idem_conflicts_total{job="c",operation="o"}', values: '0+21x60'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="executed"}', values: '0+79x60'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="conflict"}', values: '0+21x60'}
      - {series: 'idem_body_seconds_bucket{job="c",operation="o",le="30"}', values: '0x60'}
      - {series: 'idem_body_seconds_bucket{job="c",operation="o",le="1800"}', values: '0+1x60'}
      - {series: 'idem_body_seconds_bucket{job="c",operation="o",le="+Inf"}', values: '0+1x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemConflicts", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemConflicts", alertstate="firing"})'
        eval_time: 15m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemMismatches
    interval: 1m
    input_series:
      - {series: 'idem_mismatches_total{job="a",operation="o"}', values: '0+1x60'}
      - {series: 'idem_mismatches_total{job="b",operation="o"}', values: '0x5 1x54'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemMismatches", alertstate="firing"})', eval_time: 14m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemMismatches", alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemUndecodable
    interval: 1m
    input_series:
      - {series: 'idem_undecodable_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_undecodable_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_undecodable_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemUndecodable", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemUndecodable", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemUndecodable", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemRefused
    interval: 1m
    input_series:
      - {series: 'idem_calls_total{job="a",operation="o",outcome="executed"}', values: '0+98x60'}
      - {series: 'idem_calls_total{job="a",operation="o",outcome="invalid_key"}', values: '0+2x60'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="executed"}', values: '0+199x60'}
      - {series: 'idem_calls_total{job="b",operation="o",outcome="invalid_key"}', values: '0+1x60'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="executed"}', values: '0+1x60'}
      - {series: 'idem_calls_total{job="c",operation="o",outcome="invalid_key"}', values: '0x10 1 2 3 4x47'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemRefused", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemRefused", alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemTakeovers
    interval: 1m
    input_series:
      - {series: 'idem_takeovers_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_takeovers_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_takeovers_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemTakeovers", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemTakeovers", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemTakeovers", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemUnknownOutcomes
    interval: 1m
    input_series:
      - {series: 'idem_unknown_outcomes_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_unknown_outcomes_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_unknown_outcomes_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnknownOutcomes", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemUnknownOutcomes", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnknownOutcomes", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemUnresolved
    interval: 1m
    input_series:
      - {series: 'idem_oldest_unresolved_seconds{job="a",operation="o"}', values: '0+60x60'}
      - {series: 'idem_oldest_unresolved_seconds{job="b",operation="o"}', values: '0x20 1260x3 0x37'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnresolved", alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemUnresolved", alertstate="firing"})'
        eval_time: 25m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemLeasesLost
    interval: 1m
    input_series:
      - {series: 'idem_leases_lost_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_leases_lost_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_leases_lost_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemLeasesLost", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemLeasesLost", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemLeasesLost", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemUnrecorded
    interval: 1m
    input_series:
      - {series: 'idem_unrecorded_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_unrecorded_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_unrecorded_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnrecorded", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemUnrecorded", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnrecorded", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemNotDurable
    interval: 1m
    input_series:
      - {series: 'idem_not_durable_total{job="a",operation="o",op="claim"}', values: '0x10 1x50'}
      - {series: 'idem_not_durable_total{job="new",operation="o",op="claim"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_not_durable_total{job="b",operation="o",op="claim"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemNotDurable", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemNotDurable", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemNotDurable", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemLostRecords
    interval: 1m
    input_series:
      - {series: 'idem_lost_records_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_lost_records_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_lost_records_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemLostRecords", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemLostRecords", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemLostRecords", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemStoreIncidents
    interval: 1m
    input_series:
      - {series: 'idem_store_incidents_total{job="a",reason="restart"}', values: '0x10 1x50'}
      - {series: 'idem_store_incidents_total{job="b",reason="restart"}', values: '3x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemStoreIncidents", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemStoreIncidents", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemStoreErrors
    interval: 1m
    input_series:
      - {series: 'idem_store_errors_total{job="a",operation="o",op="claim",kind="unavailable"}', values: '0x10 1x9 2x9 3x9 4x9 5x9 6x9'}
      - {series: 'idem_store_seconds_count{job="a",op="claim"}', values: '0x10 1x9 2x9 3x9 4x9 5x9 6x9'}
      - {series: 'idem_store_errors_total{job="b",operation="o",op="claim",kind="unavailable"}', values: '0x10 1x4 2x45'}
      - {series: 'idem_store_seconds_count{job="b",op="claim"}', values: '0+60000x60'}
      - {series: 'idem_store_errors_total{job="c",operation="o",op="claim",kind="unavailable"}', values: '0x10 1x50'}
      - {series: 'idem_store_seconds_count{job="c",op="claim"}', values: '0x10 1x50'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemStoreErrors", alertstate="firing"})', eval_time: 20m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemStoreErrors", alertstate="firing"})'
        eval_time: 35m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemUnprotected
    interval: 1m
    input_series:
      - {series: 'idem_unprotected_total{job="a",operation="o"}', values: '0x10 1x50'}
      - {series: 'idem_unprotected_total{job="new",operation="o"}', values: '_x10 1x50'}
      - {series: 'idem_counted_since_seconds{job="new",operation="o"}', values: '_x10 590x50'}
      - {series: 'idem_unprotected_total{job="b",operation="o"}', values: '3x60'}
      - {series: 'idem_counted_since_seconds{job="b",operation="o"}', values: '-3600x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnprotected", alertstate="firing"})', eval_time: 9m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemUnprotected", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}, {labels: '{job="new"}', value: 1}]
      - {expr: 'count by (job) (ALERTS{alertname="IdemUnprotected", alertstate="firing"})', eval_time: 40m, exp_samples: []}
  - name: IdemRenewerLag
    interval: 1m
    input_series:
      - {series: 'idem_renewer_lag_seconds_bucket{job="a",instance="i",le="5"}', values: '0+4x60'}
      - {series: 'idem_renewer_lag_seconds_bucket{job="a",instance="i",le="10"}', values: '0+4x10 45+4x49'}
      - {series: 'idem_renewer_lag_seconds_bucket{job="a",instance="i",le="+Inf"}', values: '0+4x10 45+4x49'}
      - {series: 'idem_renewer_lag_seconds_bucket{job="b",instance="i",le="5"}', values: '0+4x60'}
      - {series: 'idem_renewer_lag_seconds_bucket{job="b",instance="i",le="10"}', values: '0+4x60'}
      - {series: 'idem_renewer_lag_seconds_bucket{job="b",instance="i",le="+Inf"}', values: '0+4x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemRenewerLag", alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemRenewerLag", alertstate="firing"})'
        eval_time: 12m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  # One instance crashes on every message, and takes over after each restart, so its counter is 1 at every scrape.
  - name: a crash loop
    interval: 15s
    input_series:
      - {series: 'idem_takeovers_total{job="a",instance="i",operation="o"}', values: '0x8 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4 stale _x3 1x4'}
      - {series: 'idem_counted_since_seconds{job="a",instance="i",operation="o"}', values: '0x8 stale _x3 190x4 stale _x3 325x4 stale _x3 460x4 stale _x3 595x4 stale _x3 730x4 stale _x3 865x4 stale _x3 1000x4 stale _x3 1135x4 stale _x3 1270x4 stale _x3 1405x4 stale _x3 1540x4 stale _x3 1675x4 stale _x3 1810x4 stale _x3 1945x4 stale _x3 2080x4 stale _x3 2215x4 stale _x3 2350x4 stale _x3 2485x4'}
    promql_expr_test:
      - expr: 'min_over_time(idem:takeovers:count15m[35m])'
        eval_time: 39m
        exp_samples: [{labels: '{job="a",operation="o"}', value: 1}]
      # The range starts between two evaluations, because Prometheus 2 includes a sample at its start and 3 does not.
      - expr: 'count_over_time(ALERTS{alertname="IdemTakeovers", alertstate="firing"}[30m30s])'
        eval_time: 39m
        exp_samples: [{labels: '{alertname="IdemTakeovers",alertstate="firing",job="a",operation="o",severity="warning"}', value: 31}]
  # The process restarted immediately after the event, and has counted nothing since.
  - name: an event before a restart
    interval: 1m
    input_series:
      - {series: 'idem_takeovers_total{job="a",instance="i",operation="o"}', values: '0x10 1 0x50'}
      - {series: 'idem_counted_since_seconds{job="a",instance="i",operation="o"}', values: '0x11 715x50'}
    promql_expr_test:
      - {expr: 'idem:takeovers:count15m > bool 0', eval_time: 20m, exp_samples: [{labels: '{job="a",operation="o"}', value: 1}]}
  - name: IdemDeadLetters
    interval: 1m
    input_series:
      - {series: 'idem_queue_messages_total{job="a",instance="i",queue="q",disposition="dead_letter"}', values: '0x20 1x40'}
      - {series: 'idem_queue_messages_total{job="b",instance="i",queue="q",disposition="dead_letter"}', values: '3x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemDeadLetters", alertstate="firing"})', eval_time: 19m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemDeadLetters", alertstate="firing"})'
        eval_time: 22m
        exp_samples: [{labels: '{job="a"}', value: 1}]
      - expr: 'count by (job) (ALERTS{alertname="IdemDeadLetters", alertstate="firing"})'
        eval_time: 2m
        exp_samples: [{labels: '{job="b"}', value: 1}]
  - name: IdemQueuePaused
    interval: 1m
    input_series:
      - {series: 'idem_queue_paused{job="a",instance="i",queue="q"}', values: '0x10 1x50'}
      - {series: 'idem_queue_paused{job="b",instance="i",queue="q"}', values: '0x13 1x3 0x40'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemQueuePaused", alertstate="firing"})', eval_time: 15m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemQueuePaused", alertstate="firing"})'
        eval_time: 17m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemHandlerStuck
    interval: 1m
    input_series:
      - {series: 'idem_queue_oldest_handler_seconds{job="a",instance="i",queue="q"}', values: '0+60x60'}
      - {series: 'idem_queue_oldest_handler_seconds{job="b",instance="i",queue="q"}', values: '120x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemHandlerStuck", alertstate="firing"})', eval_time: 5m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemHandlerStuck", alertstate="firing"})'
        eval_time: 7m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: IdemOutboxStalled
    interval: 1m
    input_series:
      - {series: 'idem_outbox_oldest_seconds{job="a",instance="i"}', values: '0+60x60'}
      - {series: 'idem_outbox_oldest_seconds{job="b",instance="i"}', values: '1x60'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="IdemOutboxStalled", alertstate="firing"})', eval_time: 5m, exp_samples: []}
      - expr: 'count by (job) (ALERTS{alertname="IdemOutboxStalled", alertstate="firing"})'
        eval_time: 7m
        exp_samples: [{labels: '{job="a"}', value: 1}]
