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
          summary: Cluster {{ $labels.job }} is unavailable.
          description: >
            A majority of the members is down or unreachable, so clients cannot acquire locks, and holders without an
            outage grace period lose theirs when their leases expire. Run `lockctl status`, and bring the missing
            members back.

      # Fires after the outage, also if Prometheus could reach no member during it.
      - alert: PlumeriaOutageTooLong
        expr: >
          max by (job) (plumeria_outage_seconds{impact=~"lease_at_risk|lease_exceeded"}
            and plumeria_outage_age_seconds < 900)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/history.md#outages
          summary: "{{ $labels.job }} had an outage of {{ $value | humanizeDuration }}, which may have interrupted running work."
          description: >
            Run `lockctl history` to see who held locks during the outage, and check their work. To let work survive
            such an outage, use `lockctl run --outage-grace`, the `outage_grace` option of the libraries, or a longer
            lease.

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
          summary: No member of {{ or $labels.job "any Plumeria cluster" }} is reporting metrics.
          description: Check that the members are running, and that Prometheus can reach their metrics ports.

      # Fires for a day after the last report of the former id.
      - alert: PlumeriaClusterReplaced
        expr: count by (job) (group by (job, cluster_id) (last_over_time(plumeria_cluster_info[1d]))) > 1
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#lost-data
          summary: The cluster id of {{ $labels.job }} has changed.
          description: >
            Unless you restored the cluster from a backup, it has lost all its data. A lock may have had two holders,
            and scheduled jobs may run twice. See "Lost data" in docs/operate/backup.md.

      - alert: PlumeriaTwoClusters
        expr: >
          count by (job) (group by (job, cluster_id) (plumeria_cluster_info and on (job, instance) plumeria_serving == 1)) > 1
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#two-clusters
          summary: "{{ $value }} separate clusters are active in {{ $labels.job }}."
          description: Each of them can grant the same lock. Stopping one is not enough, so follow the runbook.

      - alert: PlumeriaCommitsLost
        expr: plumeria_lost_commits > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/backup.md#lost-data
          summary: "{{ $labels.instance }} reports that {{ $labels.job }} has lost committed entries."
          description: >
            Another member probably started from an older copy of its disk. A lock may have had two holders, and
            scheduled jobs may run twice. See "Lost data" in docs/operate/backup.md.

      - alert: PlumeriaTokensAhead
        expr: max by (job) (plumeria_tokens_ahead_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#tokens-are-ahead-of-the-clock
          summary: Fencing tokens in {{ $labels.job }} are {{ $value | humanizeDuration }} ahead of the clock.
          description: >
            If the cluster lost its data now, tokens would go backwards. Check the members' clocks, and see "Tokens
            are ahead of the clock" in docs/operate/troubleshooting.md.

      # A pause or a slow link does not raise this metric. `lockctl status` has the same limit.
      - alert: PlumeriaClocksDiffer
        expr: max by (job, member) (abs(plumeria_clock_difference_seconds)) > 2
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/monitoring.md#clocks
          summary: The clock of member {{ $labels.member }} in {{ $labels.job }} is off by {{ $value | humanizeDuration }}.
          description: >
            Synchronize the members' clocks. If another clock drifts too, the cluster may reject scheduled jobs.

      - alert: PlumeriaStoreUnlinked
        expr: plumeria_store_unlinked > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/members.md#a-data-directory-was-deleted
          summary: The data directory of {{ $labels.instance }} was deleted or replaced.
          description: >
            Save a backup now, because the member will lose its data when it stops. If the cluster has at least three
            voting members, then restart the affected members one at a time. Otherwise, restore the cluster from that
            backup.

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
          summary: "{{ $labels.job }} has reverted from clock tokens to counter tokens."
          description: >
            The cluster has lost data, and its fencing tokens have probably gone backwards. See "Lost data" in
            docs/operate/backup.md.

      - alert: PlumeriaMemberUnreachable
        expr: max by (job) (plumeria_members{standing="unreachable"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/members.md#replace-a-member
          summary: "{{ $labels.job }} has {{ $value }} unreachable {{ if eq $value 1.0 }}member{{ else }}members{{ end }}."
          description: >
            Another failure could make the cluster unavailable. Run `lockctl status` to see which members are
            unreachable, then restart or replace them.

      - alert: PlumeriaMemberNotServing
        expr: plumeria_serving < 1
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#no-member-serves
          summary: "{{ $labels.instance }} is running, but is not ready."
          description: >
            Another failure could make the cluster unavailable. Check the member's /readyz endpoint to see what it is
            waiting for.

      - alert: PlumeriaMemberNotInSync
        expr: max by (job) (plumeria_members{standing=~"syncing|learner"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: "{{ $labels.job }} has {{ $value }} {{ if eq $value 1.0 }}member{{ else }}members{{ end }} still catching up."
          description: >
            A member does not count towards the majority until it is in sync. Check its disk, and the network between
            the members.

      - alert: PlumeriaLogFull
        expr: plumeria_log_bytes / plumeria_log_capacity_bytes > 0.6
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-log-is-full
          summary: The replicated log on {{ $labels.instance }} is filling up.
          description: >
            Client requests are rejected once the log is 75% full. Check that the member has enough disk space for a
            snapshot.

      # Each restarted member may cause one further view, as in a rolling restart.
      - alert: PlumeriaPrimaryUnstable
        expr: >
          max by (job) (plumeria_view) - min_over_time((max by (job) (plumeria_view) > 0)[10m:15s])
          > 3 + sum by (job) (time() - plumeria_start_time_seconds < bool 660)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: The primary of {{ $labels.job }} is changing frequently.
          description: Check the members for slow disks, overloaded CPUs and network problems.

      - alert: PlumeriaDiskSlow
        expr: histogram_quantile(0.99, rate(plumeria_flush_seconds_bucket[5m])) > 0.05
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: The 99th percentile of disk flush latency on {{ $labels.instance }} is above 50 ms.
          description: >
            This can slow down clients, because every grant waits for a flush on a majority of the members. Reduce
            other load on the disk, or use a faster one.

      - alert: PlumeriaDiskDamaged
        expr: increase(plumeria_scrub_findings_total[1h]) > 0
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-store-is-damaged
          summary: The disk of {{ $labels.instance }} returned damaged data.
          description: The member repairs the data automatically, but the disk may be failing. Replace it soon.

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
          description: >
            Renew this certificate and the clients' certificates. If the member's log says that the CA expires first,
            rotate the CA.

      - alert: PlumeriaCertificateExpired
        expr: plumeria_certificate_validity_seconds{limit="end"} < time()
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/security.md#renewal
          summary: The certificate of {{ $labels.instance }} has expired.
          description: >
            New connections may fail. Renew the certificate, or rotate the CA if the member's log says that the CA has
            expired. No restart is needed.

      - alert: PlumeriaSessionsRefused
        expr: max by (job, reason) (plumeria_refuses_sessions) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-client-is-refused
          summary: "{{ $labels.job }} is not accepting new clients ({{ $labels.reason }})."
          description: New clients cannot connect. Run `lockctl status` to see why.

      - alert: PlumeriaLocksLost
        expr: max by (job) (increase(plumeria_tenures_lost_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#clients-lose-locks
          summary: Clients of {{ $labels.job }} lost locks because their leases expired.
          description: >
            The clients crashed or could not reach the cluster. Run `lockctl history` to see which locks were lost,
            and check the work that they protected.

      - alert: PlumeriaRecoveryMissing
        expr: max by (job) (plumeria_dead_sessions{waits_for="recoverer"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/guides/recovery-groups.md#if-no-client-of-the-group-is-left
          summary: Locks in {{ $labels.job }} are blocked until the work of dead clients is recovered.
          description: Run `lockctl status` to find the recovery group, then start a client in that group.

      # Holders that have published a value, as leaders do, are left out.
      - alert: PlumeriaLockStuck
        expr: max by (job) (plumeria_oldest_revoke_seconds) > 600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-waits
          summary: A client of {{ $labels.job }} has kept others waiting for a lock for {{ $value | humanizeDuration }}.
          description: Use `lockctl locks` and `lockctl inspect NAME` to find the holder.

      - alert: PlumeriaPermitStuck
        expr: max by (job) (plumeria_oldest_permit_wait_seconds) > 600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-waits
          summary: A client of {{ $labels.job }} has been waiting {{ $value | humanizeDuration }} for a semaphore permit.
          description: Run `lockctl why` to find the holders.

      - alert: PlumeriaReservationBlocks
        expr: max by (job) (plumeria_oldest_reservation_wait_seconds) > 3600
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-reservation-blocks-others
          summary: "A reservation in {{ $labels.job }} has kept a client waiting for {{ $value | humanizeDuration }}."
          description: >
            Run `lockctl why` to list the waiters, and `lockctl reservations` to list the holders and their notes.

      - alert: PlumeriaPermitsLost
        expr: max by (job) (increase(plumeria_permits_lost_total[5m])) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#clients-lose-locks
          summary: Clients of {{ $labels.job }} lost semaphore permits.
          description: >
            The clients crashed or could not reach the cluster, or an operator released the permits by force. Check
            the work that the permits protected.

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
          summary: Job {{ or $labels.name "(unnamed)" }} in {{ $labels.job }} failed or lost its lock.
          description: >
            Run `lockctl history {{ $labels.name }}` to see the host and exit status. This alert clears when the job
            succeeds, or when you delete its record of runs (its mark).

      - alert: PlumeriaJobHung
        expr: group by (job, name) (last_over_time(plumeria_job_problem{state="hung"}[1m]))
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-job-fails-or-does-not-run
          summary: Job {{ or $labels.name "(unnamed)" }} in {{ $labels.job }} is still running, although its next run is due.
          description: >
            Run `lockctl marks {{ $labels.name }}` to find its host. To stop such runs automatically, use `lockctl run
            --max-hold`.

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
          summary: Job {{ or $labels.name "(unnamed)" }} in {{ $labels.job }} missed a scheduled run.
          description: >
            Run `lockctl history {{ $labels.name }}` to list its runs, and check its scheduler. If you have retired
            the job, delete its mark to clear this alert.

      - alert: PlumeriaJobScheduleChanged
        expr: group by (job, name) (plumeria_job_fault_age_seconds{fault="schedule_changed"} < 600)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/guides/scheduled-jobs.md#change-a-schedule
          summary: Job {{ or $labels.name "(unnamed)" }} in {{ $labels.job }} was started with conflicting schedules.
          description: >
            If you have just changed the schedule on all hosts, this alert will clear by itself. Otherwise, check that
            all hosts use the same schedule, and that no other job has the same name.

      - alert: PlumeriaLeaseTooShort
        expr: >
          40 * rate(plumeria_flush_seconds_sum[5m]) / rate(plumeria_flush_seconds_count[5m])
          > clamp_min((plumeria_shortest_lease_seconds > 0) - 1, 0.5)
        for: 5m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#sizing
          summary: The disk of {{ $labels.instance }} is almost too slow for the shortest lease in use.
          description: >
            To survive a failover, a lease must last 1 s plus the time of 30 disk flushes, and this one allows for
            fewer than 40. Use a longer lease or a faster disk.

      - alert: PlumeriaResourceNearLimit
        expr: max by (job, resource) (plumeria_resource_used / plumeria_resource_limit) > 0.8
        for: 2m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: "{{ $labels.job }} is at {{ $value | humanizePercentage }} of its limit on {{ $labels.resource }}."
          description: Run `lockctl usage` to see which clients are using the most.

      - alert: PlumeriaNoRoomForSpareConnections
        expr: increase(plumeria_connections_refused_total{reason="spare"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/deploy.md#many-clients
          summary: "{{ $labels.instance }} has too many connections to accept a spare one from every client."
          description: Failover will be slower for those clients. Raise the member's limit on open files.

      - alert: PlumeriaQuotaNearLimit
        expr: max by (job, identity, resource) (plumeria_identity_quota_used_ratio) > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: Client {{ or $labels.identity "(unnamed)" }} in {{ $labels.job }} is at {{ $value | humanizePercentage }} of its quota for {{ $labels.resource }}.
          description: >
            Run `lockctl usage` to see which of its processes use the most, or raise the quota in the access rules.

      - alert: PlumeriaQuotaReached
        expr: group by (job, identity, resource) (last_over_time(plumeria_quota_refusal_age_seconds[1m]) < 600)
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-cluster-is-full
          summary: Client {{ or $labels.identity "(unnamed)" }} in {{ $labels.job }} has reached its quota for {{ $labels.resource }}.
          description: >
            Requests were rejected, so its jobs may not have run. Run `lockctl usage` to see which of its processes
            use the most, or raise the quota in the access rules.

      - alert: PlumeriaHistoryNotWritten
        expr: increase(plumeria_history_records_total{result="failed"}[15m]) > 0
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#the-disk-is-full
          summary: "{{ $labels.instance }} cannot write the lock history."
          description: Check the free space and health of the disk that holds its data directory.

      - alert: PlumeriaAccessRulesRejected
        expr: plumeria_access_rules_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: "{{ $labels.instance }} has rejected its new access rules."
          description: >
            A running member keeps its previous rules, but one that starts with this file rejects all clients. Correct
            the error shown in the member's log.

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
          summary: The access rules on {{ $labels.instance }} differ from those on other members of {{ $labels.job }}.
          description: >
            A failover would change the clients' permissions and quotas. Compare the members with `lockctl status`,
            and give them all the same file.

      - alert: PlumeriaTlsFilesRejected
        expr: plumeria_tls_files_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: '{{ $labels.instance }} has rejected its new certificate, key or CA file.'
          description: >
            The member is still using the previous files, but would fail to restart. Correct the error shown in its
            log.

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
          summary: The CAs trusted by {{ $labels.instance }} differ from those of other members of {{ $labels.job }}.
          description: >
            After a failover, some clients may be unable to connect. Compare the members with `lockctl status`, and
            give them all the same CA file.

      - alert: PlumeriaHttpFileRejected
        expr: plumeria_http_file_rejected > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          runbook_url: https://example.org/plumeria/docs/operate/troubleshooting.md#a-changed-file-is-rejected
          summary: 'The HTTP service {{ $labels.instance }} has rejected its new {{ $labels.file }} file.'
          description: >
            The service is still using the previous contents, but would fail to restart. Correct the error shown in
            its log.
