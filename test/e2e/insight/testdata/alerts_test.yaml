# Unit tests for "promtool test rules". Each one has series that must fire and, where labels allow
# it, similar ones that must not.
rule_files: [../../../../packaging/prometheus/alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'pelorus_control_shard_down{keyspace="k",shard="-80"}'
        values: 1x20
      - series: 'pelorus_control_shard_down{keyspace="k",shard="80-"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusShardDown}
      - eval_time: 20m
        alertname: PelorusShardDown
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "k", shard: "-80"}
            exp_annotations:
              summary: Shard k/-80 takes no writes.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/no-primary.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_server_stalled{server="a"}'
        values: 1x20
      - series: 'pelorus_gateway_server_stalled{server="b"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusServerStalled}
      - eval_time: 20m
        alertname: PelorusServerStalled
        exp_alerts:
          - exp_labels: {severity: "critical", server: "a"}
            exp_annotations:
              summary: Gateways reject writes because server a is hung or cannot commit.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/no-primary.md
  - interval: 1m
    input_series:
      - series: 'pelorus_control_shards{keyspace="k",health="degraded"}'
        values: 1x20
      - series: 'pelorus_control_shards{keyspace="k",health="ok"}'
        values: 3x20
      - series: 'pelorus_control_shards{keyspace="k",health="unknown"}'
        values: 0x18 1 1
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusShardDegraded}
      - eval_time: 20m
        alertname: PelorusShardDegraded
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "k", health: "degraded"}
            exp_annotations:
              summary: Keyspace k has shards whose health is degraded.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/broken-replica.md
  - interval: 1m
    input_series:
      - series: 'pelorus_orchestrator_findings{code="a",status="observed"}'
        values: 1x20
      - series: 'pelorus_orchestrator_findings{code="b",status="recovering"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusFindingNeedsOperator}
      - eval_time: 20m
        alertname: PelorusFindingNeedsOperator
        exp_alerts:
          - exp_labels: {severity: "warning", code: "a"}
            exp_annotations:
              summary: The orchestrator does not repair the finding a.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/failed-recovery.md
  - interval: 1m
    input_series:
      - series: 'pelorus_orchestrator_recoveries_ended_total{action="first",outcome="failed"}'
        values: _x16 1x4
      - series: 'pelorus_orchestrator_recoveries_ended_total{action="old",outcome="failed"}'
        values: 1x20
      - series: 'pelorus_orchestrator_recoveries_ended_total{action="fine",outcome="done"}'
        values: 0+1x20
    alert_rule_test:
      - eval_time: 20m
        alertname: PelorusRecoveryFailed
        exp_alerts:
          - exp_labels: {severity: "critical", action: "first"}
            exp_annotations:
              summary: A recovery (first) has failed.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/failed-recovery.md
  - interval: 1m
    input_series:
      - series: 'pelorus_tablet_heartbeat_lag_seconds{keyspace="k",shard="-",tablet="a"}'
        values: 0+30x20
      - series: 'pelorus_tablet_heartbeat_lag_seconds{keyspace="k",shard="-",tablet="b"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusReplicationLag}
      - eval_time: 20m
        alertname: PelorusReplicationLag
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "k", shard: "-", tablet: "a"}
            exp_annotations:
              summary: Tablet a is more than a minute behind its primary.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/broken-replica.md
  - interval: 1m
    input_series:
      - series: 'pelorus_tablet_disk_free_bytes{tablet="a"}'
        values: 100000000000-1000000000x20
      - series: 'pelorus_tablet_disk_free_bytes{tablet="b"}'
        values: 100000000000-1000000x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusDiskFilling}
      - eval_time: 20m
        alertname: PelorusDiskFilling
        exp_alerts:
          - exp_labels: {severity: "warning", tablet: "a"}
            exp_annotations:
              summary: The disk of tablet a is almost full, or will be within two days.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/disk-full.md
  - interval: 1m
    input_series:
      - series: 'pelorus_tablet_redo_undecided{keyspace="k",shard="-80"}'
        values: 1x20
      - series: 'pelorus_tablet_redo_undecided{keyspace="k",shard="80-"}'
        values: 0x19 1
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusTransactionUnresolved}
      - eval_time: 20m
        alertname: PelorusTransactionUnresolved
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "k", shard: "-80"}
            exp_annotations:
              summary: Shard k/-80 has an unresolved cross-shard transaction.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/unresolved-transaction.md
  - interval: 1m
    input_series:
      - series: 'pelorus_control_workflows{keyspace="k",condition="stalled"}'
        values: 1x20
      - series: 'pelorus_control_workflows{keyspace="k",condition="paused"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusWorkflowStalled}
      - eval_time: 20m
        alertname: PelorusWorkflowStalled
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "k", condition: "stalled"}
            exp_annotations:
              summary: A workflow of keyspace k is stalled.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/stalled-workflow.md
  - interval: 1m
    input_series:
      - series: 'pelorus_control_topology_suspended'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusTopologySuspended}
      - eval_time: 20m
        alertname: PelorusTopologySuspended
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: etcd has lost data, and failover is off until the topology is rebuilt.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-outage.md
  - interval: 1m
    input_series:
      - series: 'etcd_server_has_leader{instance="a"}'
        values: 0x20
      - series: 'pelorus_build_info{instance="a",role="topo"}'
        values: 1x20
      - series: 'etcd_server_has_leader{instance="foreign"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusTopologyWithoutLeader}
      - eval_time: 20m
        alertname: PelorusTopologyWithoutLeader
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "a"}
            exp_annotations:
              summary: The etcd member a has no leader.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-outage.md
  - interval: 1m
    input_series:
      - series: 'pelorus_topo_full{instance="a"}'
        values: 1x20
      - series: 'pelorus_topo_full{instance="b"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusTopologyFull}
      - eval_time: 20m
        alertname: PelorusTopologyFull
        exp_alerts:
          - exp_labels: {severity: "critical", instance: "a"}
            exp_annotations:
              summary: The etcd member a has reached its quota, so failover is off.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-full.md
  - interval: 1m
    input_series:
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="a"}'
        values: 90x20
      - series: 'etcd_mvcc_db_total_size_in_use_in_bytes{instance="b"}'
        values: 70x20
      - series: 'etcd_server_quota_backend_bytes{instance="a"}'
        values: 100x20
      - series: 'etcd_server_quota_backend_bytes{instance="b"}'
        values: 100x20
      - series: 'pelorus_build_info{instance="a",role="topo"}'
        values: 1x20
      - series: 'pelorus_build_info{instance="b",role="topo"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusTopologyNearlyFull}
      - eval_time: 20m
        alertname: PelorusTopologyNearlyFull
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: The etcd member a uses more than 80 % of its quota.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/etcd-full.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_query_errors_total{keyspace="k",cause="cluster"}'
        values: 0+5x20
      - series: 'pelorus_gateway_query_duration_seconds_count{keyspace="k"}'
        values: 0+100x20
      - series: 'pelorus_gateway_query_errors_total{keyspace="app",cause="statement"}'
        values: 0+50x20
      - series: 'pelorus_gateway_query_duration_seconds_count{keyspace="app"}'
        values: 0+100x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusQueryErrors}
      - eval_time: 20m
        alertname: PelorusQueryErrors
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "k"}
            exp_annotations:
              summary: More than 1 % of the statements in keyspace k fail for lack of a server or resource.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_query_duration_seconds_bucket{keyspace="k",plan_type="single-shard",le="1"}'
        values: 0+90x20
      - series: 'pelorus_gateway_query_duration_seconds_bucket{keyspace="k",plan_type="single-shard",le="5"}'
        values: 0+100x20
      - series: 'pelorus_gateway_query_duration_seconds_bucket{keyspace="k",plan_type="single-shard",le="+Inf"}'
        values: 0+100x20
      - series: 'pelorus_gateway_query_duration_seconds_bucket{keyspace="fast",plan_type="single-shard",le="1"}'
        values: 0+100x20
      - series: 'pelorus_gateway_query_duration_seconds_bucket{keyspace="fast",plan_type="single-shard",le="+Inf"}'
        values: 0+100x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusQueryLatency}
      - eval_time: 20m
        alertname: PelorusQueryLatency
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "k"}
            exp_annotations:
              summary: The p99 latency of single-shard statements in keyspace k exceeds a second.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_pool_events_total{server="a",event="timeout"}'
        values: 0+1x20
      - series: 'pelorus_gateway_pool_events_total{server="b",event="dial"}'
        values: 0+9x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusPoolExhausted}
      - eval_time: 20m
        alertname: PelorusPoolExhausted
        exp_alerts:
          - exp_labels: {severity: "warning", server: "a"}
            exp_annotations:
              summary: Statements get no connection to server a.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/slow-queries.md
  - interval: 1m
    input_series:
      - series: 'pelorus_build_info{instance="a",role="control"}'
        values: 1x5
      - series: 'up{instance="a"}'
        values: 1x5 0x15
      - series: 'pelorus_build_info{instance="b",role="gateway"}'
        values: 1x20
      - series: 'up{instance="b"}'
        values: 1x20
      - series: 'up{instance="foreign"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusProcessMissing}
      - eval_time: 20m
        alertname: PelorusProcessMissing
        exp_alerts:
          - exp_labels: {severity: "warning", role: "control", instance: "a"}
            exp_annotations:
              summary: The control process at a does not answer.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/process-down.md
  - interval: 1m
    input_series:
      - series: 'pelorus_certificate_expiry_timestamp_seconds{instance="a"}'
        values: 86400x20
      - series: 'pelorus_certificate_expiry_timestamp_seconds{instance="b"}'
        values: 8640000x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusCertificateExpiring}
      - eval_time: 20m
        alertname: PelorusCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: A certificate of a expires within 14 days.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/process-down.md
  - interval: 1m
    input_series:
      - series: 'pelorus_backup_archive_lag_seconds{keyspace="a",shard="-"}'
        values: 300x20
      - series: 'pelorus_backup_archive_lag_seconds{keyspace="b",shard="-"}'
        values: 2x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusArchiveLag}
      - eval_time: 20m
        alertname: PelorusArchiveLag
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "a", shard: "-"}
            exp_annotations:
              summary: The binlog archive of a/- is more than a minute behind.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
  - interval: 1m
    input_series:
      - series: 'pelorus_backup_restorable{keyspace="a"}'
        values: 0x20
      - series: 'pelorus_backup_restorable{keyspace="b"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusNotRestorable}
      - eval_time: 20m
        alertname: PelorusNotRestorable
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "a"}
            exp_annotations:
              summary: Keyspace a cannot be restored to the present.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
  - interval: 1m
    input_series:
      - series: 'pelorus_backup_stale{keyspace="a"}'
        values: 1x20
      - series: 'pelorus_backup_stale{keyspace="b"}'
        values: 0x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusBackupStale}
      - eval_time: 20m
        alertname: PelorusBackupStale
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "a"}
            exp_annotations:
              summary: Keyspace a has no recent backup.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/backups.md
  - interval: 1m
    input_series:
      - series: 'pelorus_binlog_running{keyspace="a",instance="1"}'
        values: 0x20
      - series: 'pelorus_binlog_running{keyspace="b",instance="1"}'
        values: 0x20
      - series: 'pelorus_binlog_running{keyspace="b",instance="2"}'
        values: 1x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusBinlogStopped}
      - eval_time: 20m
        alertname: PelorusBinlogStopped
        exp_alerts:
          - exp_labels: {severity: "critical", keyspace: "a"}
            exp_annotations:
              summary: No control node can write the merged binlog of a.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/binlog.md
  - interval: 1m
    input_series:
      - series: 'pelorus_binlog_lag_seconds{keyspace="a"}'
        values: 300x20
      - series: 'pelorus_binlog_lag_seconds{keyspace="b"}'
        values: 2x20
    alert_rule_test:
      - {eval_time: 0m, alertname: PelorusBinlogLag}
      - eval_time: 20m
        alertname: PelorusBinlogLag
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "a"}
            exp_annotations:
              summary: The merged binlog of a is more than a minute behind.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/guides/binlog.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_admission_events_total{keyspace="a",shard="-",tablet="one",event="shed",instance="1"}'
        values: 0+600x10
      - series: 'pelorus_gateway_admission_events_total{keyspace="a",shard="-",tablet="one",event="shed",instance="2"}'
        values: 0+60x10
      - series: 'pelorus_gateway_overload_cause{tablet="one",digest="00000000000000ab",instance="1"}'
        values: 1x10
      - series: 'pelorus_gateway_admission_events_total{keyspace="a",shard="-",tablet="many",event="shed"}'
        values: 0+120x10
      - series: 'pelorus_gateway_admission_events_total{keyspace="a",shard="-",tablet="burst",event="shed"}'
        values: 0 0 0 0 500x6
      - series: 'pelorus_gateway_admission_events_total{keyspace="a",shard="-",tablet="burst",event="queued"}'
        values: 0+600x10
    alert_rule_test:
      - {eval_time: 1m, alertname: PelorusServerOverloaded}
      - eval_time: 5m
        alertname: PelorusServerOverloaded
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "a", shard: "-", tablet: "one"}
            exp_annotations:
              summary: >-
                Gateways shed 11 statements per second for tablet one. Most of the load comes from digest
                00000000000000ab. Run "pelorus status" for the statement, its user and a remedy.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
          - exp_labels: {severity: "warning", keyspace: "a", shard: "-", tablet: "many"}
            exp_annotations:
              summary: >-
                Gateways shed 2 statements per second for tablet many. Run "pelorus status" for the statement, its
                user and a remedy.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
  - interval: 1m
    input_series:
      - series: 'pelorus_gateway_hot_row_wait_seconds{instance="1",digest="00000000000000ab"}'
        values: 0.2x4 30x5
      - series: 'pelorus_gateway_hot_row_wait_seconds{instance="2"}'
        values: 0x10
      - series: 'pelorus_gateway_crash_block{rule="crash-1",digest="00000000000000cd"}'
        values: _x5 1x5
    alert_rule_test:
      - {eval_time: 4m, alertname: PelorusHotRow}
      - {eval_time: 4m, alertname: PelorusStatementCrashesServers}
      - eval_time: 8m
        alertname: PelorusHotRow
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: >-
                Statements wait 30s for a hot row. The oldest has digest 00000000000000ab. Run
                "pelorus queries activity locks" to find the transaction that holds it.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
      - eval_time: 5m
        alertname: PelorusStatementCrashesServers
        exp_alerts:
          - exp_labels: {severity: "critical", rule: "crash-1", digest: "00000000000000cd"}
            exp_annotations:
              summary: >-
                Digest 00000000000000cd is blocked for a while, because servers crashed as they ran it. Run
                "pelorus status" for the statement, its user and a remedy.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/overload.md
  - interval: 1m
    input_series:
      - series: 'pelorus_tablet_purge_lag{tablet="a"}'
        values: 200000x20
      - series: 'pelorus_tablet_purge_lag{tablet="b"}'
        values: 500x18 200000 200000
    alert_rule_test:
      - eval_time: 20m
        alertname: PelorusPurgeLag
        exp_alerts:
          - exp_labels: {severity: "warning", tablet: "a"}
            exp_annotations:
              summary: InnoDB on tablet a is far behind in purging old row versions.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/purge-lag.md
  - interval: 1m
    input_series:
      - series: 'pelorus_control_counter_used_ratio{keyspace="a"}'
        values: 0.85x20
      - series: 'pelorus_control_counter_used_ratio{keyspace="b"}'
        values: 0.5x20
    alert_rule_test:
      - eval_time: 20m
        alertname: PelorusCounterNearLimit
        exp_alerts:
          - exp_labels: {severity: "warning", keyspace: "a"}
            exp_annotations:
              summary: A counter in keyspace a is near the limit of its column.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/counter-limit.md
  - interval: 1m
    input_series:
      - series: 'pelorus_tablet_disk_free_bytes{tablet="a"}'
        values: 100000000000-50000000x400
      - series: 'pelorus_tablet_disk_free_bytes{tablet="b"}'
        values: 100000000000-1000000x400
    alert_rule_test:
      - eval_time: 400m
        alertname: PelorusDiskFilling
        exp_alerts:
          - exp_labels: {severity: "warning", tablet: "a"}
            exp_annotations:
              summary: The disk of tablet a is almost full, or will be within two days.
              runbook_url: https://github.com/pelorusdb/pelorus/blob/main/docs/runbooks/disk-full.md
