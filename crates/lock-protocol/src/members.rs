//! Changes that an operator makes to the cluster's members.

use serde::{Deserialize, Serialize};

/// A change to one member. New variants are only appended. Repeating a request is harmless, because the primary
/// rejects a change that it has already made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberChange {
    /// Adds a member. Start its process with an empty directory. It counts towards commits once it has caught up.
    Add {
        /// An unused member id.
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
    /// Makes another member the primary, without changing the membership.
    Promote {
        /// Id of a replica that is in sync.
        member: u64,
    },
}

/// Information about a member's installation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// Name of the cluster, from the member's settings.
    pub cluster_name: String,
    /// The member's software version, such as "0.1.0".
    pub version: String,
}
