# Unit tests of the alerting rules: each fault fires only its own alert, and a healthy cluster fires none.
#
#     promtool test rules deploy/prometheus/alerts.test.yml

rule_files: [alerts.yml]
evaluation_interval: 30s

tests:
  - name: a healthy cluster under load, in which a node was restarted twice and is away for a minute
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x480 }
      - { series: 'up{job="rondel", instance="b"}', values: 1x200 0x4 1x276 }
      - { series: 'up{job="rondel", instance="c"}', values: 1x480 }
      - { series: 'up{job="other", instance="c"}', values: 0x480 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x480 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x200 0x4 1x276 }
      - { series: 'rondel_core_voter_unconfirmed{job="rondel", instance="b"}', values: 0x200 1x6 0x274 }
      - { series: 'rondel_core_register_unavailable_partitions{job="rondel", instance="b"}', values: 0x200 64x4 0x276 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x480 }
      - { series: 'rondel_core_peers_up{job="rondel", instance="a"}', values: 2x480 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 0x200 1x4 0x276 }
      - { series: 'process_start_time_seconds{job="rondel", instance="b"}', values: 100x100 200x100 300x280 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="read", outcome="ok"}', values: 0+1000x480 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="read", outcome="failed"}', values: 0+1x480 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="scan", outcome="ok"}', values: 0x480 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="scan", outcome="failed"}', values: 0x480 }
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="0.01"}', values: 0+995x480 }
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="0.5"}', values: 0+1000x480 }
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="+Inf"}', values: 0+1000x480 }
      - { series: 'rondel_cli_pb_connections_refused_total{job="rondel", instance="a"}', values: 7x480 }
      - { series: 'rondel_cli_http_connections_refused_total{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_disk_full{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_core_store_failed{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_core_store_gap_ratio{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_core_store_damaged_rows{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_hints_kept{job="rondel", instance="a", member="b"}', values: 3x200 50+800x4 2000-50x40 3x236 }
      - { series: 'rondel_core_exchanged_rows_total{job="rondel", instance="b"}', values: 0x204 0+30x10 300x266 }
      - { series: 'rondel_core_compared_partitions_total{job="rondel", instance="a"}', values: 0+60x480 }
      - { series: 'rondel_core_clock_behind_seconds{job="rondel", instance="a"}', values: -0.3x480 }
      - { series: 'rondel_core_state_forked{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_core_foreign_dots_total{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_core_link_lag_seconds{job="rondel", instance="a"}', values: 3x200 70x10 3x270 }
      - { series: 'rondel_cli_certificate_expires_seconds{job="rondel", instance="a"}', values: 2000000-15x480 }
      - { series: 'rondel_core_link_kept_deletes{job="rondel", instance="a"}', values: 0x480 }
      - { series: 'rondel_capability_state{job="rondel", instance="a", capability="search"}', values: 0x480 }
      - { series: 'rondel_capability_state{job="rondel", instance="b", capability="search"}', values: 0x200 2x4 0x276 }
      - { series: 'rondel_s3_connections_refused_total{job="rondel", instance="a"}', values: 3x480 }
      - { series: 'rondel_disk_free_bytes{job="rondel", instance="a"}', values: 11x480 }
      - { series: 'rondel_disk_size_bytes{job="rondel", instance="a"}', values: 100x480 }
      - { series: 'rondel_quota_used_ratio{job="rondel", instance="a", scope="bucket"}', values: 0.89x480 }
      - { series: 'rondel_backup_age_seconds{job="rondel", instance="a"}', values: 80000+15x480 }
      - { series: 'rondel_backup_age_seconds{job="rondel", instance="b"}', values: 900000+15x480 }
      - { series: 'rondel_search_lag_seconds{job="rondel", instance="a", index="i"}', values: 1x200 30x8 1x272 }
      - { series: 'rondel_search_stopped_indexes{job="rondel", instance="a"}', values: 0x200 1 0x279 }
      - { series: 'rondel_script_hook_calls_total{job="rondel", instance="a", outcome="rejected"}', values: 0+100x480 }
      - { series: 'rondel_script_hook_calls_total{job="rondel", instance="a", outcome="failed"}', values: 0x180 1x300 }
      - { series: 'rondel_script_hook_backlog_writes{job="rondel", instance="a"}', values: 5x200 256x8 5x272 }
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="ok"}', values: 0+20x480 }
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="failed"}', values: 0+1x480 }
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="cancelled"}', values: 0+20x480 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 10m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 51m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 60m, exp_samples: [] }
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 2h, exp_samples: [] }

  - name: the target of one member vanishes with it, and later those of all
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x120 stale }
      - { series: 'up{job="rondel", instance="b"}', values: 1x120 stale }
      - { series: 'up{job="rondel", instance="c"}', values: 1x8 stale }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x120 stale }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x120 stale }
      - { series: 'rondel_serving{job="rondel", instance="c"}', values: 1x8 stale }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x120 stale }
      - { series: 'rondel_core_peers_up{job="rondel", instance="a"}', values: 2x9 1x110 stale }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 29m
        exp_samples: [{ labels: '{alertname="RondelMemberMissing"}', value: 1 }]
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1h
        exp_samples: [{ labels: '{alertname="RondelNoNodeServes", job="rondel"}', value: 1 }]

  - name: a member that runs has no target
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x80 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x80 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 2x80 }
      - { series: 'rondel_core_peers_up{job="rondel", instance="a"}', values: 1x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="RondelMemberNotScraped"}', value: 1 }]

  - name: applications on core export no rondel_serving, and a member without a target is down in one and runs in the other
    interval: 15s
    input_series:
      - { series: 'up{job="rondel-down", instance="a"}', values: 1x80 }
      - { series: 'up{job="rondel-down", instance="b"}', values: 1x80 }
      - { series: 'rondel_core_members{job="rondel-down", instance="a"}', values: 3x80 }
      - { series: 'rondel_core_peers_up{job="rondel-down", instance="a"}', values: 1x80 }
      - { series: 'up{job="rondel-runs", instance="a"}', values: 1x80 }
      - { series: 'up{job="rondel-runs", instance="b"}', values: 1x80 }
      - { series: 'rondel_core_members{job="rondel-runs", instance="a"}', values: 3x80 }
      - { series: 'rondel_core_peers_up{job="rondel-runs", instance="a"}', values: 2x80 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="RondelMemberMissing", job="rondel-down"}', value: 1 }
          - { labels: '{alertname="RondelMemberNotScraped", job="rondel-runs"}', value: 1 }

  - name: no cluster has ever had a target
    interval: 15s
    input_series:
      - { series: 'up{job="other", instance="a"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelNothingScraped"}', value: 1 }]

  - name: one of three nodes is unreachable, and another is not ready
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x20 }
      - { series: 'up{job="rondel", instance="b"}', values: 0x20 }
      - { series: 'up{job="rondel", instance="c"}', values: 1x20 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x20 }
      - { series: 'rondel_serving{job="rondel", instance="c"}', values: 0x20 }
    alert_rule_test:
      - alertname: RondelNodeDoesNotServe
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: warning, job: rondel, instance: b }
            exp_annotations:
              summary: One node is unavailable to clients and misses writes. Fallbacks take its requests.
              description: b is unreachable or not ready.
              runbook: docs/operating/operations.md#a-node-is-not-ready
          - exp_labels: { severity: warning, job: rondel, instance: c }
            exp_annotations:
              summary: One node is unavailable to clients and misses writes. Fallbacks take its requests.
              description: c is unreachable or not ready.
              runbook: docs/operating/operations.md#a-node-is-not-ready
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelNodeDoesNotServe"}', value: 2 }]

  - name: no node answers
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 0x20 }
      - { series: 'up{job="rondel", instance="b"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelNoNodeServes"}', value: 1 }]

  - name: no node is ready, though one is reachable
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x20 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 90s
        exp_samples: [{ labels: '{alertname="RondelNoNodeServes"}', value: 1 }]

  # Each job is a cluster, named after its number of members and of voters that are down.
  - name: most voters are down
    interval: 15s
    input_series:
      - &scraped { series: 'up{job="rondel-other", instance="z"}', values: 1x9000 }
      - { series: 'rondel_core_members{job="2, 1 down", instance="a"}', values: 2x20 }
      - { series: 'rondel_voters_down{job="2, 1 down", instance="a"}', values: 1x20 }
      - { series: 'rondel_core_members{job="3, 1 down", instance="a"}', values: 3x20 }
      - { series: 'rondel_voters_down{job="3, 1 down", instance="a"}', values: 1x20 }
      - { series: 'rondel_core_members{job="4, 2 down", instance="a"}', values: 4x20 }
      - { series: 'rondel_voters_down{job="4, 2 down", instance="a"}', values: 2x20 }
      - { series: 'rondel_core_members{job="9, 2 down", instance="a"}', values: 9x20 }
      - { series: 'rondel_voters_down{job="9, 2 down", instance="a"}', values: 2x20 }
      - { series: 'rondel_core_members{job="9, 3 down", instance="a"}', values: 9x20 }
      - { series: 'rondel_voters_down{job="9, 3 down", instance="a"}', values: 3x20 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="RondelMajorityDown", job="2, 1 down"}', value: 1 }
          - { labels: '{alertname="RondelMajorityDown", job="4, 2 down"}', value: 1 }
          - { labels: '{alertname="RondelMajorityDown", job="9, 3 down"}', value: 1 }

  - name: the state has forked, so a node is out of service and counts the others as down, until the fork is resolved
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_state_forked{job="rondel", instance="a"}', values: 1x200 0x40 }
      - { series: 'rondel_core_state_forked{job="rondel", instance="b"}', values: 1x200 0x40 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 0x200 1x40 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x240 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x240 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 2x200 0x40 }
      - { series: 'rondel_hints_kept{job="rondel", instance="b", member="a"}', values: 0+100x200 0x40 }
    alert_rule_test:
      - alertname: RondelStateForked
        eval_time: 90s
        exp_alerts:
          - exp_labels: { severity: critical, job: rondel }
            exp_annotations:
              summary: Nodes may disagree on users, bucket types and members, and may refuse to change them.
              description: 2 of the nodes of rondel report a fork of the cluster state.
              runbook: docs/operating/members.md#resolving-a-fork
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{ labels: '{alertname="RondelStateForked"}', value: 1 }]
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 55m, exp_samples: [] }

  - name: two of three nodes are down, so writes fail and hints wait
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x240 }
      - { series: 'up{job="rondel", instance="b"}', values: 0x240 }
      - { series: 'up{job="rondel", instance="c"}', values: 0x240 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x240 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x240 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 2x240 }
      - { series: 'rondel_hints_kept{job="rondel", instance="a", member="b"}', values: 0+100x240 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="ok"}', values: 0+9x240 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="failed"}', values: 0+9x240 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: [{ labels: '{alertname="RondelMajorityDown"}', value: 1 }]

  - name: a node is down, so hints wait, and some clients ask for more replicas than are up
    interval: 15s
    input_series:
      - { series: 'up{job="rondel", instance="a"}', values: 1x240 }
      - { series: 'up{job="rondel", instance="b"}', values: 0x240 }
      - { series: 'rondel_hints_kept{job="rondel", instance="a", member="b"}', values: 0+100x240 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="ok"}', values: 0+9x240 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="failed"}', values: 0x150 0+9x90 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 36m
        exp_samples: [{ labels: '{alertname="RondelNodeDoesNotServe"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples:
          - { labels: '{alertname="RondelNodeDoesNotServe"}', value: 1 }
          - { labels: '{alertname="RondelRequestsFail"}', value: 1 }

  - name: a node is started four times within an hour
    interval: 15s
    input_series:
      - *scraped
      - { series: 'process_start_time_seconds{job="rondel", instance="a"}', values: 1x8 2x8 3x8 4x8 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="RondelNodeRestarts"}', value: 1 }]

  - name: one update of twenty fails on a node without client metrics
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="ok"}', values: 0+95x60 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="failed"}', values: 0+5x60 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="read", outcome="ok"}', values: 0+95x60 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="read", outcome="failed"}', values: 0x60 }
    alert_rule_test:
      - alertname: RondelRequestsFail
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, job: rondel, api: core, operation: update }
            exp_annotations:
              summary: Requests fail.
              description: 5% of core update requests to rondel fail.
              runbook: docs/operating/operations.md#requests-fail
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelRequestsFail"}', value: 1 }]

  - name: one read of twenty takes between a quarter and half a second
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="0.25"}', values: 0+95x80 }
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="0.5"}', values: 0+100x80 }
      - { series: 'rondel_core_request_seconds_bucket{job="rondel", operation="read", le="+Inf"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname, operation) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="RondelRequestsSlow", operation="read"}', value: 1 }]

  - name: a listener is at its connection limit
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_cli_pb_connections_refused_total{job="rondel", instance="a"}', values: 0+2x20 }
      - { series: 'rondel_cli_http_connections_refused_total{job="rondel", instance="a"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelClientsTurnedAway"}', value: 1 }]

  - name: nodes with only one client listener are at their connection limit
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_cli_pb_connections_refused_total{job="rondel", instance="a"}', values: 0+2x20 }
      - { series: 'rondel_cli_http_connections_refused_total{job="rondel", instance="b"}', values: 0+2x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelClientsTurnedAway"}', value: 2 }]

  - name: a disk is full, so writes fail, hints wait, and anti-entropy stops
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_disk_full{job="rondel", instance="a"}', values: 1x300 }
      - { series: 'rondel_disk_full{job="rondel", instance="b"}', values: 0x300 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x300 }
      - { series: 'rondel_core_peers_up{job="rondel", instance="b"}', values: 1x300 }
      - { series: 'rondel_core_compared_partitions_total{job="rondel", instance="b"}', values: 60x300 }
      - { series: 'rondel_hints_kept{job="rondel", instance="b", member="a"}', values: 0+100x300 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="ok"}', values: 0+9x300 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="update", outcome="failed"}', values: 0+9x300 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 74m
        exp_samples: [{ labels: '{alertname="RondelDiskFull"}', value: 1 }]

  - name: one link is relayed for a minute, and another for a quarter of an hour
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_relayed_links{job="rondel", instance="a"}', values: 0x8 1x1 0x10 }
      - { series: 'rondel_core_relayed_links{job="rondel", instance="b"}', values: 2x15 0x5 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelLinkRelayed", instance="b"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples: []

  - name: a store has stopped, so its node is not ready
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_store_failed{job="rondel", instance="a"}', values: 1x20 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 0x20 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{ labels: '{alertname="RondelStoreStopped"}', value: 1 }]

  - name: a lost range is not rebuilt, and corrupt rows are not repaired
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_store_gap_ratio{job="rondel", instance="a"}', values: 0.25x600 }
      - { series: 'rondel_core_lost_ranges{job="rondel", instance="a"}', values: 1x600 }
      - { series: 'rondel_core_store_damaged_rows{job="rondel", instance="b"}', values: 4x600 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 130m
        exp_samples:
          - { labels: '{alertname="RondelDataLost", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelPartOfStoreLost", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelRowsDamaged", instance="b"}', value: 1 }

  - name: hinted handoff is stalled for one member, and progresses for another
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_hints_kept{job="rondel", instance="a", member="b"}', values: 0+100x100 10000x140 }
      - { series: 'rondel_hints_kept{job="rondel", instance="a", member="c"}', values: 90000-300x240 }
    promql_expr_test:
      - expr: count by (alertname, member) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: [{ labels: '{alertname="RondelHintsWait", member="b"}', value: 1 }]

  - name: anti-entropy keeps repairing one node, and has stopped on another
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_exchanged_rows_total{job="rondel", instance="a"}', values: 0+3x320 }
      - { series: 'rondel_core_compared_partitions_total{job="rondel", instance="a"}', values: 0+60x320 }
      - { series: 'rondel_core_compared_partitions_total{job="rondel", instance="b"}', values: 60x320 }
      - { series: 'rondel_core_peers_up{job="rondel", instance="a"}', values: 1x320 }
      - { series: 'rondel_core_peers_up{job="rondel", instance="b"}', values: 1x320 }
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x320 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 1x320 }
      - { series: 'rondel_disk_full{job="rondel", instance="a"}', values: 0x320 }
      - { series: 'rondel_disk_full{job="rondel", instance="b"}', values: 0x320 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - { labels: '{alertname="RondelCopiesDiffer", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelCopiesNotCompared", instance="b"}', value: 1 }

  - name: vnodes lose their state in a crash, had lost it long ago, or stay unavailable
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_vnode_losses_total{job="rondel", instance="a"}', values: 0x80 _ _ 21x20 }
      - { series: 'rondel_core_vnode_losses_total{job="rondel", instance="b"}', values: 21x100 }
      - { series: 'rondel_core_vnodes_unavailable{job="rondel", instance="c"}', values: 0x70 2x30 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - { labels: '{alertname="RondelVnodesLostWrites", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelVnodesUnavailable", instance="c"}', value: 1 }

  - name: two nodes keep refusing requests, and another does so once
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_shed_requests_total{job="rondel", instance="a"}', values: 0+500x15 }
      - { series: 'rondel_admission_shed_requests_total{job="rondel", instance="b"}', values: 0+500x15 }
      - { series: 'rondel_core_shed_requests_total{job="rondel", instance="c"}', values: 0x8 900x7 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RondelNodeOverloaded", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelNodeOverloaded", instance="b"}', value: 1 }

  - name: one node stalls every three minutes, and another once
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_stalls_total{job="rondel", instance="a"}', values: 0x2 1x2 2x2 3x2 4x2 5x2 }
      - { series: 'rondel_core_stalls_total{job="rondel", instance="b"}', values: 0x8 1x8 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{ labels: '{alertname="RondelNodeStalls", instance="a"}', value: 1 }]

  - name: a clock is ahead by four seconds
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_clock_behind_seconds{job="rondel", instance="a"}', values: -4x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: [{ labels: '{alertname="RondelClocksApart"}', value: 1 }]

  - name: most clocks jump back by an hour
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_clock_jump_seconds{job="rondel", instance="a"}', values: -3600x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{ labels: '{alertname="RondelClocksJumped"}', value: 1 }]

  - name: a linked cluster can't be reached
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_link_lag_seconds{job="rondel", instance="a"}', values: 0+15x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelLinkLags"}', value: 1 }]

  - name: a certificate expires in a week, and a joining node has none yet
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_cli_certificate_expires_seconds{job="rondel", instance="b"}', values: 0x20 }
      - { series: 'rondel_cli_certificate_expires_seconds{job="rondel", instance="a"}', values: 604800-15x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelCertificateEnds"}', value: 1 }]

  - name: the hook of a removed user is reassigned after ten minutes
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_delegations_paused{job="rondel", instance="a"}', values: 1x40 0x19 }
      - { series: 'rondel_delegations_paused{job="rondel", instance="b"}', values: 1x40 0x19 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="RondelWorkPaused"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: []

  - name: the CA expires in 60 days, and a user renews a certificate after ten minutes
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_cli_ca_expires_seconds{job="rondel", instance="a", ca="cluster"}', values: 5184000-15x60 }
      - { series: 'rondel_cli_ca_expires_seconds{job="rondel", instance="b", ca="cluster"}', values: 5184000-15x60 }
      - { series: 'rondel_cli_ca_expires_seconds{job="rondel", instance="a", ca="client_ca"}', values: 0x60 }
      - { series: 'rondel_cli_ca_expires_seconds{job="rondel", instance="b", ca="client_ca"}', values: 8000000-15x60 }
      - { series: 'rondel_cli_user_certificates_expiring{job="rondel", instance="a"}', values: 1x40 0x19 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelCaEnds"}', value: 1 }
          - { labels: '{alertname="RondelUserCertificateEnds"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples: [{ labels: '{alertname="RondelCaEnds"}', value: 1 }]

  - name: two disks are replaced at once, and later most voters go down
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x80 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x80 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 0x50 2x29 }
      - { series: 'rondel_core_register_unavailable_partitions{job="rondel", instance="a"}', values: 12x80 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", operation="read", outcome="failed"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelRegistersUnavailable"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelMajorityDown"}', value: 1 }
          - { labels: '{alertname="RondelRegistersUnavailable"}', value: 1 }

  - name: a restarted voter stays unconfirmed, and a rolled-back one is out of service
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x40 }
      - { series: 'rondel_serving{job="rondel", instance="b"}', values: 0x40 }
      - { series: 'rondel_core_voter_unconfirmed{job="rondel", instance="a"}', values: 1x40 }
      - { series: 'rondel_core_voter_unconfirmed{job="rondel", instance="b"}', values: 1x40 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - { labels: '{alertname="RondelVoterUnconfirmed", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelNodeDoesNotServe", instance="b"}', value: 1 }

  - name: a replica has writes that their coordinator does not know
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_core_foreign_dots_total{job="rondel", instance="a"}', values: 0x4 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: [{ labels: '{alertname="RondelWritesUnknown"}', value: 1 }]

  - name: a linked cluster is unreachable, and tombstones accumulate
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_link_lag_seconds{job="rondel", instance="a"}', values: 1x10 1+60x1600 }
      - { series: 'rondel_core_link_lag_seconds{job="rondel", instance="b"}', values: 2x1610 }
      - { series: 'rondel_core_link_kept_deletes{job="rondel", instance="a"}', values: 0x10 2000+1x1600 }
      - { series: 'rondel_core_link_kept_deletes{job="rondel", instance="b"}', values: 0x1610 }
    promql_expr_test:
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 20m
        exp_samples: [{ labels: '{alertname="RondelLinkLags", instance="a"}', value: 1 }]
      - expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'
        eval_time: 1600m
        exp_samples: [{ labels: '{alertname="RondelDeletesKept", instance="a"}', value: 1 }]

  - name: a download finds an S3 chunk missing, and later the sweep stops
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_s3_chunks_missing_total{job="rondel", instance="a"}', values: 0x4 1x120 }
      - { series: 'rondel_s3_sweep_stopped{job="rondel", instance="a"}', values: 0x90 1x34 }
      - { series: 'rondel_s3_sweep_stopped{job="rondel", instance="b"}', values: 0x125 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelS3ChunksMissing"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples: [{ labels: '{alertname="RondelS3SweepStopped"}', value: 1 }]

  - name: the S3 collector waits for a majority, and stays behind afterwards
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x60 }
      - { series: 'rondel_core_register_unavailable_partitions{job="rondel", instance="a"}', values: 12x30 0x29 }
      - { series: 'rondel_s3_gc_lag_seconds{job="rondel", instance="a"}', values: 0+60x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: [{ labels: '{alertname="RondelRegistersUnavailable"}', value: 1 }]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: [{ labels: '{alertname="RondelS3CollectorBehind"}', value: 1 }]

  - name: one node is cut off, and sees the others down
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x10 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x10 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 1x10 }
      - { series: 'rondel_serving{job="rondel", instance="c"}', values: 1x10 }
      - { series: 'rondel_core_members{job="rondel", instance="c"}', values: 3x10 }
      - { series: 'rondel_voters_down{job="rondel", instance="c"}', values: 2x10 }
      - { series: 'rondel_capability_state{job="rondel", instance="c", capability="s3"}', values: 2x10 }
      - { series: 'rondel_core_register_unavailable_partitions{job="rondel", instance="c"}', values: 8x10 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelNodeCutOff", instance="c"}', value: 1 }

  - name: one disk hangs, and another node is being filled
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_disk_hung{job="rondel", instance="a"}', values: 1x10 }
      - { series: 'rondel_disk_hung{job="rondel", instance="b"}', values: 0x10 }
      - { series: 'rondel_unfilled_slots{job="rondel", instance="a"}', values: 0x10 }
      - { series: 'rondel_unfilled_slots{job="rondel", instance="b"}', values: 13x10 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelDiskHung", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelSlotsUnfilled", instance="b"}', value: 1 }

  - name: a node moves, and later a removed node is missed and the whole cluster moves
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_may_be_copy{job="rondel", instance="a"}', values: 1 0x4 1x8 }
      - { series: 'rondel_nodes_with_missing_data{job="rondel", instance="a"}', values: 0x5 1x8 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 4m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="RondelDataMissing"}', value: 1 }
          - { labels: '{alertname="RondelMayBeCopy"}', value: 1 }

  - name: a change of n_val ends soon, and a later one does not
    interval: 1m
    input_series:
      - { series: 'rondel_core_replica_moves{job="rondel", instance="a"}', values: 1x30 0x9 2x70 }
    promql_expr_test:
      - expr: ALERTS{alertname="RondelNValChangeSlow", alertstate="firing"}
        eval_time: 90m
      - expr: count by (alertname) (ALERTS{alertname="RondelNValChangeSlow", alertstate="firing"})
        eval_time: 105m
        exp_samples: [{ labels: '{alertname="RondelNValChangeSlow"}', value: 1 }]

  - name: a member is replaced
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_members_replaced_total{job="rondel", instance="a"}', values: 0x5 1x10 }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 4m
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: [{ labels: '{alertname="RondelMemberReplaced"}', value: 1 }]

  - name: entities refuse calls and lose leases, repeatedly on one node and once on another
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_entity_refusals_total{job="rondel", instance="a"}', values: 0+5x30 }
      - { series: 'rondel_core_entity_refusals_total{job="rondel", instance="b"}', values: 0x25 900x5 }
      - { series: 'rondel_core_entity_leases_lost_total{job="rondel", instance="a"}', values: 0x3 20x9 40x9 60x9 }
      - { series: 'rondel_core_entity_leases_lost_total{job="rondel", instance="b"}', values: 0x15 20x15 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 28m
        exp_samples:
          - { labels: '{alertname="RondelEntitiesOverloaded", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelEntityLeasesLost", instance="a"}', value: 1 }

  - name: the entities of one type have old sends, a missing method and a large state
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_entity_outbox_age_seconds{job="rondel", instance="a", type="banks"}', values: 0+60x30 }
      - { series: 'rondel_entity_outbox_age_seconds{job="rondel", instance="a", type="games"}', values: 5x30 }
      - { series: 'rondel_entity_missing_methods{job="rondel", instance="a", type="banks"}', values: 1x30 }
      - { series: 'rondel_entity_missing_methods{job="rondel", instance="a", type="games"}', values: 0x20 1x10 }
      - { series: 'rondel_entity_state_bytes{job="rondel", instance="a", type="banks"}', values: 200000x30 }
      - { series: 'rondel_entity_state_bytes{job="rondel", instance="a", type="games"}', values: 100000x30 }
    promql_expr_test:
      - expr: count by (alertname, type) (ALERTS{alertstate="firing"})
        eval_time: 28m
        exp_samples:
          - { labels: '{alertname="RondelEntitySendsLag", type="banks"}', value: 1 }
          - { labels: '{alertname="RondelEntityMethodMissing", type="banks"}', value: 1 }
          - { labels: '{alertname="RondelEntityStateLarge", type="banks"}', value: 1 }

  - name: a callback panics once
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_callback_faults_total{job="rondel", instance="a", kind="panic"}', values: _x5 1x30 }
      - { series: 'rondel_core_callback_faults_total{job="rondel", instance="a", kind="block"}', values: _x5 0x30 }
    promql_expr_test:
      - expr: count by (alertname, kind) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelCallbackFaults", kind="panic"}', value: 1 }]
      - expr: ALERTS
        eval_time: 30m
        exp_samples: []

  - name: one of two workers panics
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_worker_healthy{job="rondel", instance="a", worker="hinted-handoff"}', values: 1x4 0x10 }
      - { series: 'rondel_core_worker_healthy{job="rondel", instance="a", worker="timers"}', values: 1x15 }
    promql_expr_test:
      - expr: count by (alertname, worker) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="RondelWorkerUnhealthy", worker="hinted-handoff"}', value: 1 }]

  - name: the spool stays full
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_spool_failures_total{job="rondel", instance="a"}', values: 0+1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="RondelSpoolFails"}', value: 1 }]

  - name: large requests keep waiting for memory in vain
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_memory_refusals_total{job="rondel", instance="a"}', values: 0+1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{ labels: '{alertname="RondelMemoryShort"}', value: 1 }]

  - name: a broken hook fails writes before they reach core
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="http", operation="write", outcome="ok"}', values: 0x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="http", operation="write", outcome="failed"}', values: 0+30x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="pb", operation="write", outcome="ok"}', values: 0+9000x60 }
      - { series: 'rondel_script_hook_calls_total{job="rondel", instance="a", outcome="failed"}', values: 0+30x60 }
    promql_expr_test:
      - expr: count by (alertname, api) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="RondelRequestsFail", api="http"}', value: 1 }
          - { labels: '{alertname="RondelHooksFail"}', value: 1 }

  - name: refusals, errors of clients, failed pings and failures that core has retried are no failures for clients
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="s3", operation="write", outcome="ok"}', values: 0+10x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="s3", operation="write", outcome="refused"}', values: 0+10x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="s3", operation="write", outcome="client_error"}', values: 0+10x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="s3", operation="write", outcome="failed"}', values: 0x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="http", operation="other", outcome="failed"}', values: 0+10x60 }
      - { series: 'rondel_core_request_seconds_count{job="rondel", instance="a", operation="update", outcome="failed"}', values: 0+10x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: writes over HTTP are slow, and so are S3 downloads and listings
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="http", operation="write", le="0.25"}', values: 0+95x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="http", operation="write", le="0.5"}', values: 0+100x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="http", operation="write", le="+Inf"}', values: 0+100x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="s3", operation="read", le="0.25"}', values: 0+95x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="s3", operation="read", le="0.5"}', values: 0+100x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="s3", operation="read", le="+Inf"}', values: 0+100x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="pb", operation="list", le="0.25"}', values: 0+95x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="pb", operation="list", le="0.5"}', values: 0+100x80 }
      - { series: 'rondel_client_request_seconds_bucket{job="rondel", instance="a", api="pb", operation="list", le="+Inf"}', values: 0+100x80 }
    promql_expr_test:
      - expr: count by (alertname, operation) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="RondelRequestsSlow", operation="write"}', value: 1 }

  - name: the S3 listener is at its connection limit
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_cli_pb_connections_refused_total{job="rondel", instance="a"}', values: 0x20 }
      - { series: 'rondel_s3_connections_refused_total{job="rondel", instance="a"}', values: 0+2x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="RondelClientsTurnedAway"}', value: 1 }

  - name: two of three nodes are down in a cluster with S3 and jobs
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x80 }
      - { series: 'rondel_core_members{job="rondel", instance="a"}', values: 3x80 }
      - { series: 'rondel_voters_down{job="rondel", instance="a"}', values: 2x80 }
      - { series: 'rondel_capability_state{job="rondel", instance="a", capability="objects"}', values: 1x80 }
      - { series: 'rondel_capability_state{job="rondel", instance="a", capability="s3"}', values: 2x80 }
      - { series: 'rondel_capability_state{job="rondel", instance="a", capability="mapreduce"}', values: 2x80 }
      - { series: 'rondel_capability_state{job="rondel", instance="a", capability="membership"}', values: 2x80 }
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="failed"}', values: 0+1x80 }
    promql_expr_test:
      - expr: count by (alertname, capability) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelMajorityDown"}', value: 1 }
          - { labels: '{alertname="RondelCapabilityUnavailable", capability="s3"}', value: 1 }
          - { labels: '{alertname="RondelCapabilityUnavailable", capability="mapreduce"}', value: 1 }

  - name: a disk fills up
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_disk_free_bytes{job="rondel", instance="a"}', values: 9x40 1x20 }
      - { series: 'rondel_disk_size_bytes{job="rondel", instance="a"}', values: 100x60 }
      - { series: 'rondel_disk_full{job="rondel", instance="a"}', values: 0x40 1x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelDiskNearlyFull"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="RondelDiskFull"}', value: 1 }

  - name: the cluster state is nearly full, and garbage collection is blocked
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_capacity_used_ratio{job="rondel", instance="a", capacity="cluster_state"}', values: 0.8x370 }
      - { series: 'rondel_capacity_used_ratio{job="rondel", instance="a", capacity="feeds"}', values: 0.79x370 }
      - { series: 'rondel_collection_blocked{job="rondel", instance="a"}', values: 1x370 }
    promql_expr_test:
      - expr: count by (alertname, capacity) (ALERTS{alertstate="firing"})
        eval_time: 365m
        exp_samples:
          - { labels: '{alertname="RondelCapacityNearlyFull", capacity="cluster_state"}', value: 1 }
          - { labels: '{alertname="RondelCollectionBlocked"}', value: 1 }

  - name: a quota is nearly full
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_quota_used_ratio{job="rondel", instance="a", scope="user"}', values: 0.9x40 }
      - { series: 'rondel_quota_used_ratio{job="rondel", instance="a", scope="type"}', values: 0x40 }
    promql_expr_test:
      - expr: count by (alertname, scope) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelQuotaNearlyFull", scope="user"}', value: 1 }

  - name: a daily backup is missed, and then made
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_backup_age_seconds{job="rondel", instance="a"}', values: 93600+15x40 0+15x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelBackupOld"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []

  - name: a search index lags on one node, keeps stopping on another, and is being built on a third
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_search_lag_seconds{job="rondel", instance="a", index="i"}', values: 30x40 }
      - { series: 'rondel_search_unverified_cells{job="rondel", instance="a", index="i"}', values: 0x40 }
      - { series: 'rondel_search_stopped_indexes{job="rondel", instance="b"}', values: 1x8 0x4 1x8 0x4 1x12 }
      - { series: 'rondel_search_lag_seconds{job="rondel", instance="c", index="i"}', values: 30x40 }
      - { series: 'rondel_search_unverified_cells{job="rondel", instance="c", index="i"}', values: 9x40 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelSearchBehind", instance="a"}', value: 1 }
          - { labels: '{alertname="RondelSearchBehind", instance="b"}', value: 1 }

  - name: post-commit hooks do not keep up
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_script_hook_backlog_writes{job="rondel", instance="a"}', values: 256x40 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelHooksBehind"}', value: 1 }

  - name: the audit log drops one event
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_cli_audit_lost_total{job="rondel", instance="a"}', values: 0x9 1x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RondelAuditEventsLost"}', value: 1 }

  - name: one job of five times out
    interval: 15s
    input_series:
      - *scraped
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="ok"}', values: 0+4x60 }
      - { series: 'rondel_mapreduce_jobs_total{job="rondel", instance="a", outcome="timeout"}', values: 0+1x60 }
      - { series: 'rondel_client_requests_total{job="rondel", instance="a", api="pb", operation="mapreduce", outcome="failed"}', values: 0+1x60 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="RondelJobsFail"}', value: 1 }

  - name: a feed gives up on one change
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_feed_dead_letters_total{job="rondel", instance="a"}', values: 0x9 1x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RondelFeedDeadLetters"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples: []

  - name: a feed falls behind on two nodes, expires, and is deleted
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_feed_retention_used_ratio{job="rondel", instance="a"}', values: 0.2x9 0.3x9 0x20 }
      - { series: 'rondel_core_feed_retention_used_ratio{job="rondel", instance="b"}', values: 0.2x9 0.9x9 0x20 }
      - { series: 'rondel_core_feeds_expired{job="rondel", instance="a"}', values: 0x19 1x9 0x10 }
      - { series: 'rondel_core_feeds_expired{job="rondel", instance="b"}', values: 0x19 1x9 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelFeedLags"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="RondelFeedExpired"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: an intent outlasts the lost majority that has caused it
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_serving{job="rondel", instance="a"}', values: 1x40 }
      - { series: 'rondel_core_transaction_oldest_intent_seconds{job="rondel", instance="a"}', values: 5x9 60+60x19 0x10 }
      - { series: 'rondel_core_register_unavailable_partitions{job="rondel", instance="a"}', values: 0x9 4x9 0x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelRegistersUnavailable"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 28m
        exp_samples:
          - { labels: '{alertname="RondelIntentsOld"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: transactions are cancelled by their conditions, and later also conflict
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_transactions_total{job="rondel", instance="a", outcome="committed"}', values: 0+100x40 }
      - { series: 'rondel_core_transactions_total{job="rondel", instance="a", outcome="cancelled"}', values: 0+100x40 }
      - { series: 'rondel_core_transactions_total{job="rondel", instance="a", outcome="conflict"}', values: 0x19 10+10x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 38m
        exp_samples:
          - { labels: '{alertname="RondelTransactionsConflict"}', value: 1 }

  - name: most transactions are cancelled
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_transactions_total{job="rondel", instance="a", outcome="committed"}', values: 0+100x20 }
      - { series: 'rondel_core_transactions_total{job="rondel", instance="a", outcome="cancelled"}', values: 0+900x20 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelTransactionsConflict"}', value: 1 }

  - name: merges fall behind on one node and are blocked on another, and both recover
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_store_runs{job="rondel", instance="a"}', values: 40x14 32x10 }
      - { series: 'rondel_core_store_merges_blocked{job="rondel", instance="b"}', values: 1x14 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RondelMergesBehind"}', value: 2 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a conversion waits for disk space, and gets it
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_core_store_merges_blocked{job="rondel", instance="a"}', values: 1x14 0x10 }
      - { series: 'rondel_core_store_merge_lacking_bytes{job="rondel", instance="a"}', values: 3145728x14 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="RondelMergeLacksSpace"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a key file disappears, its node restarts, and the file is restored
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_s3_key_file_failing{job="rondel", instance="a"}', values: 1x19 0x10 }
      - { series: 'rondel_s3_master_keys_missing{job="rondel", instance="a"}', values: 0x9 1x9 0x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - { labels: '{alertname="RondelS3KeyFileFails"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="RondelS3KeyMissing"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []

  - name: S3 deliveries fall behind while another node takes over the collector, and events are dropped
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_s3_replication_lag_seconds{job="rondel", instance="a"}', values: 200x9 400x3 0x16 }
      - { series: 'rondel_s3_replication_lag_seconds{job="rondel", instance="b"}', values: 0x13 700x5 0x10 }
      - { series: 'rondel_s3_event_lag_seconds{job="rondel", instance="a"}', values: 200x9 400x9 0x10 }
      - { series: 'rondel_s3_events_dropped_total{job="rondel", instance="a"}', values: 0x19 7x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="RondelS3ReplicationLags"}', value: 1 }
          - { labels: '{alertname="RondelS3EventsLag"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - { labels: '{alertname="RondelS3EventsDropped"}', value: 1 }

  - name: a burst of throttled writes passes, and then a table falls behind while another node takes over the survey
    interval: 1m
    input_series:
      - *scraped
      - { series: 'rondel_dynamodb_outbox_lag_seconds{job="rondel", instance="a"}', values: 30x9 90x3 0x16 }
      - { series: 'rondel_dynamodb_outbox_lag_seconds{job="rondel", instance="b"}', values: 0x13 300x5 0x10 }
      - { series: 'rondel_dynamodb_outbox_full_total{job="rondel", instance="a"}', values: 0x1 9x7 10+10x9 100x10 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="RondelTableLags"}', value: 1 }
          - { labels: '{alertname="RondelTableWritesThrottled"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
