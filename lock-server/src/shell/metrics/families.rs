//! Lock and session metrics. docs/reference/metrics.md repeats the help texts.

rsm_service::families! {
    TERMS: Counter "terms_total" "Number of times this member has become the active primary.";
    OUTAGES: Counter "outages_total" "Outages of at least 1 s that ended with this member as the primary.";
    OUTAGE_LENGTH: Gauge "outage_seconds" "Duration of the latest outage that ended with this member as the primary, by impact on leases.";
    OUTAGE_AGE: Gauge "outage_age_seconds" "Time since the latest outage that ended with this member as the primary, by impact on leases.";
    SESSIONS: Gauge "sessions" "Current sessions, including ended ones that are awaiting cleanup.";
    SHORTEST_LEASE: Gauge "shortest_lease_seconds" "Shortest lease of any session, or 0 if there are no sessions.";
    CLOCK_TOKENS: Gauge "clock_tokens" "1 if fencing tokens are based on wall-clock time.";
    TOKENS_AHEAD: Gauge "tokens_ahead_seconds" "How far the newest fencing token is ahead of the majority's clocks, or 0 if it is not ahead. Primary only.";
    LOCKS: Gauge "locks" "Locks that have a holder or a waiter.";
    WAITERS: Gauge "waiters" "Acquire requests currently waiting, across all locks.";
    DEAD_SESSIONS: Gauge "dead_sessions" "Dead sessions whose locks are still retained, by what they are waiting for: a lock delay to expire, a recovery to finish, or a session that can recover them.";
    REFUSES_SESSIONS: Gauge "refuses_sessions" "1 if the primary is rejecting new sessions, by reason: the waiting period after a restore, a full log, or the session or connection limit.";
    OPENED: Counter "sessions_opened_total" "Sessions opened.";
    CLOSED: Counter "sessions_closed_total" "Sessions closed by their clients.";
    EXPIRED: Counter "sessions_expired_total" "Sessions whose lease expired.";
    PARKED: Gauge "parked_locks" "Transferred locks that are waiting to be claimed.";
    UNCLAIMED: Counter "tickets_unclaimed_total" "Parked locks that were freed because no client claimed them in time.";
    RESERVATIONS: Gauge "reservations" "Current lock and permit reservations.";
    RESERVATION_WAIT: Gauge "oldest_reservation_wait_seconds" "Longest time that any current waiter has been blocked by a single reservation, in service time.";
    LOST: Counter "tenures_lost_total" "Locks lost because the holder's lease expired.";
    FORCED: Counter "tenures_forced_total" "Locks forcibly released by an operator.";
    GRANTS: Counter "grants_total" "Locks granted, either immediately or after queueing.";
    WAIT: Histogram "wait_seconds" "Time from request to grant for locks that were granted after queueing, in service time.";
    HOLD: Histogram "hold_seconds" "How long sessions held each lock, whether in use or cached, in service time.";
    REVOKES: Counter "revokes_total" "Times a holder was asked to release a lock for another session. Primary only.";
    OLDEST_REVOKE: Gauge "oldest_revoke_seconds" "Longest time that a holder has kept another session waiting, or that a parked lock's first waiter has been queued, in service time. Ignores holders that have published a value. Primary only.";

    SEMAPHORES: Gauge "semaphores" "Semaphores that have holders or waiters.";
    PERMITS: Gauge "permits" "Permits held or awaited, across all semaphores.";
    PERMIT_GRANTS: Counter "permit_grants_total" "Permits granted, either immediately or after queueing.";
    PERMITS_LOST: Counter "permits_lost_total" "Permits that were forcibly released, or lost because their session expired or was abandoned.";
    PERMIT_WAIT: Histogram "permit_wait_seconds" "Time from request to grant for permits that were granted after queueing, in service time.";
    MARKS: Gauge "marks" "Marks currently stored for run-once jobs.";
    MARKED: Counter "marks_set_total" "Job periods marked as done.";
    OLDEST_PERMIT_WAIT: Gauge "oldest_permit_wait_seconds" "How long the oldest queued permit request has been waiting, in service time.";
    JOBS: Gauge "jobs" "Number of jobs by latest outcome, plus counts of hung and overdue jobs. Primary only.";
    JOB_PROBLEM: Gauge "job_problem" "1 for each job that is hung or overdue, or whose latest run failed or was lost, by name and state. Primary only.";
    JOB_FAULT_AGE: Gauge "job_fault_age_seconds" "Time since a job failed, ran after a missed start, or was started with a different schedule, by name and fault. Reported for one hour.";
    RUNS_FAILED: Counter "runs_failed_total" "Job runs that failed or were lost. A crash is counted when the next run starts.";
    MISSED_STARTS: Counter "missed_starts_total" "Job runs that followed one or more missed starts.";

    RESOURCE_USED: Gauge "resource_used" "Current number of entries in each table or queue that clients can fill.";
    RESOURCE_LIMIT: Gauge "resource_limit" "Maximum number of entries in each table or queue.";
    RULES_REJECTED: Gauge "access_rules_rejected" "1 if the access rules file is invalid or allows nothing, in which case the member keeps its previous rules, if any.";
    RULES: Gauge "access_rules_info" "Always 1, labelled with a checksum of the active access rules ('none' if no rules are configured).";
    QUOTA_USED: Gauge "quota_used_ratio" "Highest fraction of any quota in use, by resource.";
    QUOTA_REFUSALS: Counter "quota_refusals_total" "Requests rejected for exceeding a quota, by resource.";
    IDENTITY_QUOTA_USED: Gauge "identity_quota_used_ratio" "Fraction of each quota in use, by identity and resource. Omits quotas that are less than half full.";
    QUOTA_REFUSAL_AGE: Gauge "quota_refusal_age_seconds" "Time since a request was rejected for exceeding a quota, by identity and resource. Reported for one hour.";

    REQUESTS: Counter "requests_total" "Client requests, including retries, by kind.";
    REFUSALS: Counter "refusals_total" "Rejected requests, by reason.";
    ACQUIRE: Histogram "acquire_seconds" "Time from reading an acquire request to replying that it was granted or queued.";
    CALLBACKS: Counter "callbacks_total" "Calls made to clients to deliver revokes and grants, by result.";
    HISTORY_RECORDS: Counter "history_records_total" "History records, by result: written, dropped because of overload, or failed because of a disk problem.";
    BACKUP_AGE: Gauge "backup_age_seconds" "Age of the file specified by the backup-file setting, or +Inf if it is missing.";
}
