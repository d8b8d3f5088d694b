# Alerts for Plumeria clusters. Name this file under `rule_files` in the configuration of Prometheus.
#
# All members of a cluster must have the same label `job`, and each cluster another one.
# Each `runbook_url` leads to the manual. Replace its beginning with the address of your copy.
# After a change, run: promtool test rules *-test.yaml
groups:
  - name: plumeria
    rules:
      - alert: PlumeriaNotServing
        expr: max by (job) (plumeria_serving) < 1
        for: 10s
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#no-member-serves
          summary: No member of {{ $labels.job }} serves.
          description: A majority of the members is missing. Clients cannot acquire locks, and holders without an outage grace lose theirs within a lease.

      # Fires after the outage, also if Prometheus could reach no member during it.
      - alert: PlumeriaOutageTooLong
        expr: >
          max by (job) (plumeria_outage_seconds{impact=~"lease_at_risk|lease_exceeded"}
            and plumeria_outage_age_seconds < 900)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/history.md#outages
          summary: "{{ $labels.job }} had an outage of {{ $value | humanizeDuration }}, which can have ended running work."
          description: >
            `lockctl history` shows the outage and the holders at that time. Check their work. To let work survive
            such an outage, use `lockctl run --outage-grace`, the libraries' option `outage_grace`, or a longer lease.

      # Fires for each cluster that has reported in the last 7 days, and without a `job` if none has.
      - alert: PlumeriaNoMetrics
        expr: >
          max by (job) (last_over_time(plumeria_serving[7d])) unless on (job) plumeria_serving
          or absent_over_time(plumeria_serving[7d])
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#no-member-serves
          summary: No member of {{ or $labels.job "any Plumeria cluster" }} reports metrics.
          description: All members are down, or Prometheus cannot reach their metrics ports.

      # Fires for a day after the last report of the former id.
      - alert: PlumeriaClusterReplaced
        expr: count by (job) (group by (job, cluster_id) (last_over_time(plumeria_cluster_info[1d]))) > 1
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#lost-data
          summary: The cluster id of {{ $labels.job }} has changed.
          description: >
            Unless you have restored the cluster, it has lost all its data. A lock may have had two holders, and a job
            can run again. See "Lost data" in docs/operate/backup.md.

      - alert: PlumeriaTwoClusters
        expr: >
          count by (job) (group by (job, cluster_id) (plumeria_cluster_info and on (job, instance) plumeria_serving == 1)) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#two-clusters
          summary: Members of {{ $value }} clusters serve in {{ $labels.job }}.
          description: Each cluster can grant the same lock. Stopping one of them is not enough, so follow the runbook.

      - alert: PlumeriaCommitsLost
        expr: plumeria_lost_commits > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#lost-data
          summary: "{{ $labels.instance }} reports that {{ $labels.job }} has lost committed entries."
          description: >
            Another member has probably started from an older copy of its disk. A lock may have had two holders, and a
            job can run again. See "Lost data" in docs/operate/backup.md.

      - alert: PlumeriaTokensAhead
        expr: max by (job) (plumeria_tokens_ahead_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#tokens-are-ahead-of-the-clock
          summary: The tokens of {{ $labels.job }} are {{ $value | humanizeDuration }} ahead of the clock.
          description: >
            Tokens would fall if the cluster lost data. Check the clocks of the members. See "Tokens are ahead of the
            clock" in docs/operate/troubleshooting.md.

      # A pause or a slow link does not raise this metric. `lockctl status` has the same limit.
      - alert: PlumeriaClocksDiffer
        expr: max by (job, member) (abs(plumeria_clock_difference_seconds)) > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/monitoring.md#clocks
          summary: The clock of member {{ $labels.member }} of {{ $labels.job }} differs by {{ $value | humanizeDuration }}.
          description: Synchronize the members' clocks. If another one goes wrong, the cluster can refuse scheduled jobs.

      - alert: PlumeriaStoreUnlinked
        expr: plumeria_store_unlinked > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/members.md#a-data-directory-was-deleted
          summary: The data directory of {{ $labels.instance }} was deleted or replaced.
          description: >
            Save a backup now, because the member loses its data when it stops. With at least three voters, then restart
            one member at a time. With fewer, restore the cluster from that backup.

      # plumeria-backup.timer saves one each hour, and the first one within 6 minutes.
      - alert: PlumeriaBackupOld
        expr: plumeria_backup_age_seconds > 3 * 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#backups
          summary: The backup on {{ $labels.instance }} is missing or older than three hours.
          description: Check `systemctl status plumeria-backup.timer plumeria-backup.service` on that host.

      # Only data from before `lockctl upgrade`, or a new cluster, can turn clock tokens off.
      - alert: PlumeriaClockTokensLost
        expr: >
          max by (job) (plumeria_clock_tokens) < max by (job) (max_over_time(plumeria_clock_tokens[1d]))
          and max by (job) (plumeria_serving) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#lost-data
          summary: "{{ $labels.job }} has gone back to counter tokens."
          description: >
            The cluster has lost data, and its tokens have probably fallen. See "Lost data" in docs/operate/backup.md.

      - alert: PlumeriaMemberUnreachable
        expr: max by (job) (plumeria_members{standing="unreachable"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/members.md#replace-a-member
          summary: "{{ $value }} members of {{ $labels.job }} are unreachable."
          description: The other members have not heard from them for 10 s. The next failure can stop the service.

      - alert: PlumeriaMemberNotServing
        expr: plumeria_serving < 1
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#no-member-serves
          summary: "{{ $labels.instance }} runs, but does not serve."
          description: Its readiness probe, /readyz, says what it waits for. The next failure can stop the service.

      - alert: PlumeriaMemberNotInSync
        expr: max by (job) (plumeria_members{standing=~"syncing|learner"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: "{{ $value }} members of {{ $labels.job }} are still copying the state."
          description: They do not count for commits yet. Check the disk and the network between the members.

      - alert: PlumeriaLogFull
        expr: plumeria_log_bytes / plumeria_log_capacity_bytes > 0.6
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-log-is-full
          summary: The log of {{ $labels.instance }} is filling up.
          description: At three quarters of its capacity, clients are refused.

      # Each restarted member may cause one further view, as in a rolling restart.
      - alert: PlumeriaPrimaryUnstable
        expr: >
          max by (job) (plumeria_view) - min_over_time((max by (job) (plumeria_view) > 0)[10m:15s])
          > 3 + sum by (job) (time() - plumeria_start_time_seconds < bool 660)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: The primary of {{ $labels.job }} changes often.
          description: Usual causes are a slow disk, an overloaded CPU and an unreliable network.

      - alert: PlumeriaDiskSlow
        expr: histogram_quantile(0.99, rate(plumeria_flush_seconds_bucket[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: One in a hundred flushes of {{ $labels.instance }} takes longer than 50 ms.
          description: Each acquire waits for a flush on a majority of the members.

      - alert: PlumeriaDiskDamaged
        expr: increase(plumeria_scrub_findings_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-store-is-damaged
          summary: The disk of {{ $labels.instance }} returned damaged data.
          description: The member has repaired the data. Replace the disk soon.

      # In the last 30 days, or in the last quarter of a shorter validity.
      - alert: PlumeriaCertificateExpiring
        expr: >
          plumeria_certificate_validity_seconds{limit="end"} - time() < ignoring (limit) clamp_max(
            (plumeria_certificate_validity_seconds{limit="end"}
              - ignoring (limit) plumeria_certificate_validity_seconds{limit="start"}) / 4,
            30 * 86400)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/security.md#renewal
          summary: The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Renew it, and the certificates of the clients. If its CA ends first, as the member's log says, change the CA.

      - alert: PlumeriaCertificateExpired
        expr: plumeria_certificate_validity_seconds{limit="end"} < time()
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/security.md#renewal
          summary: The certificate of {{ $labels.instance }} has expired.
          description: New connections can fail. Renew it, or change the CA if the member's log names that. No restart is needed.

      - alert: PlumeriaSessionsRefused
        expr: max by (job, reason) (plumeria_refuses_sessions) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-client-is-refused
          summary: "{{ $labels.job }} is not accepting new clients ({{ $labels.reason }})."
          description: New clients cannot connect. `lockctl status` explains the reason.

      - alert: PlumeriaLocksLost
        expr: max by (job) (increase(plumeria_tenures_lost_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#clients-lose-locks
          summary: Clients of {{ $labels.job }} lost locks because their leases expired.
          description: The clients died, or could not reach the cluster.

      - alert: PlumeriaRecoveryMissing
        expr: max by (job) (plumeria_dead_sessions{waits_for="recoverer"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/guides/recovery-groups.md#if-no-client-of-the-group-is-left
          summary: Locks of {{ $labels.job }} wait for the recovery of dead clients.
          description: Start a client of their recovery group. `lockctl status` names it.

      # Holders that have published a value, as leaders do, are left out.
      - alert: PlumeriaLockStuck
        expr: max by (job) (plumeria_oldest_revoke_seconds) > 600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-waits
          summary: A client of {{ $labels.job }} has not released a lock for {{ $value | humanizeDuration }} while others wait.
          description: Use `lockctl locks` and `lockctl inspect NAME` to find the holder.

      - alert: PlumeriaPermitStuck
        expr: max by (job) (plumeria_oldest_permit_wait_seconds) > 600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-waits
          summary: "A client of {{ $labels.job }} has waited {{ $value | humanizeDuration }} for a permit."
          description: "`lockctl why` finds the holders."

      - alert: PlumeriaReservationBlocks
        expr: max by (job) (plumeria_oldest_reservation_wait_seconds) > 3600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-reservation-blocks-others
          summary: "A reservation in {{ $labels.job }} has kept a client waiting for {{ $value | humanizeDuration }}."
          description: "`lockctl why` lists the waiters, and `lockctl reservations` the holders with their notes."

      - alert: PlumeriaPermitsLost
        expr: max by (job) (increase(plumeria_permits_lost_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#clients-lose-locks
          summary: "Clients of {{ $labels.job }} lost permits."
          description: "The clients died or could not reach the cluster, or an operator took the permits."

      # In the alerts for jobs and quotas, `last_over_time` keeps an alert active during a failover.
      - alert: PlumeriaJobFailed
        expr: >
          group by (job, name) (
            last_over_time(plumeria_job_problem{state=~"failed|lost"}[1m])
            or plumeria_job_fault_age_seconds{fault="failed"} < 300)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-fails-or-does-not-run
          summary: 'The job {{ or $labels.name "(not named)" }} in {{ $labels.job }} failed or lost its lock.'
          description: "`lockctl history {{ $labels.name }}` shows the host and the exit status. The alert ends when the job succeeds or its mark is deleted."

      - alert: PlumeriaJobHung
        expr: group by (job, name) (last_over_time(plumeria_job_problem{state="hung"}[1m]))
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-fails-or-does-not-run
          summary: 'The job {{ or $labels.name "(not named)" }} in {{ $labels.job }} still runs although its next run is due.'
          description: "`lockctl marks {{ $labels.name }}` shows its host. `lockctl run --max-hold` stops such runs."

      - alert: PlumeriaJobOverdue
        expr: >
          group by (job, name) (
            last_over_time(plumeria_job_problem{state="overdue"}[1m])
            or plumeria_job_fault_age_seconds{fault="missed_start"} < 900)
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-fails-or-does-not-run
          summary: 'The job {{ or $labels.name "(not named)" }} in {{ $labels.job }} has missed a scheduled start.'
          description: "`lockctl history {{ $labels.name }}` lists its runs. Delete the mark of a job that you have retired."

      - alert: PlumeriaJobScheduleChanged
        expr: group by (job, name) (plumeria_job_fault_age_seconds{fault="schedule_changed"} < 600)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/guides/scheduled-jobs.md#change-a-schedule
          summary: 'The job {{ or $labels.name "(not named)" }} in {{ $labels.job }} was started with different schedules.'
          description: "If you have changed its schedule on all hosts, this alert ends by itself. Otherwise the hosts disagree, or two jobs share a name."

      - alert: PlumeriaLeaseTooShort
        expr: >
          40 * rate(plumeria_flush_seconds_sum[5m]) / rate(plumeria_flush_seconds_count[5m])
          > clamp_min((plumeria_shortest_lease_seconds > 0) - 1, 0.5)
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: "The flushes of {{ $labels.instance }} are almost too slow for the shortest lease."
          description: "To survive a failover, a lease needs 1 s and the time of 30 flushes. This alert fires below 40 flushes."

      - alert: PlumeriaResourceNearLimit
        expr: max by (job, resource) (plumeria_resource_used / plumeria_resource_limit) > 0.8
        for: 2m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: "{{ $labels.job }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}."
          description: "`lockctl usage` shows which clients use them."

      - alert: PlumeriaNoRoomForSpareConnections
        expr: increase(plumeria_connections_refused_total{reason="spare"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#many-clients
          summary: "{{ $labels.instance }} has no room for the spare connections of all clients."
          description: A failover would be slower. Raise the member's open file limit.

      - alert: PlumeriaQuotaNearLimit
        expr: max by (job, identity, resource) (plumeria_identity_quota_used_ratio) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: 'The client {{ or $labels.identity "(not named)" }} in {{ $labels.job }} uses {{ $value | humanizePercentage }} of its quota of {{ $labels.resource }}.'
          description: "`lockctl usage` shows its processes."

      - alert: PlumeriaQuotaReached
        expr: group by (job, identity, resource) (last_over_time(plumeria_quota_refusal_age_seconds[1m]) < 600)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: 'The quota of {{ $labels.resource }} has refused the client {{ or $labels.identity "(not named)" }} in {{ $labels.job }}.'
          description: "Its jobs may not have run. `lockctl usage` shows its processes."

      - alert: PlumeriaHistoryNotWritten
        expr: increase(plumeria_history_records_total{result="failed"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-disk-is-full
          summary: "{{ $labels.instance }} cannot write its history."
          description: "Check the disk of its data directory."

      - alert: PlumeriaAccessRulesRejected
        expr: plumeria_access_rules_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: "{{ $labels.instance }} has rejected its new access rules."
          description: "A running member keeps its earlier rules. A member that starts with this file serves no client. Its log names the mistake."

      # Names each member that does not belong to a majority with equal files.
      - alert: PlumeriaAccessRulesDiffer
        expr: >
          plumeria_access_rules_info and on (job, fingerprint) (
            2 * count by (job, fingerprint) (plumeria_access_rules_info)
            <= on (job) group_left count by (job) (plumeria_access_rules_info))
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-members-differ
          summary: '{{ $labels.instance }} has other access rules than other members of {{ $labels.job }}.'
          description: "A failover would change the rights and quotas of the clients. `lockctl status` compares the members."

      - alert: PlumeriaTlsFilesRejected
        expr: plumeria_tls_files_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: '{{ $labels.instance }} has rejected its new certificate, key or CA file.'
          description: "It uses the earlier files, and would not start again. Its log names the mistake."

      - alert: PlumeriaAuthoritiesDiffer
        expr: >
          plumeria_tls_authorities_info and on (job, fingerprint) (
            2 * count by (job, fingerprint) (plumeria_tls_authorities_info)
            <= on (job) group_left count by (job) (plumeria_tls_authorities_info))
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-members-differ
          summary: '{{ $labels.instance }} accepts other CAs than other members of {{ $labels.job }}.'
          description: "After a failover, some clients may be unable to connect. `lockctl status` compares the members."

      - alert: PlumeriaHttpFileRejected
        expr: plumeria_http_file_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: 'The HTTP service {{ $labels.instance }} has rejected its new {{ $labels.file }} file.'
          description: "It uses the earlier content, and would not start again."
