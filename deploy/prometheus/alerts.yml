# Alerts of a Rondel cluster. `summary` is what users feel, `description` has the values, and `runbook` names the section of
# the documentation with the remedy.
#
# critical: act now, since clients get errors or soon will, or data is in danger
# warning:  the cluster copes, and has less in reserve; act on the same day
#
# One cause fires one alert: the others are silent while it does. Beside it, RondelRequestsFail tells that clients get errors,
# unless the other one is critical, too. A fork silences neither RondelRequestsFail nor RondelNoNodeServes.
#
# The targets of one cluster are one job, and its name begins with `rondel`. Tests:
#
#     promtool test rules deploy/prometheus/alerts.test.yml

groups:
  - name: rondel-serving
    rules:
      - alert: RondelNoNodeServes
        expr: max by (job) (up{job=~"rondel.*"}) == 0 or max by (job) (rondel_serving) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Every read and write fails.
          description: No node of {{ $labels.job }} serves clients.
          runbook: docs/operations.md#a-node-is-not-ready

      # Members on another branch count as down, and some withdraw. Starting them or a recovery would not help.
      - alert: RondelStateForked
        expr: sum by (job) (rondel_core_state_forked) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Nodes may disagree on users, bucket types and members, and may refuse to change them.
          description: "{{ $value }} of the nodes of {{ $labels.job }} know of a fork of the cluster state."
          runbook: docs/operations.md#the-cluster-state-has-forked

      # Of one or two members one decides, of three or four three, and of more five. Half of them are enough to stop changes.
      - alert: RondelMajorityDown
        expr: |
          max by (job) (
            rondel_voters_down >= 1 + (rondel_core_members >= bool 3) + (rondel_core_members >= bool 5)
          ) unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelStateForked", alertstate="firing"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Reads and writes rely on the few copies that are left, and no node can be added or removed.
          description: "{{ $value }} of the nodes of {{ $labels.job }} that decide changes of the cluster are down."
          runbook: docs/operations.md#most-voters-are-down

      - alert: RondelNodeDoesNotServe
        expr: |
          (up{job=~"rondel.*"} == 0 or rondel_serving == 0)
            unless on (job, instance) rondel_core_store_failed == 1
            unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelStateForked|RondelMajorityDown", alertstate="firing"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Clients of one node can't use it. The other nodes stand in for it, and it misses writes.
          description: "{{ $labels.instance }} does not answer, or says that it does not serve."
          runbook: docs/operations.md#a-node-is-not-ready

      - alert: RondelNodeRestarts
        expr: changes(process_start_time_seconds{job=~"rondel.*"}[1h]) >= 3
        labels: { severity: warning }
        annotations:
          summary: Connections to one node break again and again.
          description: "{{ $labels.instance }} was started again {{ $value }} times within an hour."
          runbook: docs/operations.md#a-node-restarts-repeatedly

  - name: rondel-requests
    rules:
      - alert: RondelRequestsFail
        expr: |
          sum by (job, operation) (rate(rondel_core_request_seconds_count{outcome="failed"}[3m]))
            / sum by (job, operation) (rate(rondel_core_request_seconds_count[3m])) > 0.01
            unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelMajorityDown|RondelDiskFull", alertstate="firing"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Requests fail.
          description: "{{ $value | humanizePercentage }} of the requests of kind {{ $labels.operation }} to {{ $labels.job }} fail."
          runbook: docs/operations.md#requests-fail

      - alert: RondelRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, operation, le) (
            rate(rondel_core_request_seconds_bucket{operation=~"read|update"}[5m])
          )) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One request of a hundred takes longer than a tenth of a second.
          description: "99 % of the requests of kind {{ $labels.operation }} to {{ $labels.job }} take up to {{ $value | humanizeDuration }}."
          runbook: docs/operations.md#requests-are-slow

      - alert: RondelClientsTurnedAway
        # A node may serve clients of one kind alone.
        expr: |
          (
            increase(rondel_cli_pb_connections_refused_total[5m]) + increase(rondel_cli_http_connections_refused_total[5m])
              or increase(rondel_cli_pb_connections_refused_total[5m])
              or increase(rondel_cli_http_connections_refused_total[5m])
          ) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Some clients can't connect.
          description: "{{ $labels.instance }} closed {{ $value | humanize }} new connections within 5 minutes, since it has too many."
          runbook: docs/operations.md#connections-are-refused

      # Nodes renew their own ones long before. One that is starting has none yet, and says 0.
      - alert: RondelCertificateEnds
        expr: rondel_cli_certificate_expires_seconds < 14 * 86400 != 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Clients that check certificates can't connect once this one has ended.
          description: "The certificate of {{ $labels.instance }} ends in {{ $value | humanizeDuration }}."
          runbook: docs/operations.md#a-certificate-is-expiring

  - name: rondel-disks
    rules:
      - alert: RondelDiskFull
        expr: rondel_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: One node takes no writes. The others keep them for it, until their disks are full too. Then writes fail.
          description: The disk of {{ $labels.instance }} has less free space than its reserve.
          runbook: docs/operations.md#the-disk-is-full

      - alert: RondelStoreStopped
        expr: rondel_core_store_failed == 1
        labels: { severity: warning }
        annotations:
          summary: Clients of one node can't use it, since its disk has failed. The other nodes stand in for it.
          description: The store of {{ $labels.instance }} has stopped after an I/O error, and does not go on by itself.
          runbook: docs/operations.md#the-disk-reports-an-error

      - alert: RondelPartOfStoreLost
        expr: rondel_core_store_gap_ratio > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Some keys have one copy less, and can't be read if another node fails.
          description: "{{ $labels.instance }} still lacks {{ $value | humanizePercentage }} of the positions that it lost with a file."
          runbook: docs/operations.md#a-data-file-is-corrupt-or-missing

      - alert: RondelRowsDamaged
        expr: rondel_core_store_damaged_rows > 0
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: Some keys have one copy less, since their rows are damaged on disk and are not repaired.
          description: "{{ $value }} rows of {{ $labels.instance }} are damaged."
          runbook: docs/operations.md#rows-are-corrupt-on-disk

  - name: rondel-copies
    rules:
      # Under load a few hints come and go all the time. Those for a node that is down, or without room, have to wait.
      - alert: RondelHintsWait
        expr: |
          sum by (job, member) (rondel_hints_kept) > 100
            and sum by (job, member) (delta(rondel_hints_kept[10m])) >= 0
            unless on (job) ALERTS{
              alertname=~"RondelNoNodeServes|RondelStateForked|RondelMajorityDown|RondelNodeDoesNotServe|RondelStoreStopped|RondelDiskFull",
              alertstate="firing"
            }
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Writes do not reach one of their owners, so they have one copy less there.
          description: "{{ $value }} writes wait for {{ $labels.member }}, and do not become fewer."
          runbook: docs/operations.md#hinted-handoff-is-stalled

      - alert: RondelCopiesDiffer
        expr: increase(rondel_core_exchanged_rows_total[10m]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A read of a single copy may give an old value.
          description: "{{ $labels.instance }} has lacked items of other owners for an hour: {{ $value | humanize }} in 10 minutes."
          runbook: docs/operations.md#replicas-differ-or-are-not-compared

      # A member without data has nothing to compare, and nobody compares anything with one whose disk is full.
      - alert: RondelCopiesNotCompared
        expr: |
          rate(rondel_core_compared_partitions_total[10m]) == 0 and rondel_core_compared_partitions_total > 0
            and on (job, instance) rondel_core_peers_up > 0
            and on (job, instance) rondel_serving == 1
            unless on (job) ALERTS{alertname="RondelDiskFull", alertstate="firing"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Copies that differ stay so, and a read of a single copy may give an old value.
          description: "{{ $labels.instance }} has compared nothing with other owners for an hour."
          runbook: docs/operations.md#replicas-differ-or-are-not-compared

      - alert: RondelClocksApart
        expr: abs(rondel_core_clock_behind_seconds) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Writes through one node take a detour, and items may expire too early or too late.
          description: "The clock of {{ $labels.instance }} differs by {{ $value | humanizeDuration }} from those of the others."
          runbook: docs/operations.md#clock-skew

      - alert: RondelLinkLags
        expr: |
          max by (job, instance) (rondel_core_link_lag_seconds) > 60
            unless on (job) ALERTS{alertname="RondelDeletesKept", alertstate="firing"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: If the linked cluster fails now, its last writes are lost.
          description: "{{ $labels.instance }} may lack what a linked cluster has written within {{ $value | humanizeDuration }}."
          runbook: docs/operations.md#replication-lag

      - alert: RondelWritesUnknown
        expr: increase(rondel_core_foreign_dots_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: One node may have lost writes, or two processes run as the same node.
          description: "{{ $labels.instance }} got {{ $value | humanize }} copies with writes in its name that it does not know."
          runbook: docs/operations.md#a-node-does-not-know-its-own-writes

      - alert: RondelDeletesKept
        expr: min_over_time(rondel_core_link_kept_deletes[1d]) > 1000 and delta(rondel_core_link_kept_deletes[1d]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Deleted keys and expired values take more and more room, since a linked cluster can't be asked about them.
          description: "{{ $labels.instance }} keeps {{ $value | humanize }} more of them than a day ago."
          runbook: docs/links.md#while-a-cluster-is-unreachable
