//! The decree that the Paxos model decides.

use std::hash::{DefaultHasher, Hash, Hasher};

use paxos::{Decree, NodeId};

/// A list of acceptors. The tag distinguishes the proposals of different nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) number: u64,
    pub(super) parent: u64,
    pub(super) acceptors: Vec<(NodeId, u128)>,
    pub(super) tag: u64,
    /// The same in all decrees of a model.
    pub(super) owner: Option<NodeId>,
}

impl Decree for Plan {
    fn number(&self) -> u64 {
        self.number
    }

    fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (self.number, self.parent, &self.acceptors, self.tag).hash(&mut hasher);
        hasher.finish()
    }

    fn parent_hash(&self) -> u64 {
        self.parent
    }

    fn acceptors(&self) -> Vec<(NodeId, u128)> {
        self.acceptors.clone()
    }

    fn quorum(&self) -> usize {
        self.acceptors.len() / 2 + 1
    }

    fn round_zero_owner(&self) -> Option<NodeId> {
        self.owner
    }

    fn may_follow(&self, _previous: &Self) -> Result<(), String> {
        Ok(())
    }
}
