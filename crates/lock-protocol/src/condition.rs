//! Member conditions that other processes act on.
//!
//! [`MemberStatus`] has no field for them, so they are sent as phrases in its `waits_for` text. Deployed members and
//! clients write and match these exact phrases, so they must never change.

use std::fmt;

use crate::MemberStatus;

/// A condition that a member reports in its status. `Display` writes the phrase, which is the start of a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The primary of a restored cluster has paused its countdown, because old members could form another cluster.
    AwaitsOldMembers,
    /// The primary of a restored cluster is counting down until the old cluster's leases have expired.
    AwaitsOldLeases,
    /// The member's disk is full.
    DiskFull,
}

impl Condition {
    /// Whether this status reports the condition.
    pub fn is_reported_by(self, status: &MemberStatus) -> bool {
        status.waits_for.as_ref().is_some_and(|text| text.contains(self.phrase()))
    }

    fn phrase(self) -> &'static str {
        match self {
            Condition::AwaitsOldMembers => "restored from a backup, and waiting for",
            Condition::AwaitsOldLeases => "restored from a backup, and leases",
            Condition::DiskFull => "no room for a snapshot",
        }
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phrase())
    }
}
