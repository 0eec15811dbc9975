# Prometheus alert rules for keyval. They assume that every node is scraped.
#
# Two meshes must differ in one of the labels that the rules group by, and the nodes of a mesh must agree in all of them. Any may be
# absent. The rules do not use `without`, because an unforeseen label of a node, such as its zone, would split its mesh.
groups:
  - name: keyval-mesh
    rules:
      # A node that is cut off reports every range as unserved, so the node with the best view counts.
      - alert: KeyvalRangesUnserved
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_ranges_unserved) > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} ranges of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} are not served. Run keyval ctl status."
      - alert: KeyvalNoCommander
        expr: sum by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_commanding) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} has no commander, so it cannot fail over."
      # Each incident is an alert of its own, so that a small flush does not hide a large one. Only the commander's series count.
      - alert: KeyvalDataLost
        expr: keyval_lost_ranges and ignoring (incident) keyval_commanding == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} ranges of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} lost data. Run keyval ctl incidents {{ $labels.incident }}."
      - alert: KeyvalKeysFlushed
        expr: keyval_flushed_keys and ignoring (incident, database) keyval_commanding == 1
        labels: { severity: critical }
        annotations:
          summary: "A flush deleted {{ $value }} keys of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }}. Run keyval ctl incidents {{ $labels.incident }}."
      - alert: KeyvalWebhookFailing
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_webhook_failing) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} cannot post to alerts.webhook. keyval ctl status shows why."
      - alert: KeyvalNodeUnreachable
        expr: max by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_nodes_unreachable) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} are unreachable."
      - alert: KeyvalRangesUnderReplicated
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_ranges_under_replicated) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} ranges of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} have fewer reachable replicas than replication.factor. Bring back the drones that are down, or add drones."
      - alert: KeyvalFrequentFailovers
        expr: max by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (changes(keyval_range_failovers_total[30m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} fails over repeatedly. keyval ctl watch shows the causes."
      - alert: KeyvalFrequentElections
        expr: max by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (delta(keyval_term[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} holds elections repeatedly, usually because a CPU or disk is overloaded."
      - alert: KeyvalAvailabilityErrors
        expr: >-
          sum by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (rate(keyval_errors_total{code=~"TRYAGAIN|CLUSTERDOWN|UNCERTAIN"}[5m]))
          / sum by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (rate(keyval_commands_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1 % of the commands to {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} get TRYAGAIN, CLUSTERDOWN or UNCERTAIN."
      # A node that is cut off does not learn of new backups, so the node with the best view counts.
      - alert: KeyvalBackupFailing
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_backup_failing) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The scheduled backup of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} fails. keyval ctl status shows why."
      - alert: KeyvalBackupOverdue
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_backup_overdue) == 1
        for: 15m
        labels: { severity: critical }
        annotations:
          summary: "A scheduled backup of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is overdue. Run keyval ctl status."
      - alert: KeyvalBackupLogBehind
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (keyval_backup_log_behind) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The continuous backup of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is behind. Run keyval ctl status."
      - alert: KeyvalMirrorBehind
        expr: min by (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) (max without (mirror) (keyval_mirror_behind)) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A mirror of {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.job }} is behind. Run keyval ctl status."

  - name: keyval-node
    rules:
      - alert: KeyvalNodeDown
        expr: up == 0 and on (cluster, namespace, job, service, app_kubernetes_io_instance, mesh) last_over_time(keyval_uptime_seconds[1d])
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
      - alert: KeyvalSecretReloadFailed
        expr: keyval_secret_reload_failed == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use its mesh secret files, so it may not rejoin after a restart."
