# Prometheus alert rules for keyval. They assume one scrape job per mesh, which scrapes every node.
groups:
  - name: keyval-mesh
    rules:
      # A node that is cut off reports every range as unserved, so the node with the best view counts.
      - alert: KeyvalRangesUnserved
        expr: min by (job) (keyval_ranges_unserved) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} ranges of {{ $labels.job }} are not served. Run keyval ctl status."
      - alert: KeyvalNoCommander
        expr: sum by (job) (keyval_commanding) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no commander, so it cannot fail over."
      - alert: KeyvalNodeUnreachable
        expr: max by (job) (keyval_nodes_unreachable) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} are unreachable."
      - alert: KeyvalRangesUnderReplicated
        expr: min by (job) (keyval_ranges_under_replicated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} ranges of {{ $labels.job }} have too few replicas."
      - alert: KeyvalFrequentFailovers
        expr: max by (job) (changes(keyval_range_failovers_total[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} fails over repeatedly. keyval ctl watch shows the causes."
      - alert: KeyvalFrequentElections
        expr: max by (job) (delta(keyval_term[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} holds elections repeatedly, usually because a CPU or disk is overloaded."
      - alert: KeyvalAvailabilityErrors
        expr: >-
          sum by (job) (rate(keyval_errors_total{code=~"TRYAGAIN|CLUSTERDOWN|UNCERTAIN"}[5m]))
          / sum by (job) (rate(keyval_commands_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1 % of the commands to {{ $labels.job }} get TRYAGAIN, CLUSTERDOWN or UNCERTAIN."

  - name: keyval-node
    rules:
      - alert: KeyvalNodeDown
        expr: up == 0 and on (job) last_over_time(keyval_uptime_seconds[1d])
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped."
      - alert: KeyvalArchiveFailing
        expr: keyval_archive_failing == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write to its archive."
      - alert: KeyvalArchiveLagging
        expr: keyval_archive_lag_seconds > 30
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The archive of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind."
      - alert: KeyvalReplicationStalled
        expr: keyval_replication_lag_seconds > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Writes at {{ $labels.instance }} wait for their replicas."
      # A cache is meant to be full, so a node with an eviction policy is left out.
      - alert: KeyvalMemoryNearlyFull
        expr: keyval_keyspace_bytes / (keyval_memory_max_bytes > 0) > 0.9 unless keyval_memory_evicts == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of memory.max, and will refuse writes."
      - alert: KeyvalConnectionsRefused
        expr: increase(keyval_connections_refused_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses connections. Check client.max_clients."
      - alert: KeyvalClockOffset
        expr: abs(keyval_clock_offset_seconds) > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the commander's, so keys expire at the wrong time."
      - alert: KeyvalCertificateExpiring
        expr: keyval_tls_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within a week."
      - alert: KeyvalCertificateReloadFailed
        expr: keyval_tls_reload_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The TLS files of {{ $labels.instance }} are unusable, so it could not restart."
