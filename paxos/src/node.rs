//! The node: acceptor, proposer and learner of the instance after the last decree that it knows.
//!
//! - **Which instance.** A node takes part only in instance `last + 1`, under the parent's hash, and only with senders
//!   that `last` lists. A node that has lost its store has an unlisted incarnation, so no quorum relies on what it
//!   forgot. A node answers messages for a finished instance with its last decree, so it never needs votes that it has
//!   dropped.
//! - **Store before sending.** Every Prepare, Promise, Accept and Accepted has `persist` set, even when it is repeated,
//!   because the record for the first one may not have reached the medium yet. Refused and Fetch promise nothing, and
//!   Decided reports a fact that other stores contain.
//! - **Own answers.** A node counts its own promise and vote before they are stored. With a quorum of two or more, the
//!   result depends on an answer from another node, which was asked only after the record was stored. With a quorum of
//!   one, the stored record already has the new decree as `last`. A crash before that record is stored loses the
//!   decree, but no other node has seen it yet. Such a node also stores its state before it repeats the decree
//!   (`decided_alone`).
//!
//! A *decree* is a decided value. *Instance* k is the run of Paxos that decides decree k, and its *parent* is decree
//! k-1. An *incarnation* is one lifetime of a node's store.

use crate::acceptor::{Durable, VoteAnswer};
use crate::ballot::{Ballot, MAX_ROUND, NodeId, Sender};
use crate::decree::{Decree, check_successor};
use crate::message::{Effects, Message, Vote};
use crate::proposer::{Attempt, Phase};
use std::collections::BTreeSet;
use std::fmt;

/// A Paxos node. It makes the decisions, while the caller stores its state, sends its messages and keeps time.
#[derive(Clone, Debug)]
pub struct Node<V> {
    node: NodeId,
    incarnation: u128,
    durable: Durable<V>,
    attempt: Option<Attempt<V>>,
    /// Whether this node's vote alone decided `last`, in which case no other store may have it.
    decided_alone: bool,
}

/// Why a value was not proposed. The node is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeError {
    /// The last decree does not list this node with its incarnation, or the instance has no rounds
    /// left.
    NotEligible,
    /// The value may not follow the last decree, for this reason.
    InvalidValue(String),
}

impl fmt::Display for ProposeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotEligible => f.write_str("this node is not an acceptor of the next instance"),
            Self::InvalidValue(reason) => write!(f, "the value cannot follow the last decree: {reason}"),
        }
    }
}

impl std::error::Error for ProposeError {}

impl<V: Decree> Node<V> {
    /// Creates a node from its last stored state, or from [`Durable::after`] the first decree that it knows.
    ///
    /// # Panics
    /// Panics if the state is inconsistent. This crate never stores such a state, and it could make the node break a
    /// promise.
    pub fn new(node: NodeId, incarnation: u128, durable: Durable<V>) -> Self {
        durable.assert_consistent();
        Self { node, incarnation, durable, attempt: None, decided_alone: false }
    }

    /// The state of a node that knows `value` as decided and has not taken part in an instance. The
    /// same as [`Durable::after`].
    pub fn first(value: V) -> Durable<V> {
        Durable::after(value)
    }

    /// The state to store when [`Effects::persist`] is set.
    pub fn durable(&self) -> &Durable<V> {
        &self.durable
    }

    /// The highest decree that is known to be decided.
    pub fn last(&self) -> &V {
        &self.durable.last
    }

    /// Whether the last decree lists this node with its incarnation, so that it takes part in the
    /// next instance.
    pub fn is_acceptor(&self) -> bool {
        self.is_listed(Sender { node: self.node, incarnation: self.incarnation })
    }

    /// Starts an attempt with a ballot higher than any the node has promised, replacing its current attempt. If another
    /// value has votes, the instance may decide that one instead. The result is known once it appears in
    /// [`Effects::decided`]. Until then, `value` can still be decided, even after errors, restarts and
    /// [`Node::abandon`].
    ///
    /// # Errors
    /// See [`ProposeError`].
    pub fn propose(&mut self, value: V) -> Result<Effects<V>, ProposeError> {
        if !self.is_acceptor() {
            return Err(ProposeError::NotEligible);
        }
        check_successor(&self.durable.last, &value).map_err(ProposeError::InvalidValue)?;

        let round = if self.may_use_round_zero() { 0 } else { self.durable.highest_round.saturating_add(1) };
        if round > MAX_ROUND {
            return Err(ProposeError::NotEligible);
        }
        // A node that has lost its store can repeat a round, so the incarnation keeps its ballots distinct.
        let ballot = Ballot { round, proposer: self.node, incarnation: self.incarnation };

        // The node promises its own ballot first. That promise is stored, so no restart can use the ballot again.
        // `vote` is the node's latest vote in this instance, if it has one.
        let vote = self.durable.promise(ballot).expect("its round is higher than all promised ones");
        let mut attempt = Attempt::new(ballot, value.clone());
        attempt.count_promise(self.node, vote);
        self.attempt = Some(attempt);

        // No ballot is lower than round 0, so there is no earlier vote to ask for. Phase 1 is skipped.
        if round == 0 {
            self.put_forward(value);
        }

        // With a quorum of one, the node's own answers decide the value at once. Otherwise `retransmit` sends the
        // first requests, because no other acceptor has answered yet.
        let effects = self.advance();
        Ok(if effects.is_none() { self.retransmit() } else { effects })
    }

    /// The last decree can designate one acceptor as the owner of round 0. The owner's first proposal is also its first
    /// promise, which it stores before sending the value, so it cannot use round 0 twice.
    fn may_use_round_zero(&self) -> bool {
        let is_owner = self.durable.last.round_zero_owner() == Some(self.node);
        is_owner && self.durable.promised.is_none()
    }

    /// Resends the current message to all acceptors that have not answered. Call it every few round trips while
    /// [`Node::proposing`] returns a ballot.
    pub fn retransmit(&mut self) -> Effects<V> {
        let Some(attempt) = &self.attempt else { return Effects::none() };
        let instance = self.durable.open_instance();
        let parent = self.durable.last.hash();
        let ballot = attempt.ballot;
        let message = match &attempt.phase {
            Phase::Prepare { .. } => Message::Prepare { instance, parent, ballot },
            Phase::Accept { value, .. } => Message::Accept { instance, parent, ballot, value: value.clone() },
        };
        let send: Vec<_> = (self.durable.last.acceptors().into_iter())
            .filter(|&(node, _)| node != self.node && attempt.awaits(node))
            .map(|(node, _)| (node, message.clone()))
            .collect();
        Effects { persist: !send.is_empty(), send, decided: Vec::new() }
    }

    /// Ballot of the current attempt.
    pub fn proposing(&self) -> Option<&Ballot> {
        self.attempt.as_ref().map(|attempt| &attempt.ballot)
    }

    /// Stops the current attempt. Its value can still be decided, by votes that are in flight or by another proposer
    /// that finds one of them.
    pub fn abandon(&mut self) {
        self.attempt = None;
    }

    /// The highest ballot for which an acceptor, including the node's own, refused the current attempt. Wait for a
    /// random time before the next attempt.
    pub fn refused_by(&self) -> Option<Ballot> {
        self.attempt.as_ref().and_then(|attempt| attempt.refused_by)
    }

    /// Handles a message. `from` is the sender as shown by the connection or the envelope. Any
    /// message may arrive in any order and any number of times.
    pub fn on_message(&mut self, from: Sender, message: Message<V>) -> Effects<V> {
        if from.node == self.node {
            return Effects::none(); // from an earlier incarnation, or from a node with the same id
        }
        // `instance_and_ballot` is `None` for Decided and Fetch, which belong to no instance.
        let Some((instance, parent, ballot)) = message.instance_and_ballot() else {
            return self.on_decided_or_fetch(from, message);
        };

        let open = self.durable.open_instance();
        if instance < open {
            return self.send_last_decree(from);
        }
        if instance > open {
            // The sender knows a decree that this node has missed. `false` means that no state has to be stored first.
            return send(from, Message::Fetch { above: self.durable.last.number() }, false);
        }

        // Only the last decree's acceptors take part, and only if both sides agree on that decree. A round above
        // `MAX_ROUND` comes from a corrupted message, and accepting it would leave no higher round for other attempts.
        let same_chain = parent == self.durable.last.hash();
        if !same_chain || !self.is_acceptor() || !self.may_send(from, &message) || ballot.round > MAX_ROUND {
            return Effects::none();
        }

        // This node's next attempt must use a higher round than this ballot.
        self.durable.observe_ballot(ballot);
        match message {
            Message::Prepare { .. } => self.on_prepare(from, ballot),
            Message::Promise { vote, .. } => self.on_promise(from, ballot, vote),
            Message::Refused { promised, .. } => self.on_refused(from, ballot, promised),
            Message::Accept { value, .. } => self.on_accept(from, ballot, &value),
            Message::Accepted { value_hash, .. } => self.on_accepted(from, ballot, value_hash),
            // These belong to no instance, so they were handled above.
            Message::Decided { .. } | Message::Fetch { .. } => Effects::none(),
        }
    }

    /// Learns a decided decree from any source, possibly skipping instances. A higher decree replaces the last one, and
    /// the older instance's state is dropped in the same record. The immediately following decree must have the last
    /// one as its parent, or it belongs to another chain and is ignored.
    pub fn learn(&mut self, value: V) -> Effects<V> {
        let last = &self.durable.last;
        let is_next = last.number().checked_add(1) == Some(value.number());
        let foreign = is_next && value.parent_hash() != last.hash();
        if value.number() <= last.number() || value.number() == u64::MAX || foreign {
            return Effects::none();
        }
        self.durable = Durable::after(value.clone());
        self.attempt = None;
        self.decided_alone = false;
        Effects { persist: true, send: Vec::new(), decided: vec![value] }
    }

    /// Handles the two messages that belong to no instance.
    fn on_decided_or_fetch(&mut self, from: Sender, message: Message<V>) -> Effects<V> {
        match message {
            Message::Decided { value } => self.learn(value),
            Message::Fetch { above } if above < self.durable.last.number() => self.send_last_decree(from),
            _ => Effects::none(),
        }
    }

    fn on_prepare(&mut self, from: Sender, ballot: Ballot) -> Effects<V> {
        let instance = self.durable.open_instance();
        let parent = self.durable.last.hash();
        match self.durable.promise(ballot) {
            Ok(vote) => {
                self.note_own_refusal(ballot);
                send(from, Message::Promise { instance, parent, ballot, vote }, true)
            }
            Err(promised) => send(from, Message::Refused { instance, parent, ballot, promised }, false),
        }
    }

    fn on_accept(&mut self, from: Sender, ballot: Ballot, value: &V) -> Effects<V> {
        if check_successor(&self.durable.last, value).is_err() {
            return Effects::none();
        }
        let instance = self.durable.open_instance();
        let parent = self.durable.last.hash();
        match self.durable.vote(ballot, value) {
            VoteAnswer::Voted => {
                self.note_own_refusal(ballot);
                let value_hash = value.hash();
                send(from, Message::Accepted { instance, parent, ballot, value_hash }, true)
            }
            VoteAnswer::Refused(promised) => send(from, Message::Refused { instance, parent, ballot, promised }, false),
            VoteAnswer::TwoValues => Effects::none(),
        }
    }

    fn on_promise(&mut self, from: Sender, ballot: Ballot, vote: Option<Vote<V>>) -> Effects<V> {
        let believable = vote
            .as_ref()
            .is_none_or(|vote| vote.ballot < ballot && check_successor(&self.durable.last, &vote.value).is_ok());
        match &mut self.attempt {
            Some(attempt) if attempt.ballot == ballot && believable => attempt.count_promise(from.node, vote),
            _ => return Effects::none(),
        }
        self.advance()
    }

    fn on_accepted(&mut self, from: Sender, ballot: Ballot, value_hash: u64) -> Effects<V> {
        match &mut self.attempt {
            Some(attempt) if attempt.ballot == ballot => attempt.count_vote(from.node, value_hash),
            _ => return Effects::none(),
        }
        self.advance()
    }

    fn on_refused(&mut self, from: Sender, ballot: Ballot, promised: Ballot) -> Effects<V> {
        if let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.ballot == ballot)
            && promised.round <= MAX_ROUND
        {
            attempt.count_refusal(from.node, promised);
            self.durable.observe_ballot(promised);
        }
        Effects::none()
    }

    /// Advances the current attempt as far as the answers so far allow.
    fn advance(&mut self) -> Effects<V> {
        let quorum = self.quorum();
        let Some(attempt) = &self.attempt else { return Effects::none() };
        let mut effects = Effects::none();
        if let Some(value) = attempt.value_to_propose(quorum) {
            self.put_forward(value);
            effects = self.retransmit();
        }
        match self.attempt.as_ref().and_then(|attempt| attempt.decided(quorum)) {
            Some(value) => self.decide(value),
            None => effects,
        }
    }

    /// Phase 2a. The value is stored before the Accept messages are sent. So is the node's own
    /// vote, unless its acceptor has promised a higher ballot in the meantime.
    fn put_forward(&mut self, value: V) {
        let attempt = self.attempt.as_mut().expect("advance() calls this with an attempt");
        let ballot = attempt.ballot;
        let before = self.durable.proposal.as_ref().map(|own| own.ballot);
        assert!(before < Some(ballot), "ballot {ballot:?} has a value already");
        attempt.put_forward(value.clone());
        self.durable.proposal = Some(Vote { ballot, value: value.clone() });
        if self.durable.vote(ballot, &value) == VoteAnswer::Voted {
            attempt.count_vote(self.node, value.hash());
        }
    }

    /// A quorum has voted for `value`. Informs the acceptors of this instance and of the next one.
    fn decide(&mut self, value: V) -> Effects<V> {
        let alone = self.quorum() == 1;
        let mut audience: BTreeSet<NodeId> = self.durable.last.acceptors().iter().map(|&(node, _)| node).collect();
        audience.extend(value.acceptors().iter().map(|&(node, _)| node));
        audience.remove(&self.node);
        let mut effects = self.learn(value.clone());
        assert!(!effects.decided.is_empty(), "a proposed value follows the last decree");
        self.decided_alone = alone;
        effects.send = audience.into_iter().map(|node| (node, Message::Decided { value: value.clone() })).collect();
        effects
    }

    fn send_last_decree(&self, to: Sender) -> Effects<V> {
        send(to, Message::Decided { value: self.durable.last.clone() }, self.decided_alone)
    }

    /// When the node's own acceptor promises a higher ballot, it refuses the current attempt like
    /// any other.
    fn note_own_refusal(&mut self, ballot: Ballot) {
        if let Some(attempt) = &mut self.attempt {
            attempt.count_refusal(self.node, ballot);
        }
    }

    /// Only listed nodes may send, and only the owner of a ballot may send Prepare and Accept.
    fn may_send(&self, from: Sender, message: &Message<V>) -> bool {
        match message {
            Message::Prepare { ballot, .. } | Message::Accept { ballot, .. } => {
                self.is_listed(from) && ballot.is_owned_by(from)
            }
            _ => self.is_listed(from),
        }
    }

    fn is_listed(&self, who: Sender) -> bool {
        self.durable.last.acceptors().contains(&(who.node, who.incarnation))
    }

    fn quorum(&self) -> usize {
        self.durable.last.quorum().max(1)
    }
}

fn send<V>(to: Sender, message: Message<V>, persist: bool) -> Effects<V> {
    Effects { persist, send: vec![(to.node, message)], decided: Vec::new() }
}
