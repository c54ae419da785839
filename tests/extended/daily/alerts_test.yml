# For `promtool test rules`. Each fault starts after minute 9 on node a. Node b stays healthy.
rule_files: [../../../config/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'up{job="raftline",instance="a"}'
        values: 1x9 0x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineNodeDown, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineNodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a does not respond. Check the process and its log."}
  - interval: 1m
    input_series:
      - series: 'up{job="raftline",instance="a"}'
        values: 1x9 0x20
      - series: 'up{job="raftline-2",instance="a"}'
        values: 1x9 0x20
      - series: 'up{job="raftline-2",instance="b"}'
        values: 1x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineClusterDown, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineClusterDown
        exp_alerts:
          - exp_labels: {severity: critical, job: raftline}
            exp_annotations: {summary: "raftline has no node that responds."}
  - interval: 1m
    input_series:
      - series: 'raftline_has_leader{job="raftline",instance="a"}'
        values: 1x9 0x20
      - series: 'raftline_has_leader{job="raftline-2",instance="a"}'
        values: 1x9 0x20
      - series: 'raftline_has_leader{job="raftline-2",instance="b"}'
        values: 1x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineNoLeader, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: raftline}
            exp_annotations: {summary: "raftline has no leader. Restore a majority of its voters."}
  - interval: 1m
    input_series:
      - series: 'raftline_problems{job="raftline",instance="a"}'
        values: 0x9 1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineProblem, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a reports a problem. Run raftline status, and see docs/reference/problems.md."}
  - interval: 1m
    input_series:
      - series: 'raftline_differing_settings{job="raftline",instance="a"}'
        values: 0x9 1x70
    alert_rule_test:
      - {eval_time: 60m, alertname: RaftlineSettingsDiffer, exp_alerts: []}
      - eval_time: 75m
        alertname: RaftlineSettingsDiffer
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline}
            exp_annotations: {summary: "The nodes of raftline have different settings. Run raftline status."}
  - interval: 1m
    input_series:
      - series: 'raftline_term{job="raftline",instance="a"}'
        values: 1x4 2x4 3+1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineFrequentElections, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineFrequentElections
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline}
            exp_annotations: {summary: "raftline keeps electing leaders. Check its network, disks and CPU load."}
  - interval: 1m
    input_series:
      - series: 'raftline_write_stage_seconds_bucket{job="raftline",instance="a",stage="fsync",le="0.01"}'
        values: 0+100x9 900x20
      - series: 'raftline_write_stage_seconds_bucket{job="raftline",instance="a",stage="fsync",le="1"}'
        values: 0+100x30
      - series: 'raftline_write_stage_seconds_bucket{job="raftline",instance="a",stage="fsync",le="+Inf"}'
        values: 0+100x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineSlowDisk, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineSlowDisk
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a takes over 100 ms to sync its log. Check its disk."}
  - interval: 1m
    input_series:
      - series: 'raftline_client_errors_busy_total{job="raftline",instance="a"}'
        values: 7x9 8+1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineOverloaded, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineOverloaded
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a rejects requests with BUSY. Reduce the load."}
  - interval: 1m
    input_series:
      - series: 'raftline_client_errors_oom_total{job="raftline",instance="a"}'
        values: 7x9 8+1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineOutOfMemory, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineOutOfMemory
        exp_alerts:
          - exp_labels: {severity: critical, job: raftline, instance: a}
            exp_annotations: {summary: "a rejects writes. Delete keys or raise the limit that the error names."}
  - interval: 1m
    input_series:
      - series: 'raftline_client_connections_rejected_total{job="raftline",instance="a"}'
        values: 7x9 8+1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineConnectionsRejected, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineConnectionsRejected
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a has reached its connection limit."}
  - interval: 1m
    input_series:
      - series: 'raftline_peer_corrupt_frames_total{job="raftline",instance="a"}'
        values: 7x9 8+1x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineCorruptFrames, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineCorruptFrames
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a receives corrupt frames. Check the network between the nodes."}
  - interval: 1m
    input_series:
      - series: 'raftline_tls_client_expiry_timestamp_seconds{job="raftline",instance="a"}'
        values: 2592900x30
      - series: 'raftline_tls_client_expiry_timestamp_seconds{job="raftline",instance="b"}'
        values: 0x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineClientCertificateExpiring, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineClientCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a needs a new client certificate within 30 days."}
  - interval: 1m
    input_series:
      - series: 'raftline_tls_peer_expiry_timestamp_seconds{job="raftline",instance="a"}'
        values: 2592900x30
      - series: 'raftline_tls_peer_expiry_timestamp_seconds{job="raftline",instance="b"}'
        values: 0x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlinePeerCertificateExpiring, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlinePeerCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a needs a new peer certificate within 30 days."}
  - interval: 1m
    input_series:
      - series: 'raftline_disk_free_bytes{job="raftline",instance="a"}'
        values: 500x9 140x20
      - series: 'raftline_disk_reserve_bytes{job="raftline",instance="a"}'
        values: 50x30
      - series: 'raftline_disk_total_bytes{job="raftline",instance="a"}'
        values: 1000x30
      - series: 'raftline_disk_free_bytes{job="raftline",instance="b"}'
        values: 160x30
      - series: 'raftline_disk_free_bytes{job="raftline",instance="unmeasured"}'
        values: 0x30
      - series: 'raftline_disk_reserve_bytes{job="raftline",instance="unmeasured"}'
        values: 50x30
      - series: 'raftline_disk_total_bytes{job="raftline",instance="unmeasured"}'
        values: 0x30
      - series: 'raftline_disk_reserve_bytes{job="raftline",instance="b"}'
        values: 50x30
      - series: 'raftline_disk_total_bytes{job="raftline",instance="b"}'
        values: 1000x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineDiskLow, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineDiskLow
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a is running out of disk space. Add space or delete keys."}
  - interval: 1m
    input_series:
      - series: 'raftline_disk_free_bytes{job="raftline",instance="a"}'
        values: 390x9 385-5x40
      - series: 'raftline_disk_reserve_bytes{job="raftline",instance="a"}'
        values: 50x50
      - series: 'raftline_disk_total_bytes{job="raftline",instance="a"}'
        values: 1000x50
      - series: 'raftline_disk_free_bytes{job="raftline",instance="b"}'
        values: 390x50
      - series: 'raftline_disk_reserve_bytes{job="raftline",instance="b"}'
        values: 50x50
      - series: 'raftline_disk_total_bytes{job="raftline",instance="b"}'
        values: 1000x50
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineDiskFilling, exp_alerts: []}
      - eval_time: 40m
        alertname: RaftlineDiskFilling
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a will run out of disk space within 4 hours at this rate."}
  - interval: 1m
    input_series:
      - series: 'raftline_bytes{job="raftline",instance="a"}'
        values: 79x9 81x20
      - series: 'raftline_data_limit_bytes{job="raftline",instance="a"}'
        values: 100x30
      - series: 'raftline_bytes{job="raftline",instance="b"}'
        values: 81x30
      - series: 'raftline_data_limit_bytes{job="raftline",instance="b"}'
        values: 0x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineDataNearLimit, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineDataNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a has used 80% of maxmemory or limits.max_memory. Delete keys or raise it."}
  - interval: 1m
    input_series:
      - series: 'raftline_memory_bytes{job="raftline",instance="a"}'
        values: 79x9 81x20
      - series: 'raftline_memory_limit_bytes{job="raftline",instance="a"}'
        values: 100x30
      - series: 'raftline_memory_bytes{job="raftline",instance="b"}'
        values: 81x30
      - series: 'raftline_memory_limit_bytes{job="raftline",instance="b"}'
        values: 0x30
      - series: 'raftline_memory_bytes{job="raftline",instance="cache"}'
        values: 81x30
      - series: 'raftline_memory_limit_bytes{job="raftline",instance="cache"}'
        values: 100x30
      - series: 'raftline_cache_bytes{job="raftline",instance="cache"}'
        values: 16x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineMemoryNearLimit, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineMemoryNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a has used 80% of its memory. Delete keys or add memory."}
  - interval: 1m
    input_series:
      - series: 'raftline_client_connections{job="raftline",instance="a"}'
        values: 79x9 81x20
      - series: 'raftline_client_connections_limit{job="raftline",instance="a"}'
        values: 100x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineConnectionsNearLimit, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineConnectionsNearLimit
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a has used 80% of its connections. Check CLIENT LIST."}
  - interval: 1m
    input_series:
      - series: 'raftline_read_seconds_bucket{job="raftline",instance="a",le="0.01"}'
        values: 0+100x9 900x20
      - series: 'raftline_read_seconds_bucket{job="raftline",instance="a",le="1"}'
        values: 0+100x30
      - series: 'raftline_read_seconds_bucket{job="raftline",instance="a",le="+Inf"}'
        values: 0+100x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineSlowReads, exp_alerts: []}
      - eval_time: 20m
        alertname: RaftlineSlowReads
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline, instance: a}
            exp_annotations: {summary: "a takes over 250 ms for 1% of its reads. Check SLOWLOG."}
  - interval: 1m
    input_series:
      - series: 'up{job="proxies-raftline-prod",instance="a"}'
        values: 1x9 0x20
      - series: 'raftline_proxy_has_leader{job="proxies-raftline-prod",instance="b"}'
        values: 1x9 0x20
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineProxyDown, exp_alerts: []}
      - {eval_time: 9m, alertname: RaftlineProxyNotReady, exp_alerts: []}
      - {eval_time: 20m, alertname: RaftlineNodeDown, exp_alerts: []}
      - {eval_time: 20m, alertname: RaftlineClusterDown, exp_alerts: []}
      - eval_time: 12m
        alertname: RaftlineProxyDown
        exp_alerts:
          - exp_labels: {severity: critical, job: proxies-raftline-prod, instance: a}
            exp_annotations: {summary: "The proxy a does not respond. Check the process and its log."}
      - eval_time: 12m
        alertname: RaftlineProxyNotReady
        exp_alerts:
          - exp_labels: {severity: critical, job: proxies-raftline-prod, instance: b}
            exp_annotations: {summary: "The proxy b cannot serve. Its /readyz and its log give the reason."}
  - interval: 1m
    input_series:
      - series: 'raftline_proxies{job="raftline",instance="a"}'
        values: 1x9 0x20
      - series: 'raftline_proxies{job="raftline",instance="b"}'
        values: 0x30
      - series: 'raftline_proxies{job="raftline-2",instance="a"}'
        values: 0x30
    alert_rule_test:
      - {eval_time: 9m, alertname: RaftlineProxiesGone, exp_alerts: []}
      - eval_time: 12m
        alertname: RaftlineProxiesGone
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline}
            exp_annotations: {summary: "No proxy reaches raftline any more. Check the proxies and their logs."}
  - interval: 1m
    input_series:
      - series: 'raftline_last_backup_timestamp_seconds{job="raftline",instance="a"}'
        values: 3600x1700
      - series: 'raftline_last_backup_timestamp_seconds{job="raftline",instance="lagging"}'
        values: 60x1700
      - series: 'raftline_last_backup_timestamp_seconds{job="raftline-never",instance="a"}'
        values: 0x1700
    alert_rule_test:
      - {eval_time: 26h50m, alertname: RaftlineBackupOld, exp_alerts: []}
      - eval_time: 28h
        alertname: RaftlineBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, job: raftline}
            exp_annotations: {summary: "The last backup of raftline is 1d 3h 0m 0s old. Check its timer."}
