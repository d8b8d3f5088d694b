//! Changes that an operator makes to the cluster's members.

use serde::{Deserialize, Serialize};

/// A change of one member. Variants are only added at the end. A repeated request does no harm: the
/// primary refuses a change that it has already made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a member. Start its process with an empty directory. It counts for commits after it has
    /// caught up.
    Add {
        /// Id that no member has.
        member: u64,
        /// Address at which the member listens.
        address: String,
        /// Whether the member is a witness.
        witness: bool,
    },
    /// Removes a member permanently.
    Remove {
        /// Id of the member.
        member: u64,
    },
    /// Declares a member's directory lost. The member can rejoin with an empty one.
    Replace {
        /// Id of the member.
        member: u64,
        /// Address at which the member will listen.
        address: String,
    },
    /// Makes another member primary. The members stay the same.
    Promote {
        /// Id of a replica that is in sync.
        member: u64,
    },
}

/// What a member reports of its installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// Name of the cluster, from the member's settings.
    pub cluster_name: String,
    /// Version of the member's program, as in "0.1.0".
    pub version: String,
}
