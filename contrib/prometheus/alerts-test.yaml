# Tests of the alerts: promtool test rules alerts-test.yaml
#
# Each check lists all alerts that fire at its time. `a` and `b` are clusters.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: one of two clusters is down
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1 1 stale}
      - {series: 'plumeria_serving{job="a", instance="a2"}', values: 1 1 stale}
      - {series: 'plumeria_serving{job="b", instance="b1"}', values: 1x30}
    promql_expr_test:
      - expr: &firing group by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="PlumeriaNoMetrics", job="a"}', value: 1}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="PlumeriaNoMetrics", job="a"}', value: 1}

  - name: no cluster has ever reported
    interval: 1m
    input_series:
      - {series: 'plumeria_locks{job="a", instance="a1"}', values: 0}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaNoMetrics"}', value: 1}

  - name: one of two clusters has no majority
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1 0x9}
      - {series: 'plumeria_serving{job="b", instance="b1"}', values: 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaNotServing", job="a"}', value: 1}
          - {labels: '{alertname="PlumeriaMemberNotServing", job="a"}', value: 1}

  - name: a member is unreachable for some minutes
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_members{job="a", instance="a1", standing="unreachable"}', values: 0 1x3 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaMemberUnreachable", job="a"}', value: 1}
      - expr: *firing
        eval_time: 7m
        exp_samples: []

  - name: a learner does not catch up
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_members{job="a", instance="a1", standing="learner"}', values: 1x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="PlumeriaMemberNotInSync", job="a"}', value: 1}

  - name: the log fills up
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_log_bytes{job="a", instance="a1"}', values: 50 50 70x9}
      - {series: 'plumeria_log_capacity_bytes{job="a", instance="a1"}', values: 100x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="PlumeriaLogFull", job="a"}', value: 1}

  - name: one failover, and later many
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_view{job="a", instance="a1"}', values: 1 2x14 3+1x9}
      - {series: 'plumeria_start_time_seconds{job="a", instance="a1"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="PlumeriaPrimaryUnstable", job="a"}', value: 1}

  - name: flushes become slow
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_flush_seconds_bucket{job="a", instance="a1", le="0.01"}', values: 0+100x10 1000x19}
      - {series: 'plumeria_flush_seconds_bucket{job="a", instance="a1", le="1"}', values: 0+100x30}
      - {series: 'plumeria_flush_seconds_bucket{job="a", instance="a1", le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PlumeriaDiskSlow", job="a"}', value: 1}

  - name: the disk returns damaged data
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_scrub_findings_total{job="a", instance="a1"}', values: 0 0 1x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaDiskDamaged", job="a"}', value: 1}

  - name: certificates for a year with 31 and 29 days left
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_certificate_validity_seconds{job="a", instance="a1", limit="start"}', values: -30000000x9}
      - {series: 'plumeria_certificate_validity_seconds{job="a", instance="a1", limit="end"}', values: 2678400 2678400 2505600x7}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaCertificateExpiring", job="a"}', value: 1}

  - name: a certificate for 20 minutes
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_certificate_validity_seconds{job="a", instance="a1", limit="start"}', values: 0x30}
      - {series: 'plumeria_certificate_validity_seconds{job="a", instance="a1", limit="end"}', values: 1200x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="PlumeriaCertificateExpiring", job="a"}', value: 1}
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="PlumeriaCertificateExpiring", job="a"}', value: 1}
          - {labels: '{alertname="PlumeriaCertificateExpired", job="a"}', value: 1}

  - name: a restored cluster waits
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_refuses_sessions{job="a", instance="a1", reason="restore"}', values: 1x4 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaSessionsRefused", job="a"}', value: 1}
      - expr: *firing
        eval_time: 6m
        exp_samples: []

  - name: a client dies with locks that wait for their recovery
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_tenures_lost_total{job="a", instance="a1"}', values: 0 0 3x20}
      - {series: 'plumeria_dead_sessions{job="a", instance="a1", waits_for="recoverer"}', values: 0 0 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="PlumeriaLocksLost", job="a"}', value: 1}
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - {labels: '{alertname="PlumeriaRecoveryMissing", job="a"}', value: 1}

  - name: a candidate waits for a leader in an idle cluster
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_waiters{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_grants_total{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_oldest_revoke_seconds{job="a", instance="a1"}', values: 0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples: []

  - name: one lock is stuck in a busy cluster
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_waiters{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_grants_total{job="a", instance="a1"}', values: 0+1000x30}
      - {series: 'plumeria_oldest_revoke_seconds{job="a", instance="a1"}', values: 0+60x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="PlumeriaLockStuck", job="a"}', value: 1}

  - name: a job waits for a permit
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_oldest_permit_wait_seconds{job="a"}', values: 0+60x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="PlumeriaPermitStuck", job="a"}', value: 1}

  - name: one reservation blocks a client until it is freed, and another has no waiter
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x70}
      - {series: 'plumeria_oldest_reservation_wait_seconds{job="a", instance="a1"}', values: 0+60x65 0x4}
      - {series: 'plumeria_oldest_reservation_wait_seconds{job="b", instance="b1"}', values: 0x70}
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - {labels: '{alertname="PlumeriaReservationBlocks", job="a"}', value: 1}
      - expr: *firing
        eval_time: 67m
        exp_samples: []

  - name: a permit is lost
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_permits_lost_total{job="a"}', values: 0x5 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaPermitsLost", job="a"}', value: 1}

  - name: a run is lost
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_job_problem{job="a", state="lost"}', values: _x6 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobFailed", job="a"}', value: 1}

  - name: a run hangs
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_job_problem{job="a", state="hung"}', values: _x6 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobHung", job="a"}', value: 1}

  - name: a scheduled start passes without a run
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_job_problem{job="a", state="overdue"}', values: _ 1 1 stale _ 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 8m
        exp_samples: []
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobOverdue", job="a"}', value: 1}

  - name: flushes come near the limit for the shortest lease
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_flush_seconds_sum{job="a"}', values: 0+40x30}
      - {series: 'plumeria_flush_seconds_count{job="a"}', values: 0+100x30}
      - {series: 'plumeria_shortest_lease_seconds{job="a"}', values: 0x10 30x9 15x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: []
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="PlumeriaLeaseTooShort", job="a"}', value: 1}

  - name: marks fill their budget
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_resource_used{job="a", resource="marks"}', values: 0+5x20}
      - {series: 'plumeria_resource_limit{job="a", resource="marks"}', values: 100x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 16m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="PlumeriaResourceNearLimit", job="a"}', value: 1}

  - name: a member declines spare connections for a while
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x40}
      - {series: 'plumeria_connections_refused_total{job="a", instance="a1", reason="spare"}', values: 0x10 5x29}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="PlumeriaNoRoomForSpareConnections", job="a"}', value: 1}
      - expr: *firing
        eval_time: 30m
        exp_samples: []

  - name: a client stays near its quota
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_identity_quota_used_ratio{job="a", resource="marks"}', values: 0.95x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: []
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="PlumeriaQuotaNearLimit", job="a"}', value: 1}

  - name: a quota refuses requests
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_quota_refusal_age_seconds{job="a", resource="marks"}', values: _x6 0+60x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaQuotaReached", job="a"}', value: 1}

  - name: the history cannot be written
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_history_records_total{job="a", result="failed"}', values: 0x5 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaHistoryNotWritten", job="a"}', value: 1}

  - name: the access rules have a mistake
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_access_rules_rejected{job="a"}', values: 0x5 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="PlumeriaAccessRulesRejected", job="a"}', value: 1}

  - name: a frequent job misses one start
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x30}
      - {series: 'plumeria_job_fault_age_seconds{job="a", instance="a1", fault="missed_start"}', values: _x3 0+60x27}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="PlumeriaJobOverdue", job="a"}', value: 1}

  - name: one cluster starts again without its data, and another replaces a member
    interval: 5m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_cluster_info{job="a", instance="a1", cluster_id="01"}', values: 1 1 stale}
      - {series: 'plumeria_cluster_info{job="a", instance="a2", cluster_id="02"}', values: _x6 1x3}
      - {series: 'plumeria_cluster_info{job="b", instance="b1", cluster_id="03"}', values: 1 1 stale}
      - {series: 'plumeria_cluster_info{job="b", instance="b2", cluster_id="03"}', values: _ 1x8}
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples: []
      - expr: *firing
        eval_time: 31m
        exp_samples:
          - {labels: '{alertname="PlumeriaClusterReplaced", job="a"}', value: 1}

  - name: after a restore, the old members serve again in one cluster, and only run in another
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_serving{job="a", instance="a2"}', values: 1x9}
      - {series: 'plumeria_cluster_info{job="a", instance="a1", cluster_id="01"}', values: 1x9}
      - {series: 'plumeria_cluster_info{job="a", instance="a2", cluster_id="02"}', values: 1x9}
      - {series: 'plumeria_serving{job="b", instance="b1"}', values: 1x9}
      - {series: 'plumeria_serving{job="b", instance="b2"}', values: 1x9}
      - {series: 'plumeria_serving{job="b", instance="b3"}', values: 0x9}
      - {series: 'plumeria_cluster_info{job="b", instance="b1", cluster_id="03"}', values: 1x9}
      - {series: 'plumeria_cluster_info{job="b", instance="b2", cluster_id="03"}', values: 1x9}
      - {series: 'plumeria_cluster_info{job="b", instance="b3", cluster_id="04"}', values: 1x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="PlumeriaTwoClusters", alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - {labels: '{job="a"}', value: 1}

  - name: a member misses committed entries until its restart
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_lost_commits{job="a", instance="a1"}', values: 0 0 1 1 0x5}
      - {series: 'plumeria_lost_commits{job="a", instance="a2"}', values: 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="PlumeriaCommitsLost", job="a"}', value: 1}
      - expr: *firing
        eval_time: 5m
        exp_samples: []

  - name: tokens stay ahead of the clock through a failover, and the clock of another cluster catches up
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_tokens_ahead_seconds{job="a", instance="a1"}', values: 0 3600-60x2 stale}
      - {series: 'plumeria_tokens_ahead_seconds{job="a", instance="a2"}', values: _x4 3420-60x5}
      - {series: 'plumeria_tokens_ahead_seconds{job="b", instance="b1"}', values: 0 90 30 0x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaTokensAhead", job="a"}', value: 1}

  - name: one cluster returns to data with counter tokens, and another is upgraded
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_serving{job="b", instance="b1"}', values: 1x9}
      - {series: 'plumeria_clock_tokens{job="a", instance="a1"}', values: 1 1 0x7}
      - {series: 'plumeria_clock_tokens{job="b", instance="b1"}', values: 0 0 1x7}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="PlumeriaClockTokensLost", job="a"}', value: 1}

  - name: a clock stays wrong through a hand-over, and those of another cluster differ little or briefly
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_clock_difference_seconds{job="a", instance="a1", member="1"}', values: 0 -600x2 stale}
      - {series: 'plumeria_clock_difference_seconds{job="a", instance="a2", member="1"}', values: _x4 -600x5}
      - {series: 'plumeria_clock_difference_seconds{job="b", instance="b1", member="2"}', values: 1.5x9}
      - {series: 'plumeria_clock_difference_seconds{job="b", instance="b1", member="3"}', values: 0 90 90 0x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="PlumeriaClocksDiffer", job="a"}', value: 1}

  - name: a data directory is deleted, and its member is restarted
    interval: 1m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_store_unlinked{job="a", instance="a1"}', values: 0 1 1 0x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="PlumeriaStoreUnlinked", job="a"}', value: 1}
      - expr: *firing
        eval_time: 3m
        exp_samples: []

  - name: one cluster never gets a backup, one gets its first, and the timer of a third has stopped
    interval: 5m
    input_series:
      - {series: 'plumeria_serving{job="a", instance="a1"}', values: 1x9}
      - {series: 'plumeria_backup_age_seconds{job="a", instance="a1"}', values: Inf Inf Inf Inf Inf Inf Inf Inf Inf}
      - {series: 'plumeria_backup_age_seconds{job="b", instance="b1"}', values: Inf Inf 0+300x6}
      - {series: 'plumeria_backup_age_seconds{job="c", instance="c1"}', values: 10000+300x8}
    promql_expr_test:
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="PlumeriaBackupOld", job="a"}', value: 1}
      - expr: *firing
        eval_time: 36m
        exp_samples:
          - {labels: '{alertname="PlumeriaBackupOld", job="a"}', value: 1}
          - {labels: '{alertname="PlumeriaBackupOld", job="c"}', value: 1}
