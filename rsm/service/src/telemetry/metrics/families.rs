//! The metrics common to all applications. docs/reference/metrics.md has the same help texts.

daemon::families! {
    INFO: Gauge "info" "Always 1. Labels give the version, member, cluster name, durability mode and storage medium.";
    START: Gauge "start_time_seconds" "Process start time, in seconds since 1970.";
    MEMORY: Gauge "resident_memory_bytes" "Resident memory size of the process.";
    LINES_DROPPED: Counter "log_lines_dropped_total" "Output lines dropped because writing to stderr or stdout failed.";
    CERTIFICATE: Gauge "certificate_validity_seconds" "Start and expiry times of the member's certificate, in seconds since 1970. Expiry is capped at the CA's expiry time. TLS only.";
    TLS_REJECTED: Gauge "tls_files_rejected" "1 if the certificate, key or CA file is invalid and the member is still using the previous versions.";
    AUTHORITIES: Gauge "tls_authorities_info" "Always 1, labelled with a checksum of the CAs that the member trusts. TLS only.";

    SERVING: Gauge "serving" "1 if the member is an active primary, or a backup that is in contact with one.";
    READY: Gauge "ready" "1 if /readyz returns 200.";
    ROLE: Gauge "role" "1 for the member's role in its current view, and 0 for all other roles.";
    CLUSTER_INFO: Gauge "cluster_info" "Always 1, labelled with the cluster id, which changes when a cluster is created or restored.";
    LOST_COMMITS: Gauge "lost_commits" "1 if the member has detected, since it started, that the cluster lost committed entries.";
    STORE_UNLINKED: Gauge "store_unlinked" "1 if a store file was deleted or replaced, which means the member will lose its data when it stops.";
    CLOCK_DIFFERENCE: Gauge "clock_difference_seconds" "Minimum offset of each member's clock: positive if ahead, negative if behind. Measured against the primary's clock, or the majority's if the two disagree. Primary only.";
    VIEW: Gauge "view" "Latest view number known to the member, or 0 before the cluster is bootstrapped.";
    VIEW_CHANGES: Counter "view_changes_total" "View changes seen by the member.";
    ELECTION_TIMEOUT: Gauge "patience_seconds" "Election timeout: how long the member waits before suspecting a silent primary. Rises above 0.25 s after pauses.";
    MEMBERS: Gauge "members" "Members in the current view, by standing: in sync, syncing, learner, or unreachable from this member for 10 s.";
    LAST_OP: Gauge "last_op" "Number of the last op in the member's log.";
    COMMIT_OP: Gauge "commit_op" "Highest op number that the member knows is committed.";
    APPLIED_OP: Gauge "applied_op" "Highest op number that the member has applied.";
    LAG: Gauge "member_lag_ops" "Ops not yet acknowledged by each of the other members. Primary only.";
    MESSAGES_DROPPED: Counter "member_messages_dropped_total" "Messages from other members that were dropped because the queue was full.";
    MEMBERS_BROKEN: Counter "member_connections_broken_total" "Connections from other members that were closed because of invalid messages.";

    LOG: Gauge "log_bytes" "Current log size. The member takes a snapshot by the time the log is half full, and rejects clients once it is three-quarters full.";
    LOG_ROOM: Gauge "log_capacity_bytes" "Maximum log size.";
    LOG_WRITTEN: Counter "log_written_bytes_total" "Bytes written to the log.";
    FLUSH: Histogram "flush_seconds" "Storage flush latency. Every flush is timed for a file, and one in 64 for memory.";
    SCRUBBED: Counter "scrubbed_bytes_total" "Bytes of log and snapshot data reread to check for corruption.";
    SCRUB_FOUND: Counter "scrub_findings_total" "Corrupt regions found and repaired from memory.";
    SNAPSHOTS: Counter "snapshots_total" "Snapshots that the member has taken and stored durably.";
    SNAPSHOT_TIME: Counter "snapshot_seconds_total" "Total time spent on snapshots, from writing the first part until the snapshot is durable.";
    SNAPSHOT_LAST: Gauge "snapshot_last_seconds" "Duration of the last snapshot.";
    SNAPSHOT_SIZE: Gauge "snapshot_last_bytes" "Size of the last snapshot.";

    CONNECTIONS: Gauge "connections" "Open connections, by kind.";
    TURNED_AWAY: Counter "connections_refused_total" "Connections that the member rejected or closed, by reason.";
}
