//! The conditions of a member on which other processes act.
//!
//! [`MemberStatus`] has no field for them, so they travel as phrases in its text `waits_for`. Deployed members and
//! clients write and search for the same phrases, so they never change.

use std::fmt;

use crate::MemberStatus;

/// A condition that a member reports in its status. `Display` writes the phrase, which begins a sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// The primary of a restored cluster has paused its countdown, because old members could form another cluster.
    AwaitsOldMembers,
    /// The primary of a restored cluster counts down until the leases of the old cluster have ended.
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
