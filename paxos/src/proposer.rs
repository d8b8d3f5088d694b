//! The proposer: one attempt to have a value decided.
//!
//! Once a quorum has promised, the proposer chooses the value for its ballot: that of the highest-ballot vote among
//! those promises, or its own if there is no vote. If a lower ballot has decided a value or still can, the latest vote
//! in every quorum of promises is for that value, so the proposer chooses it. This is rule P2c of Paxos Made Simple.
//!
//! The attempt is not stored. After a crash, the node starts a new one with a higher ballot.

use crate::ballot::{Ballot, NodeId};
use crate::decree::Decree;
use crate::message::Vote;
use std::collections::BTreeSet;

/// The current attempt. It ends when the instance is decided, with [`crate::Node::abandon`], or
/// with a new attempt.
#[derive(Clone, Debug)]
pub(crate) struct Attempt<V> {
    pub(crate) ballot: Ballot,
    pub(crate) phase: Phase<V>,
    /// Acceptors that have promised (phase 1) or voted (phase 2). Each counts once.
    granted: BTreeSet<NodeId>,
    /// Acceptors that have refused in this phase.
    refused: BTreeSet<NodeId>,
    /// The highest ballot for which an acceptor refused this attempt.
    pub(crate) refused_by: Option<Ballot>,
}

#[derive(Clone, Debug)]
pub(crate) enum Phase<V> {
    /// Collects promises. `own` is the proposer's value, `highest` the vote with the highest ballot
    /// so far.
    Prepare { own: V, highest: Option<Vote<V>> },
    /// Collects votes for the value of this ballot.
    Accept { value: V, value_hash: u64 },
}

impl<V: Decree> Attempt<V> {
    pub(crate) fn new(ballot: Ballot, own: V) -> Self {
        let phase = Phase::Prepare { own, highest: None };
        Self { ballot, phase, granted: BTreeSet::new(), refused: BTreeSet::new(), refused_by: None }
    }

    /// Counts a promise and its vote. A promise that arrives in phase 2 has no effect.
    pub(crate) fn count_promise(&mut self, acceptor: NodeId, vote: Option<Vote<V>>) {
        let Phase::Prepare { highest, .. } = &mut self.phase else { return };
        self.refused.remove(&acceptor);
        if self.granted.insert(acceptor)
            && let Some(vote) = vote
            && highest.as_ref().is_none_or(|known| known.ballot < vote.ballot)
        {
            *highest = Some(vote);
        }
    }

    /// Counts a vote for the value with this hash.
    pub(crate) fn count_vote(&mut self, acceptor: NodeId, hash: u64) {
        if matches!(self.phase, Phase::Accept { value_hash, .. } if value_hash == hash) {
            self.refused.remove(&acceptor);
            self.granted.insert(acceptor);
        }
    }

    /// Records a refusal. The attempt can still succeed with the other acceptors.
    pub(crate) fn count_refusal(&mut self, acceptor: NodeId, promised: Ballot) {
        if promised > self.ballot {
            self.refused_by = self.refused_by.max(Some(promised));
            if !self.granted.contains(&acceptor) {
                self.refused.insert(acceptor);
            }
        }
    }

    /// The value for this ballot, once a quorum has promised.
    pub(crate) fn value_to_propose(&self, quorum: usize) -> Option<V> {
        let Phase::Prepare { own, highest } = &self.phase else { return None };
        if self.granted.len() < quorum {
            return None;
        }
        match highest {
            Some(vote) => Some(vote.value.clone()),
            None => Some(own.clone()),
        }
    }

    /// Begins phase 2. From now on, the ballot's value is fixed.
    pub(crate) fn put_forward(&mut self, value: V) {
        let value_hash = value.hash();
        self.phase = Phase::Accept { value, value_hash };
        self.granted.clear();
        self.refused.clear();
    }

    /// The value, as soon as a quorum has voted for it in this ballot.
    pub(crate) fn decided(&self, quorum: usize) -> Option<V> {
        match &self.phase {
            Phase::Accept { value, .. } if self.granted.len() >= quorum => Some(value.clone()),
            _ => None,
        }
    }

    /// Whether this acceptor has not answered in the current phase.
    pub(crate) fn awaits(&self, acceptor: NodeId) -> bool {
        !self.granted.contains(&acceptor) && !self.refused.contains(&acceptor)
    }
}
