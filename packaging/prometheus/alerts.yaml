# Prometheus alert rules for one Pelorus cluster. See docs/guides/monitoring.md.
groups:
  - name: pelorus
    rules:
      - alert: PelorusShardDown
        expr: max by (keyspace, shard) (pelorus_control_shard_down) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.keyspace }}/{{ $labels.shard }} takes no writes.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/no-primary.md
      - alert: PelorusServerStalled
        expr: max by (server) (pelorus_gateway_server_stalled) == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Gateways reject writes because server {{ $labels.server }} is hung or cannot commit.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/no-primary.md
      - alert: PelorusShardDegraded
        expr: max by (keyspace, health) (pelorus_control_shards{health=~"degraded|unknown"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} has shards whose health is {{ $labels.health }}.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/broken-replica.md
      - alert: PelorusFindingNeedsOperator
        expr: max by (code) (pelorus_orchestrator_findings{status=~"observed|unconfirmed|suppressed"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The orchestrator does not repair the finding {{ $labels.code }}.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/failed-recovery.md
      - alert: PelorusRecoveryFailed
        expr: |
          max by (action) (
            increase(pelorus_orchestrator_recoveries_ended_total{outcome="failed"}[10m]) > 0
            or (pelorus_orchestrator_recoveries_ended_total{outcome="failed"}
              unless pelorus_orchestrator_recoveries_ended_total offset 10m)
          )
        labels: {severity: critical}
        annotations:
          summary: A recovery ({{ $labels.action }}) has failed.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/failed-recovery.md
      - alert: PelorusReplicationLag
        expr: max by (keyspace, shard, tablet) (pelorus_tablet_heartbeat_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Tablet {{ $labels.tablet }} is more than a minute behind its primary.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/broken-replica.md
      - alert: PelorusDiskFilling
        expr: |
          min by (tablet) (pelorus_tablet_disk_free_bytes) < 2^30
          or min by (tablet) (predict_linear(pelorus_tablet_disk_free_bytes[1h], 4 * 3600)) < 0
          or min by (tablet) (
            predict_linear(pelorus_tablet_disk_free_bytes[6h], 48 * 3600)
            and pelorus_tablet_disk_free_bytes offset 6h
          ) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The disk of tablet {{ $labels.tablet }} is almost full, or will be within two days.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/disk-full.md
      - alert: PelorusPurgeLag
        expr: max by (tablet) (pelorus_tablet_purge_lag) > 100000
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: InnoDB on tablet {{ $labels.tablet }} is far behind in purging old row versions.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/purge-lag.md
      - alert: PelorusCounterNearLimit
        expr: max by (keyspace) (pelorus_control_counter_used_ratio) >= 0.8
        labels: {severity: warning}
        annotations:
          summary: A counter in keyspace {{ $labels.keyspace }} is near the limit of its column.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/counter-limit.md
      - alert: PelorusTransactionUnresolved
        expr: max by (keyspace, shard) (pelorus_tablet_redo_undecided) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.keyspace }}/{{ $labels.shard }} has an unresolved cross-shard transaction.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/unresolved-transaction.md
      - alert: PelorusWorkflowStalled
        expr: max by (keyspace, condition) (pelorus_control_workflows{condition=~"stalled|failed"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A workflow of keyspace {{ $labels.keyspace }} is {{ $labels.condition }}.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/stalled-workflow.md
      - alert: PelorusTopologySuspended
        expr: max(pelorus_control_topology_suspended) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: etcd has lost data, and failover is off until the topology is rebuilt.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-outage.md
      - alert: PelorusTopologyWithoutLeader
        expr: etcd_server_has_leader == 0 and on (instance) pelorus_build_info{role="topo"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The etcd member {{ $labels.instance }} has no leader.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-outage.md
      - alert: PelorusTopologyFull
        expr: pelorus_topo_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The etcd member {{ $labels.instance }} has reached its quota, so failover is off.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-full.md
      - alert: PelorusTopologyNearlyFull
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes / etcd_server_quota_backend_bytes > 0.8
            and on (instance) pelorus_build_info{role="topo"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The etcd member {{ $labels.instance }} uses more than 80 % of its quota.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-full.md
      - alert: PelorusQueryErrors
        expr: |
          sum by (keyspace) (rate(pelorus_gateway_query_errors_total{cause="cluster"}[5m]))
            / sum by (keyspace) (rate(pelorus_gateway_query_duration_seconds_count[5m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: More than 1 % of the statements in keyspace {{ $labels.keyspace }} fail for lack of a server or resource.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
      - alert: PelorusQueryLatency
        expr: |
          histogram_quantile(0.99, sum by (keyspace, le) (
            rate(pelorus_gateway_query_duration_seconds_bucket{plan_type="single-shard"}[5m])
          )) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The p99 latency of single-shard statements in keyspace {{ $labels.keyspace }} exceeds a second.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
      # A digest in the labels would restart these two alerts whenever the cause changed.
      - alert: PelorusServerOverloaded
        expr: sum by (keyspace, shard, tablet) (rate(pelorus_gateway_admission_events_total{event="shed"}[2m])) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: >-
            Gateways shed {{ humanize $value }} statements per second for tablet {{ $labels.tablet }}.
            {{- with printf "topk(1, sum by (digest) (pelorus_gateway_overload_cause{tablet=%q}))" $labels.tablet | query }}
            Most of the load comes from digest {{ first . | label "digest" }}.{{ end }}
            Run "pelorus status" for the statement, its user and a remedy.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
      - alert: PelorusHotRow
        expr: max(pelorus_gateway_hot_row_wait_seconds) > 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Statements wait {{ humanizeDuration $value }} for a hot row.
            {{- with query "topk(1, pelorus_gateway_hot_row_wait_seconds)" }}
            The oldest has digest {{ first . | label "digest" }}.{{ end }}
            Run "pelorus queries activity locks" to find the transaction that holds it.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
      - alert: PelorusStatementCrashesServers
        expr: max by (rule, digest) (pelorus_gateway_crash_block) == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Digest {{ $labels.digest }} is blocked for a while, because servers crashed as they ran it.
            Run "pelorus status" for the statement, its user and a remedy.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
      - alert: PelorusPoolExhausted
        expr: sum by (server) (rate(pelorus_gateway_pool_events_total{event=~"timeout|refused"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Statements get no connection to server {{ $labels.server }}.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
      - alert: PelorusProcessMissing
        expr: max by (role, instance) (max_over_time(pelorus_build_info[1d])) and on (instance) up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The {{ $labels.role }} process at {{ $labels.instance }} does not answer.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/process-down.md
      - alert: PelorusCertificateExpiring
        expr: min by (instance) (pelorus_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A certificate of {{ $labels.instance }} expires within 14 days.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/process-down.md
      - alert: PelorusArchiveLag
        expr: max by (keyspace, shard) (pelorus_backup_archive_lag_seconds) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The binlog archive of {{ $labels.keyspace }}/{{ $labels.shard }} is more than a minute behind.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
      - alert: PelorusBinlogStopped
        expr: max by (keyspace) (pelorus_binlog_running) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No control node can write the merged binlog of {{ $labels.keyspace }}.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/binlog.md
      - alert: PelorusBinlogLag
        expr: max by (keyspace) (pelorus_binlog_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The merged binlog of {{ $labels.keyspace }} is more than a minute behind.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/binlog.md
      - alert: PelorusNotRestorable
        expr: max by (keyspace) (pelorus_backup_restorable) == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} cannot be restored to the present.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
      - alert: PelorusBackupStale
        expr: min by (keyspace) (pelorus_backup_stale) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Keyspace {{ $labels.keyspace }} has no recent backup.
          runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
