//! The acceptor: a node's durable state, and the rules for its promises and votes.
//!
//! Within an instance, `promised` only increases, and the acceptor never votes in a lower ballot. Once it has promised
//! ballot b and reported its latest vote, it casts no further vote below b, so b's proposer knows the acceptor's last
//! vote below b. When the node learns a decree, the whole state is replaced. From then on, it answers messages for the
//! finished instance only with the decree, never with a promise or a vote.

use crate::ballot::{Ballot, MAX_ROUND};
use crate::decree::Decree;
use crate::message::Vote;
use serde::{Deserialize, Serialize};

/// The state that must survive a crash: the last decree that the node knows, and its part in the next instance.
///
/// The caller stores it as one atomic record before it sends the messages returned with it (see
/// [`crate::Effects`]).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Durable<V> {
    /// The highest decree that is known to be decided. All other fields belong to instance
    /// `last.number() + 1`.
    pub last: V,
    /// The highest promised ballot, including the node's own.
    pub promised: Option<Ballot>,
    /// The latest vote. Its ballot is at most `promised`.
    pub vote: Option<Vote<V>>,
    /// The value that the node proposed in its own latest ballot. A ballot has only one value.
    pub proposal: Option<Vote<V>>,
    /// The highest round that the node has seen in this instance. Its next attempt uses a higher
    /// one.
    pub highest_round: u64,
}

/// The acceptor's answer to a request for a vote.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum VoteAnswer {
    /// The acceptor has voted for the value.
    Voted,
    /// The acceptor has promised this higher ballot.
    Refused(Ballot),
    /// The ballot already has a different value. Its proposer is faulty, so no reply is sent.
    TwoValues,
}

impl<V: Decree> Durable<V> {
    /// The state of a node that knows `last` as decided and has not taken part in an instance
    /// since.
    pub fn after(last: V) -> Self {
        Self { last, promised: None, vote: None, proposal: None, highest_round: 0 }
    }

    /// Number of the only instance in which the node takes part.
    pub(crate) fn open_instance(&self) -> u64 {
        self.last.number().saturating_add(1)
    }

    /// Records a round, so that the node's next attempt uses a higher one. This does not have to be
    /// stored.
    pub(crate) fn observe_ballot(&mut self, ballot: Ballot) {
        self.highest_round = self.highest_round.max(ballot.round);
    }

    /// Phase 1b: promises `ballot` unless a higher one is promised. A repeated promise changes
    /// nothing.
    ///
    /// Returns the latest vote, or the higher ballot.
    pub(crate) fn promise(&mut self, ballot: Ballot) -> Result<Option<Vote<V>>, Ballot> {
        if let Some(higher) = self.promised.filter(|&promised| promised > ballot) {
            return Err(higher);
        }
        self.observe_ballot(ballot);
        self.promised = Some(ballot);
        Ok(self.vote.clone())
    }

    /// Phase 2b: votes for `value` in `ballot` unless a higher ballot is promised.
    pub(crate) fn vote(&mut self, ballot: Ballot, value: &V) -> VoteAnswer {
        if let Some(higher) = self.promised.filter(|&promised| promised > ballot) {
            return VoteAnswer::Refused(higher);
        }
        if self.vote.as_ref().is_some_and(|vote| vote.ballot == ballot && vote.value != *value) {
            return VoteAnswer::TwoValues;
        }
        self.observe_ballot(ballot);
        self.promised = Some(ballot);
        self.vote = Some(Vote { ballot, value: value.clone() });
        VoteAnswer::Voted
    }

    /// Checks the invariants of every record that this crate writes. A record that violates them could make the node
    /// break a promise.
    pub(crate) fn assert_consistent(&self) {
        assert!(
            self.vote.as_ref().map(|vote| vote.ballot) <= self.promised,
            "an acceptor promises a ballot before it votes in it"
        );
        assert!(
            self.proposal.as_ref().map(|own| own.ballot) <= self.promised,
            "a proposer promises its own ballot first"
        );
        assert!(
            self.promised.is_none_or(|ballot| ballot.round <= self.highest_round),
            "`highest_round` covers the promised ballot"
        );
        assert!(self.highest_round <= MAX_ROUND, "higher rounds are ignored");
    }
}
