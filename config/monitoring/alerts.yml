# Prometheus alert rules. Scrape each cluster in its own job, with a name that starts with "raftline".
# Scrape its proxies in a job with "proxies-" before that name.
groups:
  - name: raftline
    rules:
      - alert: RaftlineNodeDown
        expr: up{job=~"raftline.*"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond. Check the process and its log."
      - alert: RaftlineClusterDown
        expr: max by (job) (up{job=~"raftline.*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no node that responds."
      - alert: RaftlineNoLeader
        expr: max by (job) (raftline_has_leader) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader. Restore a majority of its voters."
      - alert: RaftlineProblem
        expr: raftline_problems > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem. Run raftline status, and see docs/reference/problems.md."
      - alert: RaftlineProxyDown
        expr: up{job=~"proxies-raftline.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} does not respond. Check the process and its log."
      - alert: RaftlineProxyNotReady
        expr: raftline_proxy_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The proxy {{ $labels.instance }} cannot serve. Its /readyz and its log give the reason."
      # Needs no job for the proxies.
      - alert: RaftlineProxiesGone
        expr: max by (job) (raftline_proxies) == 0 and max by (job) (max_over_time(raftline_proxies[6h])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No proxy reaches {{ $labels.job }} any more. Check the proxies and their logs."
      - alert: RaftlineSettingsDiffer
        expr: max by (job) (raftline_differing_settings) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} have different settings. Run raftline status."
      # For daily backups. Change the hours if you have another schedule.
      - alert: RaftlineBackupOld
        expr: time() - (max by (job) (raftline_last_backup_timestamp_seconds) > 0) > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old. Check its timer."
      - alert: RaftlineFrequentElections
        expr: max by (job) (changes(raftline_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} keeps electing leaders. Check its network, disks and CPU load."
      - alert: RaftlineSlowDisk
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(raftline_write_stage_seconds_bucket{stage="fsync"}[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes over 100 ms to sync its log. Check its disk."
      - alert: RaftlineDiskLow
        expr: raftline_disk_free_bytes - raftline_disk_reserve_bytes < 0.1 * (raftline_disk_total_bytes > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space. Add space or delete keys."
      - alert: RaftlineDiskFilling
        expr: >-
          predict_linear(raftline_disk_free_bytes[1h], 4 * 3600) < raftline_disk_reserve_bytes
          and raftline_disk_free_bytes < 0.4 * raftline_disk_total_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} will run out of disk space within 4 hours at this rate."
      - alert: RaftlineDataNearLimit
        expr: >-
          raftline_bytes / (raftline_data_limit_bytes > 0) > 0.8
          unless raftline_cache_bytes / raftline_data_limit_bytes > 0.15
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of maxmemory or limits.max_memory. Delete keys or raise it."
      - alert: RaftlineMemoryNearLimit
        expr: >-
          raftline_memory_bytes / (raftline_memory_limit_bytes > 0) > 0.8
          unless raftline_cache_bytes / raftline_memory_limit_bytes > 0.15
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of its memory. Delete keys or add memory."
      - alert: RaftlineConnectionsNearLimit
        expr: raftline_client_connections / raftline_client_connections_limit > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 80% of its connections. Check CLIENT LIST."
      - alert: RaftlineSlowReads
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(raftline_read_seconds_bucket[5m]))) > 0.25
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} takes over 250 ms for 1% of its reads. Check SLOWLOG."
      - alert: RaftlineOverloaded
        expr: increase(raftline_client_errors_busy_total[2m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests with BUSY. Reduce the load."
      - alert: RaftlineOutOfMemory
        expr: increase(raftline_client_errors_oom_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} rejects writes. Delete keys or raise the limit that the error names."
      - alert: RaftlineConnectionsRejected
        expr: increase(raftline_client_connections_rejected_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has reached its connection limit."
      - alert: RaftlineCorruptFrames
        expr: increase(raftline_peer_corrupt_frames_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} receives corrupt frames. Check the network between the nodes."
      - alert: RaftlineClientCertificateExpiring
        expr: (raftline_tls_client_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs a new client certificate within 30 days."
      - alert: RaftlinePeerCertificateExpiring
        expr: (raftline_tls_peer_expiry_timestamp_seconds > 0) - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs a new peer certificate within 30 days."
