# Unit tests of the alert rules, for `promtool test rules`.
rule_files: [../../../config/monitoring/alerts.yml]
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
    alert_rule_test:
      - eval_time: 17m
        alertname: KeyvalNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: mesh, instance: a }
            exp_annotations: { summary: a cannot be scraped. }
