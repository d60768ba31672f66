# Alerting rules for a Rondel cluster. `summary` gives the impact, `description` the values, and `runbook` the section of the
# manual with the remedy.
#
# critical: act now; clients get errors or soon will, or data is at risk
# warning:  act the same day; the cluster works, with less margin
#
# Each cause fires one alert, which suppresses the others. RondelRequestsFail also fires if clients get errors, unless the
# first alert is critical too. A fork suppresses neither RondelRequestsFail nor RondelNoNodeServes. Nodes that are down do not
# suppress RondelCapabilityUnavailable and RondelRegistersUnavailable, which say what clients have lost.
#
# Each cluster is one Prometheus job, whose name begins with `rondel`. To test the rules:
#
#     promtool test rules deploy/prometheus/alerts.test.yml

groups:
  - name: rondel-serving
    rules:
      # With service discovery, a node without an address has no target, so `up` vanishes instead of falling to 0.
      - alert: RondelNoNodeServes
        expr: |
          max by (job) (up{job=~"rondel.*"}) == 0 or max by (job) (rondel_serving) == 0
            or 0 * max by (job) (max_over_time(up{job=~"rondel.*"}[1d])) unless on (job) up
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Every read and write fails.
          description: "No node of {{ $labels.job }} is ready."
          runbook: docs/operating/operations.md#a-node-is-not-ready

      - alert: RondelNothingScraped
        expr: absent(up{job=~"rondel.*"}) unless on () ALERTS{alertname="RondelNoNodeServes"}
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No other alert can fire, and the cluster may be down.
          description: Prometheus has no target in any job whose name begins with `rondel`.
          runbook: docs/operating/monitoring.md#a-member-has-no-target

      # Members on another branch count as down, and some go out of service. Neither a restart nor a recovery helps.
      - alert: RondelStateForked
        expr: sum by (job) (rondel_core_state_forked) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Nodes may disagree on users, bucket types and members, and may refuse to change them.
          description: "{{ $value }} of the nodes of {{ $labels.job }} report a fork of the cluster state."
          runbook: docs/operating/members.md#resolving-a-fork

      # 1–2 members have one voter, 3–4 have three, and more have five. Changes stop when a majority of them is down.
      - record: instance:rondel_majority_down
        expr: rondel_voters_down >= 1 + (rondel_core_members >= bool 3) + (rondel_core_members >= bool 5)

      # A node that sees no majority while another sees one is on the smaller side of a cut. Its view must not page for all.
      - record: instance:rondel_cut_off
        expr: |
          instance:rondel_majority_down and on (job) (
            rondel_voters_down and on (job, instance) rondel_serving == 1 unless on (job, instance) instance:rondel_majority_down
          )

      - alert: RondelNodeCutOff
        expr: |
          instance:rondel_cut_off and on (job, instance) rondel_serving == 1
            unless on (job) ALERTS{alertname="RondelStateForked", alertstate="firing"}
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The clients of one node read stale data, and can't use consistent keys. The other nodes keep their majority.
          description: "{{ $labels.instance }} is cut off from most voters."
          runbook: docs/operating/operations.md#members-cannot-reach-each-other

      - alert: RondelDiskHung
        expr: rondel_disk_hung == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: One node stores no writes, so its partitions have one replica less.
          description: "The disk of {{ $labels.instance }} does not finish its syncs."
          runbook: docs/operating/operations.md#the-disk-reports-an-error

      - alert: RondelDataMissing
        expr: max by (job) (rondel_nodes_with_missing_data) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Acknowledged writes may exist only on a node that was removed.
          description: "{{ $labels.job }} lacks the data of {{ $value }} removed nodes. `rondel doctor` names them and the command."
          runbook: docs/operating/members.md#when-a-removed-node-has-data-that-the-cluster-lacks

      - alert: RondelMayBeCopy
        expr: max by (job) (rondel_may_be_copy) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Linked clusters, S3 remotes and webhooks receive nothing.
          description: "{{ $labels.job }} waits for `rondel cluster confirm-move` or `rondel cluster confirm-copy`."
          runbook: docs/operating/members.md#copying-or-moving-a-whole-cluster

      - alert: RondelMemberReplaced
        expr: sum by (job) (increase(rondel_core_members_replaced_total[6h])) > 0
        labels: { severity: warning }
        annotations:
          summary: The cluster has one node less, so the others carry more data and requests.
          description: "{{ $labels.job }} has removed a member that was down for too long."
          runbook: docs/operating/members.md#replacing-dead-nodes-automatically

      - alert: RondelSlotsUnfilled
        expr: rondel_unfilled_slots > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Some partitions have one replica less, so a second failure stops their consistent keys.
          description: "{{ $labels.instance }} has yet to fill {{ $value }} slots of a lost store."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelNValChangeSlow
        expr: max by (job) (rondel_core_replica_moves) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Keys may have only their former replicas, and writes wait for more replicas than usual.
          description: "{{ $value }} changes of n_val in {{ $labels.job }} have not ended."
          runbook: docs/using/data-model.md#changing-n_val

      - alert: RondelMajorityDown
        expr: |
          max by (job) (
            instance:rondel_majority_down unless on (job, instance) instance:rondel_cut_off
          ) unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelStateForked", alertstate="firing"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Members, bucket types and users can't be changed. RondelCapabilityUnavailable names what else fails.
          description: "{{ $value }} of the voters of {{ $labels.job }} are down, so consensus has no majority."
          runbook: docs/operating/operations.md#most-voters-are-down

      # RondelMajorityDown and RondelStateForked cover the capability `membership`.
      - alert: RondelCapabilityUnavailable
        expr: |
          max by (job, capability) (
            rondel_capability_state{capability!="membership"} == 2 and on (job, instance) rondel_serving == 1
              unless on (job, instance) instance:rondel_cut_off
          ) unless on (job) ALERTS{alertname=~"RondelStateForked|RondelDataLost", alertstate="firing"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Clients can't use one of the cluster's features.
          description: "The capability {{ $labels.capability }} of {{ $labels.job }} is unavailable."
          runbook: docs/operating/monitoring.md#health-per-capability

      # A node that is not ready may not have found the other members yet.
      - alert: RondelRegistersUnavailable
        expr: |
          max by (job) (
            rondel_core_register_unavailable_partitions > 0 and on (job, instance) rondel_serving == 1
              unless on (job, instance) instance:rondel_cut_off
          ) unless on (job) ALERTS{alertname="RondelStateForked", alertstate="firing"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Reads and writes of some or all consistent keys, locks and S3 objects fail.
          description: "Half or more of the replicas are down or lost in {{ $value }} partitions of {{ $labels.job }}."
          runbook: docs/operating/operations.md#consistent-keys-are-unavailable

      # In a cluster with consistent keys, every node is unconfirmed for a second or two after a restart.
      - alert: RondelVoterUnconfirmed
        expr: |
          rondel_core_voter_unconfirmed == 1 and on (job, instance) rondel_serving == 1
            unless on (job) ALERTS{alertname=~"RondelStateForked|RondelMajorityDown", alertstate="firing"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One voter does not vote, which may block changes of members, bucket types and users.
          description: "{{ $labels.instance }} has restarted or was rolled back, and does not vote until it is confirmed."
          runbook: docs/operating/members.md#confirming-restarted-voters

      - alert: RondelNodeDoesNotServe
        expr: |
          (up{job=~"rondel.*"} == 0 or rondel_serving == 0)
            unless on (job, instance) rondel_core_store_failed == 1
            unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelStateForked|RondelMajorityDown", alertstate="firing"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: One node is unavailable to clients and misses writes. Fallbacks take its requests.
          description: "{{ $labels.instance }} is unreachable or not ready."
          runbook: docs/operating/operations.md#a-node-is-not-ready

      - record: job:rondel_members_without_target
        expr: max by (job) (rondel_core_members) - count by (job) (up{job=~"rondel.*"}) > 0

      # The best-connected node reaches fewer members than there are targets that serve, plus members without a target.
      # Applications on core export no rondel_serving, so there every target that answers counts as serving.
      - alert: RondelMemberMissing
        expr: |
          job:rondel_members_without_target and on (job) (
            max by (job) (rondel_core_peers_up) + 1
              < (sum by (job) (rondel_serving) or sum by (job) (up{job=~"rondel.*"})) + job:rondel_members_without_target
          ) unless on (job) ALERTS{alertname=~"RondelNoNodeServes|RondelStateForked|RondelMajorityDown", alertstate="firing"}
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A member is down, and Prometheus has no target for it. Fallbacks take its requests.
          description: "{{ $value }} of the members of {{ $labels.job }} have no target. `rondel status` names those that are down."
          runbook: docs/operating/monitoring.md#a-member-has-no-target

      - alert: RondelMemberNotScraped
        expr: |
          job:rondel_members_without_target unless on (job)
            ALERTS{alertname=~"RondelMemberMissing|RondelNoNodeServes|RondelStateForked|RondelMajorityDown"}
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A member runs, but no alert would report its faults.
          description: "{{ $value }} of the members of {{ $labels.job }} have no target."
          runbook: docs/operating/monitoring.md#a-member-has-no-target

      - alert: RondelNodeRestarts
        expr: changes(process_start_time_seconds{job=~"rondel.*"}[1h]) >= 3
        labels: { severity: warning }
        annotations:
          summary: Connections to one node break repeatedly.
          description: "{{ $labels.instance }} restarted {{ $value }} times within an hour."
          runbook: docs/operating/operations.md#a-node-restarts-repeatedly

  - name: rondel-requests
    rules:
      # A node without client listeners, or of a release without client metrics, counts with its requests to core.
      - record: instance:rondel_requests:rate
        expr: |
          rate(rondel_client_requests_total[3m])
            or label_replace(rate(rondel_core_request_seconds_count[3m]), "api", "core", "", "")
              unless on (job, instance) rondel_client_requests_total{api!="admin"}

      # Jobs have their own alert, and the pings of a load balancer fail on every node that is not ready.
      - alert: RondelRequestsFail
        expr: |
          sum by (job, api, operation) (instance:rondel_requests:rate{outcome="failed", operation!~"mapreduce|other"})
            / sum by (job, api, operation) (instance:rondel_requests:rate) > 0.01
            unless on (job) ALERTS{
              alertname=~"RondelNoNodeServes|RondelMajorityDown|RondelRegistersUnavailable|RondelDiskFull",
              alertstate="firing"
            }
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Requests fail.
          description: "{{ $value | humanizePercentage }} of {{ $labels.api }} {{ $labels.operation }} requests to {{ $labels.job }} fail."
          runbook: docs/operating/operations.md#requests-fail

      # Listings, searches, jobs and S3 transfers take as long as they are large.
      - alert: RondelRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, operation, le) (
            rate(rondel_client_request_seconds_bucket{api=~"pb|http", operation=~"read|write"}[5m])
              or rate(rondel_core_request_seconds_bucket{operation=~"read|update"}[5m])
                unless on (job, instance) rondel_client_requests_total{api!="admin"}
          )) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 latency is above 100 ms.
          description: "The p99 latency of {{ $labels.operation }} requests to {{ $labels.job }} is {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#requests-are-slow

      - alert: RondelClientsTurnedAway
        # A node may lack any of the listeners.
        expr: |
          sum without (api) (
            label_replace(increase(rondel_cli_pb_connections_refused_total[5m]), "api", "pb", "", "")
              or label_replace(increase(rondel_cli_http_connections_refused_total[5m]), "api", "http", "", "")
              or label_replace(increase(rondel_s3_connections_refused_total[5m]), "api", "s3", "", "")
              or label_replace(increase(rondel_dynamodb_connections_refused_total[5m]), "api", "dynamodb", "", "")
          ) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Some clients can't connect.
          description: "{{ $labels.instance }} is at its connection limit, and refused {{ $value | humanize }} connections within 5 minutes."
          runbook: docs/operating/operations.md#connections-are-refused

      # Nodes renew certificates of the cluster's CA much earlier. A starting node has no certificate yet, and reports 0.
      - alert: RondelCertificateEnds
        expr: rondel_cli_certificate_expires_seconds < 14 * 86400 != 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Clients that verify certificates can't connect after this certificate expires.
          description: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}."
          runbook: docs/operating/security.md#certificates

      - alert: RondelUserCertificateEnds
        expr: max by (job) (rondel_cli_user_certificates_expiring) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: An application can't log in after its certificate expires.
          description: "A user of {{ $labels.job }} logs in with a certificate that is due for renewal. `rondel doctor` names the user."
          runbook: docs/operating/security.md#certificates

      # A node without such a CA reports 0.
      - alert: RondelCaEnds
        expr: min by (job, ca) (rondel_cli_ca_expires_seconds != 0) < 90 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Certificates can't be verified after their CA expires.
          description: "A CA of {{ $labels.job }} ({{ $labels.ca }}) expires in {{ $value | humanizeDuration }}."
          runbook: docs/operating/security.md#certificates

  - name: rondel-disks
    rules:
      - alert: RondelDiskFull
        expr: rondel_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: One node refuses writes. The others store hints for it until their disks are full too, and then writes fail.
          description: The disk of {{ $labels.instance }} has less free space than its reserve.
          runbook: docs/operating/operations.md#the-disk-is-full

      - alert: RondelDiskNearlyFull
        expr: rondel_disk_free_bytes / rondel_disk_size_bytes < 0.1 unless rondel_disk_full == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One node will refuse writes once its disk is full.
          description: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free."
          runbook: docs/operating/operations.md#the-disk-is-full

      - alert: RondelMergeLacksSpace
        expr: rondel_core_store_merge_lacking_bytes > 0 unless on (job, instance) rondel_disk_full == 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Deleted data stays on the disk of one node, and its writes may be delayed and then refused.
          description: "A merge or conversion on {{ $labels.instance }} waits for {{ $value | humanize1024 }}B more of free disk space."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelMergesBehind
        expr: |
          (rondel_core_store_runs > 32 or rondel_core_store_merges_blocked == 1)
            unless on (job, instance) rondel_disk_full == 1
            unless on (job, instance) ALERTS{alertname="RondelMergeLacksSpace", alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Writes to one node are delayed or soon will be, and may then be refused.
          description: "The merges of {{ $labels.instance }} are behind, or lack disk space or file descriptors."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelStoreStopped
        expr: rondel_core_store_failed == 1
        labels: { severity: warning }
        annotations:
          summary: One node is unavailable to clients because its disk has failed. Fallbacks take its requests.
          description: "The store of {{ $labels.instance }} stopped after an I/O error, and does not restart automatically."
          runbook: docs/operating/operations.md#the-disk-reports-an-error

      - alert: RondelDataLost
        expr: rondel_core_lost_ranges > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Some keys have lost all replicas. Requests for them fail, and so do listings.
          description: "{{ $labels.instance }} can't rebuild {{ $value }} ranges of the ring."
          runbook: docs/operating/operations.md#data-is-lost-on-all-owners

      - alert: RondelPartOfStoreLost
        expr: rondel_core_store_gap_ratio > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Some keys have lost a replica, and can't be read if another node fails.
          description: "{{ $labels.instance }} lost a data file, and has yet to rebuild {{ $value | humanizePercentage }} of its ring positions."
          runbook: docs/operating/operations.md#a-data-file-is-corrupt-or-missing

      - alert: RondelRowsDamaged
        expr: rondel_core_store_damaged_rows > 0
        for: 2h
        labels: { severity: warning }
        annotations:
          summary: Some keys have lost a replica, because corrupt rows on disk are not being repaired.
          description: "{{ $labels.instance }} has {{ $value }} corrupt rows."
          runbook: docs/operating/operations.md#rows-are-corrupt-on-disk

  - name: rondel-copies
    rules:
      # A few hints are normal under load. Hints for a node that is down or has a full disk are expected to wait.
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
          summary: Hinted handoff is stalled, so some writes are missing on one of their owners.
          description: "{{ $value }} hints are waiting for {{ $labels.member }}, and their number is not falling."
          runbook: docs/operating/operations.md#replicas-differ-or-are-not-compared

      - alert: RondelCopiesDiffer
        expr: increase(rondel_core_exchanged_rows_total[10m]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Replicas keep diverging, so a read with R = 1 may return a stale value.
          description: "Anti-entropy has been repairing {{ $labels.instance }} for an hour: {{ $value | humanize }} items in the last 10 minutes."
          runbook: docs/operating/operations.md#replicas-differ-or-are-not-compared

      - alert: RondelLinkRelayed
        expr: rondel_core_relayed_links > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Two members can't reach each other, and depend on a third that relays between them.
          description: "{{ $value }} connections of {{ $labels.instance }} go through a relay."
          runbook: docs/operating/operations.md#members-cannot-reach-each-other

      # A member without data has nothing to compare, and anti-entropy skips a member whose disk is full.
      - alert: RondelCopiesNotCompared
        expr: |
          rate(rondel_core_compared_partitions_total[10m]) == 0 and rondel_core_compared_partitions_total > 0
            and on (job, instance) rondel_core_peers_up > 0
            and on (job, instance) rondel_serving == 1
            unless on (job) ALERTS{alertname="RondelDiskFull", alertstate="firing"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Divergent replicas are not repaired, so a read with R = 1 may return a stale value.
          description: "Anti-entropy on {{ $labels.instance }} has compared no partition for an hour."
          runbook: docs/operating/operations.md#replicas-differ-or-are-not-compared

      # A crash resets the counter, and the losses that it causes precede the first scrape.
      - alert: RondelVnodesLostWrites
        expr: rondel_core_vnode_losses_total > 0 unless (rondel_core_vnode_losses_total == min_over_time(rondel_core_vnode_losses_total[1h]) and rondel_core_vnode_losses_total == rondel_core_vnode_losses_total offset 1h)
        labels: { severity: warning }
        annotations:
          summary: Vnodes of an application have lost acknowledged writes.
          description: "{{ $value }} vnodes of {{ $labels.instance }} have started as lost or behind."
          runbook: docs/building/vnodes.md#operating

      - alert: RondelVnodesUnavailable
        expr: rondel_core_vnodes_unavailable > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Vnodes of an application do not serve.
          description: "{{ $value }} vnodes of {{ $labels.instance }} have failed, or are being refilled."
          runbook: docs/building/vnodes.md#operating

      - alert: RondelNodeOverloaded
        expr: rate(rondel_core_shed_requests_total[2m]) > 0 or rate(rondel_admission_shed_requests_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A node gets more requests than it can serve, and refuses the excess.
          description: "{{ $labels.instance }} refuses {{ $value | humanize }} requests a second."
          runbook: docs/operating/operations.md#a-node-is-overloaded

      - alert: RondelNodeStalls
        expr: increase(rondel_core_stalls_total[15m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: One node keeps pausing, and refuses the writes that wait for it meanwhile.
          description: "{{ $labels.instance }} has stood still {{ $value | printf \"%.0f\" }} times in 15 minutes."
          runbook: docs/operating/operations.md#a-node-stalls

      - alert: RondelClocksApart
        expr: abs(rondel_core_clock_behind_seconds) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: One node forwards its writes to another coordinator, and may refuse certificates and S3 signatures.
          description: "The clock of {{ $labels.instance }} differs from the other nodes by {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#one-clock-is-wrong

      - alert: RondelClocksJumped
        expr: abs(rondel_core_clock_jump_seconds) > 60
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Most clocks have jumped. If the new time lasts for a day, the cluster deletes data by it.
          description: "{{ $labels.instance }} has seen most clocks jump by {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#most-clocks-are-wrong

      - alert: RondelLinkLags
        expr: |
          max by (job, instance) (rondel_core_link_lag_seconds) > 60
            unless on (job) ALERTS{alertname="RondelDeletesKept", alertstate="firing"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: If the linked cluster fails now, its latest writes are lost.
          description: "The replication lag of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#replication-lag

      - alert: RondelWritesUnknown
        expr: increase(rondel_core_foreign_dots_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: One node may have lost writes, or two processes run as the same node.
          description: "{{ $labels.instance }} received {{ $value | humanize }} replicas with writes that it supposedly coordinated but does not know."
          runbook: docs/operating/operations.md#a-node-does-not-know-its-own-writes

      - alert: RondelDeletesKept
        expr: min_over_time(rondel_core_link_kept_deletes[1d]) > 1000 and delta(rondel_core_link_kept_deletes[1d]) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Tombstones and expired values accumulate, because garbage collection is waiting for a linked cluster.
          description: "{{ $labels.instance }} holds {{ $value | humanize }} more of them than a day ago."
          runbook: docs/operating/links.md#while-a-cluster-is-unreachable

  - name: rondel-services
    rules:
      - alert: RondelCapacityNearlyFull
        expr: max by (job, capacity) (rondel_capacity_used_ratio) >= 0.8
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: New definitions are refused once a fixed capacity is full.
          description: "{{ $labels.capacity }} of {{ $labels.job }} is {{ $value | humanizePercentage }} used."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelCollectionBlocked
        expr: max by (job) (rondel_collection_blocked) == 1
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: Tombstones and expired values pile up while garbage collection waits for a node.
          description: "`rondel doctor` names the node that {{ $labels.job }} waits for."
          runbook: docs/operating/operations.md#garbage-collection-is-blocked

      - alert: RondelQuotaNearlyFull
        expr: max by (job, scope) (rondel_quota_used_ratio) >= 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Writes that need more room are refused once a storage quota is full.
          description: "A {{ $labels.scope }} quota of {{ $labels.job }} is {{ $value | humanizePercentage }} used."
          runbook: docs/operating/operations.md#troubleshooting

      # For daily backups. A cluster that never had a backup lacks the metric.
      - alert: RondelBackupOld
        expr: min by (job) (rondel_backup_age_seconds) > 26 * 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A restore would lose more than a day of writes.
          description: "The last complete backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old."
          runbook: docs/operating/backup.md#scheduling-backups

      # An index that is being built is expected to lag. An indexer that has failed starts again every few seconds.
      - alert: RondelSearchBehind
        expr: |
          max by (job, instance) (rondel_search_lag_seconds > 10 unless rondel_search_unverified_cells > 0)
            or max by (job, instance) (max_over_time(rondel_search_stopped_indexes[3m]) > 0)
            unless on (job, instance) rondel_disk_full == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Searches use other replicas, and wait or fail if too few have a current index.
          description: "A search index on {{ $labels.instance }} lags by over 10 seconds, or has stopped."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelHooksFail
        expr: sum by (job) (increase(rondel_script_hook_calls_total{outcome="failed"}[3m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A failed pre-commit hook refuses its write, and a failed post-commit hook is not repeated.
          description: "{{ $value | humanize }} calls of hooks in {{ $labels.job }} failed within 3 minutes."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelHooksBehind
        expr: rondel_script_hook_backlog_writes >= 128
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Post-commit hooks run late, and writers may have to wait for them.
          description: "{{ $value }} writes on {{ $labels.instance }} wait for their post-commit hooks."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelAuditEventsLost
        expr: increase(rondel_cli_audit_lost_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: The audit log is incomplete.
          description: "{{ $labels.instance }} has dropped about {{ $value | humanize }} audit events in the last hour."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelJobsFail
        expr: |
          sum by (job) (rate(rondel_mapreduce_jobs_total{outcome=~"failed|timeout|refused"}[5m]))
            / sum by (job) (rate(rondel_mapreduce_jobs_total{outcome!="cancelled"}[5m])) > 0.1
            unless on (job) ALERTS{alertname="RondelCapabilityUnavailable", capability="mapreduce", alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: MapReduce jobs fail.
          description: "{{ $value | humanizePercentage }} of the jobs in {{ $labels.job }} fail, time out or are refused."
          runbook: docs/operating/operations.md#troubleshooting

  - name: rondel-entities
    rules:
      - alert: RondelEntitiesOverloaded
        expr: rate(rondel_core_entity_refusals_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Entities keep refusing calls.
          description: "{{ $labels.instance }} refuses {{ $value | humanize }} calls a second, for lack of room."
          runbook: docs/building/deploying.md#entities-refuse-calls

      - alert: RondelEntitySendsLag
        expr: max by (job, type) (rondel_entity_outbox_age_seconds) > 600
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A send of an entity does not arrive.
          description: "A send of {{ $labels.type }} has waited for {{ $value | humanizeDuration }}."
          runbook: docs/building/deploying.md#sends-are-stuck

      - alert: RondelEntityMethodMissing
        expr: max by (job, type) (rondel_entity_missing_methods) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Stored sends name a method that a release lacks.
          description: "Sends of {{ $labels.type }} wait for a release that has their method."
          runbook: docs/building/deploying.md#sends-are-stuck

      - alert: RondelEntityStateLarge
        expr: max by (job, type) (rondel_entity_state_bytes) > 196608
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: An entity's state nears its limit.
          description: "A state of {{ $labels.type }} has {{ $value | humanize1024 }}B of 256 KiB."
          runbook: docs/building/deploying.md#a-state-nears-its-limit

      - alert: RondelEntityLeasesLost
        # One stall loses many leases at once, so only losses that recur count.
        expr: increase(rondel_core_entity_leases_lost_total[15m]) > 0
        for: 20m
        labels: { severity: warning }
        annotations:
          summary: A node keeps losing the leases for its entities.
          description: "{{ $labels.instance }} does not renew its leases in time, and drops its instances."
          runbook: docs/building/deploying.md#entities-lose-their-leases

  - name: rondel-workers
    rules:
      - alert: RondelCallbackFaults
        # A series appears with its first fault, which `increase` does not see.
        expr: >-
          increase(rondel_core_callback_faults_total[15m]) > 0
          or (rondel_core_callback_faults_total > 0 unless rondel_core_callback_faults_total offset 15m)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A function of a service has panicked, blocked or crashed.
          description: "{{ $labels.callback }} of {{ $labels.owner }} had a {{ $labels.kind }} on {{ $labels.instance }}."
          runbook: docs/building/deploying.md#finding-a-callbacks-bugs

      - alert: RondelWorkerUnhealthy
        # A node that is out of service has its own alert.
        expr: rondel_core_worker_healthy == 0 unless on (job, instance) rondel_serving == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Background work has panicked, hangs, or keeps failing.
          description: "The worker {{ $labels.worker }} of {{ $labels.instance }} is unhealthy."
          runbook: docs/operating/operations.md#troubleshooting

  - name: rondel-transfers
    rules:
      - alert: RondelSpoolFails
        expr: increase(rondel_spool_failures_total[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Large requests wait for slow clients, or are refused.
          description: "The spool of {{ $labels.instance }} is full or failing."
          runbook: docs/operating/operations.md#troubleshooting

      - alert: RondelMemoryShort
        expr: rate(rondel_core_memory_refusals_total[2m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Requests for large values are refused for lack of memory.
          description: "{{ $labels.instance }} has more such requests than it can serve in time."
          runbook: docs/operating/production.md#large-values

  - name: rondel-transactions
    rules:
      - alert: RondelIntentsOld
        expr: |
          max by (job) (rondel_core_transaction_oldest_intent_seconds and on (job, instance) rondel_serving == 1) > 30
            unless on (job) ALERTS{alertname=~"RondelRegistersUnavailable|RondelStateForked", alertstate="firing"}
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Backups, and requests for a key that a transaction has locked, fail.
          description: "A key in {{ $labels.job }} has been locked for {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#consistent-keys-are-unavailable

      - alert: RondelTransactionsConflict
        expr: |
          (sum by (job) (rate(rondel_core_transactions_total{outcome="conflict"}[5m]))
            / sum by (job) (rate(rondel_core_transactions_total[5m])) > 0.01
          or sum by (job) (rate(rondel_core_transactions_total{outcome="cancelled"}[5m]))
            / (sum by (job) (rate(rondel_core_transactions_total[5m])) > 1) > 0.75)
            unless on (job) ALERTS{alertname=~"RondelRegistersUnavailable|RondelIntentsOld", alertstate="firing"}
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Transactions fail because too many of them need the same keys.
          description: "{{ $value | humanizePercentage }} of the transactions in {{ $labels.job }} fail on locked or changed keys."
          runbook: docs/operating/operations.md#transactions-conflict

  - name: rondel-feeds
    rules:
      - alert: RondelFeedLags
        expr: max by (job) (rondel_core_feed_retention_used_ratio) > 0.25
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A change feed will expire unless its consumer catches up.
          description: "A change in {{ $labels.job }} has been pending for {{ $value | humanizePercentage }} of its feed's retention."
          runbook: docs/operating/operations.md#a-consumer-is-behind

      - alert: RondelFeedDeadLetters
        expr: sum by (job) (increase(rondel_core_feed_dead_letters_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: A change feed has given up on changes, which its consumer now lacks.
          description: "New dead letters in {{ $labels.job }} in the last hour: about {{ $value | humanize }}."
          runbook: docs/using/feeds.md#dead-letters

      - alert: RondelFeedExpired
        expr: max by (job) (rondel_core_feeds_expired) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The consumer of a change feed gets no more changes, and may have missed some.
          description: "Expired feeds in {{ $labels.job }}: {{ $value }}."
          runbook: docs/using/feeds.md#expiry

      - alert: RondelWorkPaused
        expr: max by (job) (rondel_delegations_paused) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A hook or feed does not run, because its owner was removed or has lost a permission.
          description: "Paused hooks and feeds in {{ $labels.job }}: {{ $value }}."
          runbook: docs/operating/security.md#delegated-work

  - name: rondel-s3
    rules:
      - alert: RondelS3ChunksMissing
        expr: increase(rondel_s3_chunks_missing_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: Some S3 objects have lost data, and can't be downloaded.
          description: "{{ $value | humanize }} reads on {{ $labels.instance }} found a chunk missing within an hour."
          runbook: docs/operating/operations.md#s3-objects-are-damaged

      - alert: RondelS3SweepStopped
        expr: max by (job) (rondel_s3_sweep_stopped) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: S3 objects or buckets may have been lost, and their data still takes disk space.
          description: "The sweep of {{ $labels.job }} deletes nothing: a loss was accepted, or too much data is unreferenced."
          runbook: docs/operating/operations.md#s3-garbage-collection-has-stopped

      # The collector waits while a partition has no majority.
      - alert: RondelS3CollectorBehind
        expr: |
          max by (job) (rondel_s3_gc_lag_seconds) > 600
            unless on (job) ALERTS{alertname=~"RondelRegistersUnavailable|RondelMajorityDown", alertstate="firing"}
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Deleted and replaced S3 objects still take disk space, and count towards quotas.
          description: "The garbage collector of {{ $labels.job }} has not completed a pass for {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#s3-garbage-collection-has-stopped

      - alert: RondelS3KeyMissing
        expr: rondel_s3_master_keys_missing > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Requests for encrypted S3 objects fail on a node.
          description: "{{ $labels.instance }} lacks {{ $value }} of the master keys in use."
          runbook: docs/operating/operations.md#an-s3-master-key-is-missing

      - alert: RondelS3KeyFileFails
        expr: rondel_s3_key_file_failing > 0 unless rondel_s3_master_keys_missing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A node will lack an S3 master key after its next restart.
          description: "{{ $labels.instance }} can't load its s3.key_file, or has a key only in memory."
          runbook: docs/operating/operations.md#an-s3-master-key-is-missing

      - alert: RondelS3ReplicationLags
        expr: max by (job) (rondel_s3_replication_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The replica of an S3 bucket lacks recent versions.
          description: "S3 replication from {{ $labels.job }} is {{ $value | humanizeDuration }} behind."
          runbook: docs/operating/operations.md#a-consumer-is-behind

      - alert: RondelS3EventsLag
        expr: max by (job) (rondel_s3_event_lag_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: S3 event notifications are late.
          description: "An event in {{ $labels.job }} has been pending for {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#a-consumer-is-behind

      - alert: RondelS3EventsDropped
        expr: sum by (job) (increase(rondel_s3_events_dropped_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: Some S3 event notifications will never be delivered.
          description: "{{ $labels.job }} has dropped {{ $value | humanize }} events within an hour."
          runbook: docs/operating/operations.md#a-consumer-is-behind

  - name: rondel-dynamodb
    rules:
      - alert: RondelTableLags
        expr: max by (job) (rondel_dynamodb_outbox_lag_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A table's stream or global index lacks recent changes.
          description: "A change in {{ $labels.job }} has been pending for {{ $value | humanizeDuration }}."
          runbook: docs/operating/operations.md#a-consumer-is-behind

      - alert: RondelTableWritesThrottled
        expr: sum by (job) (rate(rondel_dynamodb_outbox_full_total[3m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Items change faster than their table's stream or global indexes can follow.
          description: "{{ $labels.job }} throttles {{ $value | humanize }} writes per second."
          runbook: docs/operating/operations.md#a-consumer-is-behind
