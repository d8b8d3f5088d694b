//! Why an active primary is not opening sessions, for its status and metrics.

use std::fmt;
use std::time::Duration;

use lock_protocol::Condition;
use rsm::Status;

use crate::shell::application::StateSummary;
use crate::shell::edge::limits::seats::Seats;
use crate::shell::old_members::OldMembers;

/// A reason why the primary is rejecting new sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RejectionReason {
    /// The cluster was restored, and the old one could still have a majority.
    OldMembers(OldMembers),
    /// The cluster was restored, and the old cluster's leases may last this much longer.
    Restore(Duration),
    LogFull,
    SessionLimit,
    ConnectionLimit,
}

impl RejectionReason {
    /// Values of the `reason` label.
    pub(crate) const LABELS: [&str; 4] = ["restore", "log_full", "session_limit", "connection_limit"];

    /// Returns `None` if this member is opening sessions, or is not the active primary.
    pub(crate) fn find(state_summary: &StateSummary, status: &Status, seats: &Seats) -> Option<RejectionReason> {
        state_summary.serving?;
        let log_full = (!status.has_room()).then_some(RejectionReason::LogFull);
        let session_limit = state_summary.is_at_session_limit.then_some(RejectionReason::SessionLimit);
        let connection_limit = seats.is_full().then_some(RejectionReason::ConnectionLimit);
        let old_members = OldMembers::awaited(state_summary, status).map(RejectionReason::OldMembers);
        old_members
            .or(state_summary.restore_wait.map(RejectionReason::Restore))
            .or(log_full)
            .or(session_limit)
            .or(connection_limit)
    }

    pub(crate) fn label(self) -> &'static str {
        let [restore, log_full, session_limit, connection_limit] = RejectionReason::LABELS;
        match self {
            RejectionReason::OldMembers(_) | RejectionReason::Restore(_) => restore,
            RejectionReason::LogFull => log_full,
            RejectionReason::SessionLimit => session_limit,
            RejectionReason::ConnectionLimit => connection_limit,
        }
    }
}

impl fmt::Display for RejectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectionReason::OldMembers(old) => write!(f, "not accepting clients yet: {old}"),
            RejectionReason::Restore(wait) => write!(
                f,
                "not accepting clients for another {} s: {} of the old cluster may still be valid; no action is \
                 needed, but if --max-lease was too long, you can restore again from the original sources (see \
                 'Shorten the wait' in docs/reference/restore.md)",
                wait.as_millis().div_ceil(1000),
                Condition::AwaitsOldLeases
            ),
            RejectionReason::LogFull => f.write_str(
                "not accepting new clients or granting locks, because the log is full until a snapshot is written; \
                 check the free space on the members' disks",
            ),
            RejectionReason::SessionLimit => f.write_str(
                "not accepting new clients, because the cluster has reached its session limit; close unused \
                 clients, or share one client per process",
            ),
            RejectionReason::ConnectionLimit => f.write_str(
                "not accepting new clients, because the max-connections limit has been reached; raise the limit, or \
                 share connections between clients",
            ),
        }
    }
}
