//! The messages between nodes, and the effects that a node returns to its caller.
//!
//! Each message carries its instance and the previous decree's hash, so it cannot be mistaken for a message from
//! another instance or chain. Messages may be lost, duplicated, delayed and reordered.

use crate::ballot::{Ballot, NodeId};
use serde::{Deserialize, Serialize};

/// A value in a ballot: one that an acceptor voted for, or one that a proposer proposed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote<V> {
    /// The ballot.
    pub ballot: Ballot,
    /// The only value of that ballot.
    pub value: V,
}

/// A message between two nodes. `instance` is the number of the decree that is being decided, and
/// `parent` is the hash of the decree before it. Variants are only added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message<V> {
    /// Phase 1, proposer to acceptors: promise not to vote in a lower ballot.
    Prepare {
        /// Number of the instance.
        instance: u64,
        /// Hash of the previous decree.
        parent: u64,
        /// Ballot of the attempt. The sender owns it.
        ballot: Ballot,
    },
    /// Acceptor to proposer: the promise is made and durable.
    Promise {
        /// Number of the instance.
        instance: u64,
        /// Hash of the previous decree.
        parent: u64,
        /// Ballot of the Prepare.
        ballot: Ballot,
        /// The acceptor's latest vote, which has a lower ballot.
        vote: Option<Vote<V>>,
    },
    /// Acceptor to proposer: a higher ballot has been promised. This lets the proposer know early that it needs a
    /// higher ballot.
    Refused {
        /// Number of the instance.
        instance: u64,
        /// Hash of the previous decree.
        parent: u64,
        /// Ballot of the Prepare or Accept.
        ballot: Ballot,
        /// The higher ballot.
        promised: Ballot,
    },
    /// Phase 2, proposer to acceptors: vote for this value.
    Accept {
        /// Number of the instance.
        instance: u64,
        /// Hash of the previous decree.
        parent: u64,
        /// Ballot of the attempt. The sender owns it.
        ballot: Ballot,
        /// The only value of the ballot.
        value: V,
    },
    /// Acceptor to proposer: the vote is cast and durable.
    Accepted {
        /// Number of the instance.
        instance: u64,
        /// Hash of the previous decree.
        parent: u64,
        /// Ballot of the Accept.
        ballot: Ballot,
        /// Hash of the value.
        value_hash: u64,
    },
    /// Any node to any other: this decree is decided.
    Decided {
        /// The decree.
        value: V,
    },
    /// Any node to any other: send your last decree if its number is higher than this.
    Fetch {
        /// Number of the sender's last decree.
        above: u64,
    },
}

impl<V> Message<V> {
    /// Instance, parent hash and ballot. `None` for a message that belongs to no instance.
    pub fn instance_and_ballot(&self) -> Option<(u64, u64, Ballot)> {
        match *self {
            Self::Prepare { instance, parent, ballot }
            | Self::Promise { instance, parent, ballot, .. }
            | Self::Refused { instance, parent, ballot, .. }
            | Self::Accept { instance, parent, ballot, .. }
            | Self::Accepted { instance, parent, ballot, .. } => Some((instance, parent, ballot)),
            Self::Decided { .. } | Self::Fetch { .. } => None,
        }
    }
}

/// What the caller must do, in this order: persist, send, act on `decided`.
///
/// If `persist` is set, the caller stores the *current* [`crate::Node::durable`] in one atomic record, and only then
/// sends the messages and acts on `decided`. Effects without `persist` may overtake earlier ones that are still being
/// stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a dropped effect is a promise made and not kept"]
pub struct Effects<V> {
    /// Whether the durable state must be stored first.
    pub persist: bool,
    /// Messages and their recipients. The node never sends to itself.
    pub send: Vec<(NodeId, Message<V>)>,
    /// Newly decided decrees, oldest first.
    pub decided: Vec<V>,
}

impl<V> Effects<V> {
    /// No effects.
    pub fn none() -> Self {
        Self { persist: false, send: Vec::new(), decided: Vec::new() }
    }

    /// Whether there are no effects.
    pub fn is_none(&self) -> bool {
        !self.persist && self.send.is_empty() && self.decided.is_empty()
    }
}
