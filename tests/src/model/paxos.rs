//! The model of [`paxos::Node`]: nodes that propose, accept and learn, with a medium that may lag
//! behind.
//!
//! Nodes may propose at any moment. Messages arrive in any order and any number of times. A write may be delayed, in
//! which case a crash loses it. A node may lose its store and come back under a new incarnation, which a later decree
//! may list. The model checks that each instance decides only one decree, and that a medium never retracts a promise, a
//! vote or a decree.

use ::paxos::{Decree as _, Durable, Effects as Asked, Message, Node, NodeId, Sender};

use super::plan::Plan;
use super::protocol::{Choice, Effects, Event, EventCounts, Item, Protocol};

/// A bug that is injected around each node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum PaxosMutant {
    /// An acceptor answers without storing its promise or vote.
    AnswersBeforePersist,
    /// A promise leaves out the acceptor's earlier vote.
    HidesVotes,
    /// The record of a vote drops the promise.
    ForgetsPromise,
    /// A node that has lost its store keeps its incarnation.
    KeepsIncarnation,
}

impl PaxosMutant {
    fn corrupt(self, asked: &mut Asked<Plan>) {
        for (_, message) in &mut asked.send {
            match (self, message) {
                (Self::AnswersBeforePersist, Message::Promise { .. } | Message::Accepted { .. }) => {
                    asked.persist = false;
                }
                (Self::HidesVotes, Message::Promise { vote, .. }) => *vote = None,
                _ => {}
            }
        }
    }
}

/// Bounds of the model.
#[derive(Clone, Copy, Debug)]
pub struct PaxosBounds {
    /// Number of acceptors.
    pub nodes: usize,
    /// Number of proposers.
    pub proposers: usize,
    /// Highest round. Ballots are (round, proposer).
    pub rounds: u64,
    /// The node that owns round 0.
    pub owner: Option<NodeId>,
    /// Number of instances.
    pub instances: u64,
    /// Number of process crashes.
    pub crashes: u8,
    /// Number of lost stores.
    pub losses: u8,
    /// Number of delayed writes.
    pub holds: u8,
    /// Whether a node's own records are checked, in addition to the decrees.
    pub is_strict: bool,
    /// A bug to inject.
    pub mutant: Option<PaxosMutant>,
}

impl Default for PaxosBounds {
    fn default() -> Self {
        PaxosBounds {
            nodes: 3,
            proposers: 2,
            rounds: 1,
            owner: None,
            instances: 1,
            crashes: 1,
            losses: 0,
            holds: 1,
            is_strict: true,
            mutant: None,
        }
    }
}

/// The model.
#[derive(Clone, Debug)]
pub struct PaxosModel {
    /// Bounds of the search.
    pub bounds: PaxosBounds,
}

/// A message with its sender.
#[derive(Clone, Debug)]
pub struct Said {
    from: Sender,
    message: Message<Plan>,
}

/// A decree that a node knows to be decided.
#[derive(Clone, Debug)]
pub struct Decided {
    plan: Plan,
}

/// An action that a node takes without receiving a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Act {
    /// Proposes a decree, optionally with a new incarnation of another node.
    Propose {
        /// Node that gets a new incarnation.
        relists: Option<NodeId>,
    },
    /// The first pending write is done.
    Write,
    /// The process crashes and restarts. Pending writes are lost.
    Crash,
    /// The process dies and its store is lost.
    LoseStore,
}

/// A node with its medium.
#[derive(Clone, Debug)]
pub struct Host {
    who: Sender,
    node: Node<Plan>,
    disk: Durable<Plan>,
    /// Pending writes, each with the messages and facts that follow it.
    waiting: Vec<(Durable<Plan>, Asked<Plan>)>,
}

/// Maximum number of pending writes.
const WAITING_MAX: usize = 2;

/// Indexes of the counters in [`EventCounts`].
const CRASHES: usize = 0;
const LOSSES: usize = 1;
const HOLDS: usize = 2;

type StepEffects = Effects<Said, Decided>;

impl PaxosModel {
    fn first_plan(&self) -> Plan {
        let acceptors = (1..=self.bounds.nodes as u64).map(|node| (node, incarnation(node, 0))).collect();
        Plan { number: 1, parent: 0, acceptors, tag: 0, owner: self.bounds.owner }
    }

    /// Carries out a node's output. If it contains a write, its messages and facts follow that
    /// write.
    fn carry_out(&self, host: &mut Host, mut asked: Asked<Plan>, held: bool, out: &mut StepEffects) {
        if let Some(mutant) = self.bounds.mutant {
            mutant.corrupt(&mut asked);
        }
        if !asked.persist {
            return self.release_output(host, asked, out);
        }
        let was_free = host.waiting.is_empty();
        let write = (host.node.durable().clone(), asked);
        if host.waiting.contains(&write) {
            return; // the same write is already pending and has the same effects
        }
        host.waiting.push(write);
        out.exceeds_bounds |= host.waiting.len() > WAITING_MAX;
        if held {
            out.cost[HOLDS] += u8::from(was_free);
        } else {
            while !host.waiting.is_empty() {
                self.write(host, out);
            }
        }
    }

    fn write(&self, host: &mut Host, out: &mut StepEffects) {
        let (mut record, asked) = host.waiting.remove(0);
        if self.bounds.mutant == Some(PaxosMutant::ForgetsPromise) && record.vote.is_some() {
            record.promised = None;
        }
        if self.bounds.is_strict {
            out.violation = out.violation.take().or_else(|| retraction(&host.disk, &record));
        }
        host.disk = record;
        self.release_output(host, asked, out);
    }

    fn release_output(&self, host: &Host, asked: Asked<Plan>, out: &mut StepEffects) {
        for plan in asked.decided {
            out.items.push(Item::Fact(Decided { plan }));
        }
        for (to, message) in asked.send {
            if self.bounds.is_strict {
                out.violation = out.violation.take().or_else(|| unsupported_claim(&host.disk, &message));
            }
            let beyond = message.instance_and_ballot().is_some_and(|(instance, _, ballot)| {
                instance > self.bounds.instances + 1 || ballot.round > self.bounds.rounds
            });
            out.exceeds_bounds |= beyond;
            out.items.push(Item::Message { to: to as usize - 1, message: Said { from: host.who, message } });
        }
    }

    fn restart(&self, host: &mut Host) {
        host.waiting.clear();
        host.node = Node::new(host.who.node, host.who.incarnation, host.disk.clone());
    }

    fn propose(&self, host: &mut Host, relists: Option<NodeId>, held: bool, out: &mut StepEffects) {
        let last = host.node.last();
        // After its attempt in round 0, a node proposes a different value.
        let has_tried = host.node.durable().proposal.as_ref().is_some_and(|own| own.ballot.round == 0);
        let number = last.number + 1;
        let parent = last.hash();
        let tag = host.who.node + 10 * u64::from(has_tried);
        let acceptors = last.acceptors.iter().map(|&(node, listed)| match relists {
            Some(lost) if lost == node => (node, incarnation(node, 1)),
            _ => (node, listed),
        });
        let plan = Plan { number, parent, acceptors: acceptors.collect(), tag, owner: last.owner };
        match host.node.propose(plan) {
            Ok(asked) => self.carry_out(host, asked, held, out),
            Err(_) => out.exceeds_bounds = true,
        }
    }
}

/// Incarnation of a node's first or second store.
fn incarnation(node: NodeId, life: u128) -> u128 {
    u128::from(node) * 100 + life
}

/// Describes anything in the previous record that a new one retracts.
fn retraction(old: &Durable<Plan>, new: &Durable<Plan>) -> Option<String> {
    if new.last.number < old.last.number || (new.last.number == old.last.number && new.last != old.last) {
        return Some("a decree is taken back".to_owned());
    }
    let same = new.last.number == old.last.number;
    let ballot = |vote: &Option<::paxos::Vote<Plan>>| vote.as_ref().map(|vote| vote.ballot);
    if same && (new.promised < old.promised || ballot(&new.vote) < ballot(&old.vote)) {
        return Some("a promise or a vote is taken back".to_owned());
    }
    if same && ballot(&new.vote) == ballot(&old.vote) && new.vote != old.vote {
        return Some("two votes in one ballot".to_owned());
    }
    (ballot(&new.vote) > new.promised).then(|| "a vote in a ballot that was not promised".to_owned())
}

/// Describes any claim in the message that the medium does not back up.
fn unsupported_claim(disk: &Durable<Plan>, message: &Message<Plan>) -> Option<String> {
    let (instance, _, ballot) = message.instance_and_ballot()?;
    let finished = disk.last.number >= instance;
    let vote = disk.vote.as_ref().map(|vote| vote.ballot);
    let promised = finished || disk.promised >= Some(ballot);
    match message {
        Message::Prepare { .. } | Message::Promise { .. } if !promised => {
            Some("a promise was sent before it was stored")
        }
        Message::Accept { .. } if !finished && disk.proposal.as_ref().map(|own| own.ballot) < Some(ballot) => {
            Some("a value was sent before it was stored")
        }
        Message::Accepted { .. } if !finished && vote < Some(ballot) => Some("a vote was sent before it was stored"),
        _ => None,
    }
    .map(str::to_owned)
}

impl Protocol for PaxosModel {
    type Local = Host;
    type Message = Said;
    type Fact = Decided;
    type Stimulus = Act;

    fn start(&self) -> (Vec<Host>, Vec<Item<Said, Decided>>) {
        let hosts = (1..=self.bounds.nodes as u64).map(|node| {
            let who = Sender { node, incarnation: incarnation(node, 0) };
            let disk = Node::first(self.first_plan());
            Host { who, node: Node::new(who.node, who.incarnation, disk.clone()), disk, waiting: Vec::new() }
        });
        (hosts.collect(), Vec::new())
    }

    fn limits(&self) -> EventCounts {
        let mut limits = EventCounts::default();
        limits[CRASHES] = self.bounds.crashes;
        limits[LOSSES] = self.bounds.losses;
        limits[HOLDS] = self.bounds.holds;
        limits
    }

    fn stimuli(&self, member: usize, host: &Host, spent: &EventCounts, out: &mut Vec<Choice<Act>>) {
        let mut offer = |stimulus| out.push(Choice { stimulus, helpers: 0 });
        let disk = host.node.durable();
        if member < self.bounds.proposers
            && disk.last.number <= self.bounds.instances
            && disk.highest_round < self.bounds.rounds
        {
            offer(Act::Propose { relists: None });
            if spent[LOSSES] > 0 && self.bounds.nodes as u64 != host.who.node {
                offer(Act::Propose { relists: Some(self.bounds.nodes as u64) });
            }
        }
        if !host.waiting.is_empty() {
            offer(Act::Write);
        }
        if spent[CRASHES] < self.bounds.crashes && (!host.waiting.is_empty() || host.node.proposing().is_some()) {
            offer(Act::Crash);
        }
        // Only the last node can lose its store and be listed again.
        if spent[LOSSES] < self.bounds.losses && member + 1 == self.bounds.nodes {
            offer(Act::LoseStore);
        }
    }

    fn may_hold(&self, _member: usize, host: &Host) -> bool {
        self.bounds.holds > 0 || !host.waiting.is_empty()
    }

    fn run(&self, hosts: &mut [Host], what: Event<'_, Said, Act>, held: bool) -> StepEffects {
        let mut out = StepEffects::default();
        let Some(host) = hosts.first_mut() else { return out };
        let held = held || !host.waiting.is_empty();
        match what {
            Event::Message(said) => {
                let asked = host.node.on_message(said.from, said.message.clone());
                self.carry_out(host, asked, held, &mut out);
            }
            Event::Own(Act::Propose { relists }) => self.propose(host, relists, held, &mut out),
            Event::Own(Act::Write) => self.write(host, &mut out),
            Event::Own(Act::Crash) => {
                out.cost[CRASHES] = 1;
                self.restart(host);
            }
            Event::Own(Act::LoseStore) => {
                out.cost[LOSSES] = 1;
                if self.bounds.mutant != Some(PaxosMutant::KeepsIncarnation) {
                    host.who.incarnation = incarnation(host.who.node, 1);
                }
                host.disk = Node::first(self.first_plan());
                self.restart(host);
            }
        }
        out
    }

    /// A message is dead if its receiver knows that the instance is decided. The receiver would
    /// only answer with the decree, which was already sent to all. If the receiver loses its store
    /// later, the message counts as lost.
    fn is_dead(&self, host: &Host, said: &Said) -> bool {
        if self.bounds.mutant.is_some() {
            return false;
        }
        let last = host.disk.last.number;
        match &said.message {
            Message::Decided { value } => value.number <= last,
            Message::Fetch { .. } | Message::Refused { .. } => self.bounds.instances > 1,
            message => message.instance_and_ballot().is_some_and(|(instance, ..)| instance <= last),
        }
    }

    fn conflict(&self, facts: &[&Decided]) -> Option<String> {
        facts.iter().enumerate().find_map(|(at, one)| {
            let other = facts[..at].iter().find(|other| other.plan.number == one.plan.number && other.plan != one.plan);
            other.map(|other| format!("an instance must decide one decree: {:?} and {:?}", one.plan, other.plan))
        })
    }

    fn describe(&self, host: &Host) -> String {
        let disk = host.node.durable();
        let ballot = |ballot: ::paxos::Ballot| format!("{}.{}", ballot.round, ballot.proposer);
        format!(
            "decree {}, promised {:?}, voted {:?}, {} writes wait",
            disk.last.number,
            disk.promised.map(ballot),
            disk.vote.as_ref().map(|vote| (ballot(vote.ballot), vote.value.tag)),
            host.waiting.len(),
        )
    }
}
