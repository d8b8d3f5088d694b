//! A member's report about itself and its cluster, for people and tools.

use serde::{Deserialize, Serialize};

/// A member's report about itself. Every member answers with one, whatever its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Id of the member.
    pub id: u64,
    /// Id of the cluster, or 0 before the bootstrap.
    pub cluster: u128,
    /// Role of the member in its view.
    pub role: Role,
    /// Whether the member serves: a primary whose barrier is committed, or a backup that hears from
    /// one.
    pub serving: bool,
    /// What the member waits for while it does not serve, for people. A primary that serves
    /// says here why it refuses new clients, if it does. It also names clocks that differ. Any member
    /// reports here that committed entries are lost, that its store was deleted, or that its disk is full.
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
    /// Votes and stores the end of the log, but has no state.
    Witness,
    /// Did not answer. Only a summary over several members has this role.
    Unreachable,
    /// A member that was added and has not caught up yet. It has no vote.
    Learner,
    /// The member's view does not list its store. The member waits until a view does.
    Unlisted,
    /// The member was removed. It stops as soon as the other members know that.
    Leaving,
}

/// A view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewSummary {
    /// Number of the view.
    pub id: u64,
    /// Id of the primary.
    pub primary: u64,
    /// Ids of the members in sync, ascending.
    pub in_sync: Vec<u64>,
    /// All members that the view lists.
    pub members: Vec<ViewMember>,
}

/// A member that a view lists.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewMember {
    /// Id of the member.
    pub id: u64,
    /// Address of the member.
    pub address: String,
    /// Role of the member in the view.
    pub role: Role,
}
