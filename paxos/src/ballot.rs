//! Ballots: the numbers that order all attempts to decide one instance.
//!
//! No two attempts have the same ballot: different nodes differ in `proposer`, and different stores of one node differ
//! in `incarnation`. Within one store, a proposer durably promises its ballot to itself before it sends anything, and
//! its next round is higher than any round it has promised.

use serde::{Deserialize, Serialize};

/// A node's number in the cluster. It stays the same if the node loses its store.
pub type NodeId = u64;

/// The highest round that a node accepts. At one attempt per millisecond, a cluster would take 8,900 years to reach it,
/// so a higher round indicates corruption. Accepting one would leave no higher round for other attempts.
pub const MAX_ROUND: u64 = 1 << 48;

/// The number of an attempt. Ballots are ordered by round, then proposer, then incarnation (Paxos
/// Made Simple, section 2.2: "different proposals have different numbers").
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Number of the attempt, higher than every round that the proposer has seen in the instance.
    /// Only [`crate::Decree::round_zero_owner`] uses round 0.
    pub round: u64,
    /// The node that makes the attempt.
    pub proposer: NodeId,
    /// Incarnation of the proposer's store. A proposer with a new store cannot repeat one of its
    /// earlier ballots.
    pub incarnation: u128,
}

impl Ballot {
    /// Whether `sender` may send Prepare and Accept messages with this ballot.
    pub fn is_owned_by(&self, sender: Sender) -> bool {
        self.proposer == sender.node && self.incarnation == sender.incarnation
    }
}

/// The sender of a message, as shown by the connection's handshake or the message's envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Sender {
    /// The node.
    pub node: NodeId,
    /// Incarnation of its store.
    pub incarnation: u128,
}
