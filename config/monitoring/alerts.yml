# Prometheus alert rules. Scrape each cluster in its own job, with a name that starts with "raftline".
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
          summary: "{{ $labels.instance }} reports a problem. Run raftline status and follow the runbook."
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
          summary: "{{ $labels.instance }} rejects writes. Delete keys or raise limits.max_memory."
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
