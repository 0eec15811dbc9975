# Unit tests of the alert rules, for `promtool test rules`.
rule_files: [../../../../config/monitoring/alerts.yml]
evaluation_interval: 15s
tests:
  - name: a node that is cut off is no outage
    interval: 15s
    input_series:
      - { series: 'keyval_ranges_unserved{job="mesh", instance="a"}', values: "0x8 12x8" }
      - { series: 'keyval_ranges_unserved{job="mesh", instance="b"}', values: "1024x16" }
    alert_rule_test:
      - { eval_time: 2m, alertname: KeyvalRangesUnserved }
      - eval_time: 4m
        alertname: KeyvalRangesUnserved
        exp_alerts:
          - exp_labels: { severity: critical, job: mesh }
            exp_annotations: { summary: 12 ranges of mesh are not served. Run keyval ctl status. }

  - name: each loss and flush is reported once per mesh, and so is a failing webhook
    interval: 1m
    input_series:
      - { series: 'keyval_commanding{job="mesh", instance="a"}', values: "1x10" }
      - { series: 'keyval_commanding{job="mesh", instance="b"}', values: "0x10" }
      - { series: 'keyval_lost_ranges{job="mesh", instance="a", incident="3"}', values: "16x10" }
      - { series: 'keyval_lost_ranges{job="mesh", instance="b", incident="3"}', values: "16x10" }
      - { series: 'keyval_flushed_keys{job="mesh", instance="a", incident="7", database="1"}', values: "20x10" }
      - { series: 'keyval_flushed_keys{job="mesh", instance="a", incident="9"}', values: "5000x10" }
      - { series: 'keyval_flushed_keys{job="mesh", instance="b", incident="9"}', values: "5000x10" }
      - { series: 'keyval_webhook_failing{job="mesh", instance="a"}', values: "1x10" }
    alert_rule_test:
      - eval_time: 1m
        alertname: KeyvalDataLost
        exp_alerts:
          - exp_labels: { severity: critical, job: mesh, instance: a, incident: "3" }
            exp_annotations: { summary: 16 ranges of mesh lost data. Run keyval ctl incidents 3. }
      - eval_time: 1m
        alertname: KeyvalKeysFlushed
        exp_alerts:
          - exp_labels: { severity: critical, job: mesh, instance: a, incident: "7", database: "1" }
            exp_annotations: { summary: A flush deleted 20 keys of mesh. Run keyval ctl incidents 7. }
          - exp_labels: { severity: critical, job: mesh, instance: a, incident: "9" }
            exp_annotations: { summary: A flush deleted 5000 keys of mesh. Run keyval ctl incidents 9. }
      - { eval_time: 4m, alertname: KeyvalWebhookFailing }
      - eval_time: 6m
        alertname: KeyvalWebhookFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: mesh }
            exp_annotations: { summary: mesh cannot post to alerts.webhook. keyval ctl status shows why. }

  - name: a failing backup is reported once per mesh, and a node that is cut off does not make one overdue
    interval: 1m
    input_series:
      - { series: 'keyval_backup_failing{job="mesh", instance="a"}', values: "1x40" }
      - { series: 'keyval_backup_failing{job="mesh", instance="b"}', values: "1x40" }
      - { series: 'keyval_backup_overdue{job="mesh", instance="a"}', values: "0x19 1x20" }
      - { series: 'keyval_backup_overdue{job="mesh", instance="b"}', values: "1x40" }
    alert_rule_test:
      - { eval_time: 18m, alertname: KeyvalBackupOverdue }
      - eval_time: 18m
        alertname: KeyvalBackupFailing
        exp_alerts:
          - exp_labels: { severity: warning, job: mesh }
            exp_annotations: { summary: The scheduled backup of mesh fails. keyval ctl status shows why. }
      - eval_time: 38m
        alertname: KeyvalBackupOverdue
        exp_alerts:
          - exp_labels: { severity: critical, job: mesh }
            exp_annotations: { summary: A scheduled backup of mesh is overdue. Run keyval ctl status. }

  - name: a mirror that is behind is reported although another is not
    interval: 1m
    input_series:
      - { series: 'keyval_mirror_behind{job="mesh", instance="a", mirror="east"}', values: "1x10" }
      - { series: 'keyval_mirror_behind{job="mesh", instance="b", mirror="east"}', values: "1x10" }
      - { series: 'keyval_mirror_behind{job="mesh", instance="a", mirror="west"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 8m
        alertname: KeyvalMirrorBehind
        exp_alerts:
          - exp_labels: { severity: warning, job: mesh }
            exp_annotations: { summary: A mirror of mesh is behind. Run keyval ctl status. }

  - name: only secret files that stay unusable are reported
    interval: 1m
    input_series:
      - { series: 'keyval_secret_reload_failed{instance="a"}', values: "1x10" }
      - { series: 'keyval_secret_reload_failed{instance="b"}', values: "0x6 1x3" }
    alert_rule_test:
      - eval_time: 8m
        alertname: KeyvalSecretReloadFailed
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations: { summary: "a cannot use its mesh secret files, so it may not rejoin after a restart." }

  - name: only a node that would refuse writes is nearly full
    interval: 1m
    input_series:
      - { series: 'keyval_keyspace_bytes{instance="store"}', values: "95x10" }
      - { series: 'keyval_memory_max_bytes{instance="store"}', values: "100x10" }
      - { series: 'keyval_memory_evicts{instance="store"}', values: "0x10" }
      - { series: 'keyval_keyspace_bytes{instance="cache"}', values: "99x10" }
      - { series: 'keyval_memory_max_bytes{instance="cache"}', values: "100x10" }
      - { series: 'keyval_memory_evicts{instance="cache"}', values: "1x10" }
      - { series: 'keyval_keyspace_bytes{instance="unlimited"}', values: "99x10" }
      - { series: 'keyval_memory_max_bytes{instance="unlimited"}', values: "0x10" }
    alert_rule_test:
      - eval_time: 8m
        alertname: KeyvalMemoryNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: store }
            exp_annotations: { summary: "store uses 95% of memory.max, and will refuse writes." }

  - name: only keyval's own targets are reported as down
    interval: 1m
    input_series:
      - { series: 'keyval_uptime_seconds{job="mesh", instance="a"}', values: "0+60x12 stale" }
      - { series: 'up{job="mesh", instance="a"}', values: "1x12 0x10" }
      - { series: 'up{job="other", instance="b"}', values: "1x12 0x10" }
      - { series: 'up{job="mesh", namespace="other", instance="c"}', values: "1x12 0x10" }
    alert_rule_test:
      - eval_time: 17m
        alertname: KeyvalNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: mesh, instance: a }
            exp_annotations: { summary: a cannot be scraped. }

  - name: a healthy mesh does not hide a dead one
    interval: 1m
    input_series:
      - { series: 'keyval_ranges_unserved{namespace="a", job="kv", pod="0", zone="x"}', values: "0x20" }
      - { series: 'keyval_ranges_under_replicated{namespace="a", job="kv", pod="0", zone="x"}', values: "0x20" }
      - { series: 'keyval_commanding{namespace="a", job="kv", pod="0", zone="x"}', values: "1x20" }
      - { series: 'keyval_commanding{namespace="a", job="kv", pod="1", zone="y"}', values: "0x20" }
      - { series: 'keyval_commands_total{namespace="a", job="kv", pod="0", zone="x"}', values: "0+100000x20" }
      - { series: 'keyval_ranges_unserved{namespace="b", job="kv", pod="0"}', values: "16x20" }
      - { series: 'keyval_ranges_under_replicated{namespace="b", job="kv", pod="0"}', values: "16x20" }
      - { series: 'keyval_commands_total{namespace="b", job="kv", pod="0"}', values: "0+60x20" }
      - { series: 'keyval_errors_total{namespace="b", job="kv", pod="0", code="CLUSTERDOWN"}', values: "0+60x20" }
      - { series: 'keyval_commanding{namespace="b", job="kv", pod="0"}', values: "0x20" }
      - { series: 'keyval_commanding{cluster="east", namespace="a", job="kv", pod="0"}', values: "0x20" }
      - { series: 'keyval_commanding{namespace="a", job="kv", service="two", pod="0"}', values: "0x20" }
      - { series: 'keyval_commanding{namespace="a", job="kv", app_kubernetes_io_instance="two", pod="0"}', values: "0x20" }
    alert_rule_test:
      - eval_time: 18m
        alertname: KeyvalNoCommander
        exp_alerts:
          - exp_labels: { severity: critical, namespace: b, job: kv }
            exp_annotations: { summary: "b/kv has no commander, so it cannot fail over." }
          - exp_labels: { severity: critical, cluster: east, namespace: a, job: kv }
            exp_annotations: { summary: "a/kv has no commander, so it cannot fail over." }
          - exp_labels: { severity: critical, namespace: a, job: kv, service: two }
            exp_annotations: { summary: "a/kv has no commander, so it cannot fail over." }
          - exp_labels: { severity: critical, namespace: a, job: kv, app_kubernetes_io_instance: two }
            exp_annotations: { summary: "a/kv has no commander, so it cannot fail over." }
      - eval_time: 18m
        alertname: KeyvalRangesUnserved
        exp_alerts:
          - exp_labels: { severity: critical, namespace: b, job: kv }
            exp_annotations: { summary: "16 ranges of b/kv are not served. Run keyval ctl status." }
      - eval_time: 18m
        alertname: KeyvalRangesUnderReplicated
        exp_alerts:
          - exp_labels: { severity: warning, namespace: b, job: kv }
            exp_annotations: { summary: "16 ranges of b/kv have fewer reachable replicas than replication.factor. Bring back the drones that are down, or add drones." }
      - eval_time: 18m
        alertname: KeyvalAvailabilityErrors
        exp_alerts:
          - exp_labels: { severity: warning, namespace: b, job: kv }
            exp_annotations: { summary: "More than 1 % of the commands to b/kv get TRYAGAIN, CLUSTERDOWN or UNCERTAIN." }
