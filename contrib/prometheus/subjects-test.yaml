# Tests of the subjects that alerts name: promtool test rules subjects-test.yaml
#
# Each check lists all alerts that fire at its time.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: alerts name their jobs, and stay active during a failover
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_job_problem{job="a", instance="a1", name="backup", state="overdue"}', values: 1x12 stale}
      - {series: 'plumeria_job_problem{job="a", instance="a2", name="backup", state="overdue"}', values: _x14 1x9}
      - {series: 'plumeria_job_problem{job="a", instance="a2", name="report", state="hung"}', values: _x14 1x9}
    promql_expr_test:
      - expr: &firing group by (alertname, instance, name, identity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobOverdue", name="backup"}', value: 1}
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobOverdue", name="backup"}', value: 1}
          - {labels: '{alertname="PlumeriaJobHung", name="report"}', value: 1}

  - name: jobs beyond the bound have one alert without a name
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_job_problem{job="a", instance="a1", name="backup", state="failed"}', values: 1x9}
      - {series: 'plumeria_job_problem{job="a", instance="a1", state="failed"}', values: 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobFailed", name="backup"}', value: 1}
          - {labels: '{alertname="PlumeriaJobFailed"}', value: 1}

  - name: the first event of a name fires an alert, which ends by itself
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_job_fault_age_seconds{job="a", instance="a1", name="backup", fault="failed"}', values: _ 0+30x40}
      - {series: 'plumeria_job_fault_age_seconds{job="a", instance="a1", name="report", fault="schedule_changed"}', values: _ 0+30x40}
      - {series: 'plumeria_quota_refusal_age_seconds{job="a", instance="a1", identity="shop", resource="marks"}', values: _ 0+30x40}
      - {series: 'plumeria_identity_quota_used_ratio{job="a", instance="a1", identity="shop", resource="marks"}', values: 1x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobFailed", name="backup"}', value: 1}
          - {labels: '{alertname="PlumeriaJobScheduleChanged", name="report"}', value: 1}
          - {labels: '{alertname="PlumeriaQuotaReached", identity="shop"}', value: 1}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="PlumeriaQuotaNearLimit", identity="shop"}', value: 1}

  - name: one of three members has other rules, and two members have different CAs
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_access_rules_info{job="a", instance="a1", fingerprint="aa"}', values: 1x40}
      - {series: 'plumeria_access_rules_info{job="a", instance="a2", fingerprint="aa"}', values: 1x40}
      - {series: 'plumeria_access_rules_info{job="a", instance="a3", fingerprint="none"}', values: 1x40}
      - {series: 'plumeria_tls_authorities_info{job="a", instance="a1", fingerprint="aa"}', values: 1x40}
      - {series: 'plumeria_tls_authorities_info{job="a", instance="a2", fingerprint="bb"}', values: 1x40}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="PlumeriaAccessRulesDiffer", instance="a3"}', value: 1}
          - {labels: '{alertname="PlumeriaAuthoritiesDiffer", instance="a1"}', value: 1}
          - {labels: '{alertname="PlumeriaAuthoritiesDiffer", instance="a2"}', value: 1}

  - name: a file is wrong for a moment, and later for good
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_tls_files_rejected{job="a", instance="a1"}', values: 0 1 0 1x9}
      - {series: 'plumeria_http_file_rejected{job="a", instance="web", file="token"}', values: 0 1 0 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 30s
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaTlsFilesRejected", instance="a1"}', value: 1}
          - {labels: '{alertname="PlumeriaHttpFileRejected", instance="web"}', value: 1}

  - name: a rolling restart stops the primary five times, and one member starts with an empty store
    interval: 30s
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x60}
      - {series: 'plumeria_view{job="a", instance="a1"}', values: 40x24 41+1x4 45x30}
      - {series: 'plumeria_view{job="a", instance="a2"}', values: _x29 0 45x30}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a1"}', values: 0x24 750x35}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a2"}', values: 0x25 780x35}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a3"}', values: 0x26 810x35}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a4"}', values: 0x27 840x35}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a5"}', values: 0x28 870x35}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples: []
      - expr: *firing
        eval_time: 23m
        exp_samples: []

  - name: an outage that was too long for a lease fires an alert from the first scrape after it, for 15 minutes
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_outage_seconds{job="a", instance="a1", impact="harmless"}', values: 2x30}
      - {series: 'plumeria_outage_age_seconds{job="a", instance="a1", impact="harmless"}', values: 0x30}
      - {series: 'plumeria_outage_seconds{job="a", instance="a1", impact="no_sessions"}', values: 600x30}
      - {series: 'plumeria_outage_age_seconds{job="a", instance="a1", impact="no_sessions"}', values: 0x30}
      - {series: 'plumeria_outage_seconds{job="a", instance="a1", impact="lease_at_risk"}', values: _x2 10x28}
      - {series: 'plumeria_outage_age_seconds{job="a", instance="a1", impact="lease_at_risk"}', values: _x2 0+60x28}
      - {series: 'plumeria_outage_seconds{job="a", instance="a2", impact="lease_exceeded"}', values: _x20 30x10}
      - {series: 'plumeria_outage_age_seconds{job="a", instance="a2", impact="lease_exceeded"}', values: _x20 0+60x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - {expr: *firing, eval_time: 2m, exp_samples: [{labels: '{alertname="PlumeriaOutageTooLong"}', value: 1}]}
      - {expr: *firing, eval_time: 18m, exp_samples: []}
      - {expr: *firing, eval_time: 20m, exp_samples: [{labels: '{alertname="PlumeriaOutageTooLong"}', value: 1}]}
