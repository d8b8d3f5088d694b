//! A member's report about itself and its cluster, for operators and tools.

use serde::{Deserialize, Serialize};

/// A member's status report. Every member returns one, whatever its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Id of the member.
    pub id: u64,
    /// Id of the cluster, or 0 before the bootstrap.
    pub cluster: u128,
    /// Role of the member in its view.
    pub role: Role,
    /// Whether the member is active: a primary whose barrier is committed, or a backup in contact with one.
    pub serving: bool,
    /// Human-readable description of what an inactive member is waiting for. An active primary uses it to explain
    /// why it is rejecting new clients, if it is. It also reports clock differences. Any member uses it to report
    /// that committed entries are lost, that its store was deleted, or that its disk is full.
    pub waits_for: Option<String>,
    /// View that the member has entered. `None` before the bootstrap.
    pub view: Option<ViewSummary>,
    /// Last op that the member executed.
    pub applied_op: u64,
    /// Last op that the member knows to be committed.
    pub commit_op: u64,
    /// Last op in the member's log.
    pub last_op: u64,
    /// Running hash of the replicated state at `applied_op`, 16 hexadecimal digits.
    pub state_hash: String,
    /// Durability mode and what the medium guarantees ("nvm: file, durable").
    pub durability: String,
    /// Process id of the member.
    pub pid: u32,
}

/// The role of a member in its view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Orders the ops.
    Primary,
    /// A replica that is in sync.
    Backup,
    /// A member with a new store that is still copying the state.
    Syncing,
    /// Votes and stores the tail of the log, but holds no state.
    Witness,
    /// Did not respond. This role appears only in a summary of several members.
    Unreachable,
    /// A newly added member that has not caught up yet. It does not vote.
    Learner,
    /// The member's view does not list its store. The member waits until a view does.
    Unlisted,
    /// The member was removed, and stops as soon as the other members know.
    Leaving,
}

/// A view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewSummary {
    /// Number of the view.
    pub id: u64,
    /// Id of the primary.
    pub primary: u64,
    /// Ids of the in-sync members, in ascending order.
    pub in_sync: Vec<u64>,
    /// All members of the view.
    pub members: Vec<ViewMember>,
}

/// A member of a view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewMember {
    /// Id of the member.
    pub id: u64,
    /// Address of the member.
    pub address: String,
    /// Role of the member in the view.
    pub role: Role,
}
