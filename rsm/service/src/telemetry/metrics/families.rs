//! The metrics that all programs have. docs/reference/metrics.md has the same help texts.

/// Declares constants of the type [`Family`](crate::Family). Each has a kind, a name without the
/// prefix of the program, and a help text.
#[macro_export]
macro_rules! families {
    ($($constant:ident: $kind:ident $name:literal $help:literal;)*) => {
        $(pub(crate) const $constant: $crate::Family =
            $crate::Family { name: $name, kind: $crate::MetricKind::$kind, help: $help };)*
    };
}

families! {
    INFO: Gauge "info" "Always 1. The labels have the version, the member, the cluster's name, the durability mode and the medium.";
    START: Gauge "start_time_seconds" "Start of the process, seconds since 1970.";
    MEMORY: Gauge "resident_memory_bytes" "Memory of the process in RAM.";
    LINES_DROPPED: Counter "log_lines_dropped_total" "Lines of output that were dropped because stderr or stdout could not be written.";
    CERTIFICATE: Gauge "certificate_validity_seconds" "Start and end of the validity of the member's certificate, which ends with its CA at the latest, seconds since 1970; only with TLS.";
    TLS_REJECTED: Gauge "tls_files_rejected" "1 if the file with the certificate, the key or the CAs is wrong, so that the member uses the earlier ones.";
    AUTHORITIES: Gauge "tls_authorities_info" "Always 1. The label has a checksum of the CAs that the member accepts; only with TLS.";

    SERVING: Gauge "serving" "1 if the member serves: as a primary that answers, or as a backup that hears from one.";
    READY: Gauge "ready" "1 if /readyz answers 200.";
    ROLE: Gauge "role" "1 for the member's role in its view, 0 for the others.";
    CLUSTER_INFO: Gauge "cluster_info" "Always 1. The label has the cluster's id, which changes when a cluster is created or restored.";
    LOST_COMMITS: Gauge "lost_commits" "1 if the member has found since its start that the cluster has lost committed entries.";
    STORE_UNLINKED: Gauge "store_unlinked" "1 if a file of the store was deleted or replaced, so that the member loses its data when it stops.";
    CLOCK_DIFFERENCE: Gauge "clock_difference_seconds" "Time by which a member's clock is at least ahead (negative: behind) of the primary's, or of the majority's if the primary differs from it; only from the primary.";
    VIEW: Gauge "view" "Number of the last view that the member knows; 0 before the cluster is bootstrapped.";
    VIEW_CHANGES: Counter "view_changes_total" "Views that the member has learned of.";
    PATIENCE: Gauge "patience_seconds" "Silence after which the member suspects the primary. It rises above 0.25 after pauses.";
    MEMBERS: Gauge "members" "Members of the view: in sync, syncing, learners, and those that this member has not heard for 10 s.";
    LAST_OP: Gauge "last_op" "Last op in the member's log.";
    COMMIT_OP: Gauge "commit_op" "Last op that the member knows to be committed.";
    APPLIED_OP: Gauge "applied_op" "Last op that the member has executed.";
    LAG: Gauge "member_lag_ops" "Ops that another member has not acknowledged; only from the primary.";
    MESSAGES_DROPPED: Counter "member_messages_dropped_total" "Messages from other members that were dropped because the queue was full.";
    MEMBERS_BROKEN: Counter "member_connections_broken_total" "Connections of other members that were closed because of invalid messages.";

    LOG: Gauge "log_bytes" "Size of the log. A snapshot is taken at half of the capacity at the latest, and clients are refused from three quarters on.";
    LOG_ROOM: Gauge "log_capacity_bytes" "Capacity of the log.";
    LOG_WRITTEN: Counter "log_written_bytes_total" "Bytes written to the log.";
    FLUSH: Histogram "flush_seconds" "Duration of flushes to the medium: all flushes of a file, one in 64 of memory.";
    SCRUBBED: Counter "scrubbed_bytes_total" "Bytes of log and snapshots that were read again to find damage.";
    SCRUB_FOUND: Counter "scrub_findings_total" "Damaged places that were found and repaired from memory.";
    SNAPSHOTS: Counter "snapshots_total" "Snapshots of the member's state that became durable.";
    SNAPSHOT_TIME: Counter "snapshot_seconds_total" "Total duration of these snapshots, from the first part until they were durable.";
    SNAPSHOT_LAST: Gauge "snapshot_last_seconds" "Duration of the last snapshot.";
    SNAPSHOT_SIZE: Gauge "snapshot_last_bytes" "Size of the last snapshot.";

    CONNECTIONS: Gauge "connections" "Open connections, by kind.";
    TURNED_AWAY: Counter "connections_refused_total" "Connections that were refused or closed, by reason.";
}
