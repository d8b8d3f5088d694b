//! The model of view changes: complete replicas, and everything that can happen to them.
//!
//! At any moment, a member's timers may fire, it may suspect the primary and propose a view,
//! receive a command, hand over, crash, lose its store, or delay a write. The model ignores which
//! timer fires first, because `rsm`'s `abstraction.rs` removes all times.
//!
//! # Combined steps
//!
//! Some exchanges between two members or within a quorum happen in a single step, while all other messages may be
//! delayed. Prevotes are always combined in this way. [`Grain::Election`] also combines all of Paxos, and
//! [`Grain::Start`] additionally combines entering a view, reporting and fetching the log. The combined schedules are
//! possible but not the only ones, so the others are checked with a finer grain and smaller bounds. Paxos is also
//! checked separately in `paxos.rs`.
//!
//! Rejections are always lost, as are requests that merely save time.

use std::collections::VecDeque;

use rsm::{Change, Identity, Incarnation, Input, MemberId, Message, Micros, Settings};

use super::facts::{Fact, conflict, covers};
use super::member::{Member, NOW, Rank, Rules, Said, StepResult};
use super::protocol::{Choice, Effects, Event, EventCounts, Item, Protocol};
use super::scenes::{Scene, begin};

/// Time in µs after which the short timers fire (heartbeat, retransmission, report), but nobody is suspected yet.
const SHORT_TIMERS: Micros = 100_000;
/// Time in µs after which only heartbeats are due. A primary's retransmissions add nothing to the
/// messages in flight.
const HEARTBEAT: Micros = 60_000;
/// Time in µs after which a silent primary is suspected.
const SUSPICION_TIMEOUT: Micros = 300_000;
/// Time in µs after which a candidate may propose a view. The candidate interprets this gap between its ticks as a
/// pause, and raises its election timeout to 1.5 times the gap, which must stay below `SILENT + TURN`.
const PROPOSAL_DELAY: Micros = 500_000;
/// Time in µs after which all timers fire.
const ALL_TIMERS: Micros = 60_000_000;
/// Maximum number of incarnations of one slot.
const INCARNATIONS_MAX: u128 = 16;

/// Exchanges that are combined into one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grain {
    /// Prevotes.
    Fine,
    /// Also the decision of a view.
    Election,
    /// Also the choice of its log.
    Start,
}

/// Bounds of the model.
#[derive(Clone, Copy, Debug)]
pub struct ViewBounds {
    /// The initial state.
    pub scene: Scene,
    /// The highest view number.
    pub views: u64,
    /// The highest ballot round.
    pub rounds: u64,
    /// Exchanges that are combined into one step.
    pub grain: Grain,
    /// Number of commands.
    pub commands: u8,
    /// Number of process crashes.
    pub crashes: u8,
    /// Number of lost stores.
    pub losses: u8,
    /// Number of delayed writes.
    pub holds: u8,
    /// How many times all timers fire at once, which makes primaries step down and abandons proposals.
    pub longs: u8,
    /// Number of requested handovers.
    pub hand_overs: u8,
    /// Number of members that an operator removes.
    pub removals: u8,
    /// Number of members whose stores an operator declares lost.
    pub replacements: u8,
    /// The members that may crash, delay a write or lose their store, as a bit set.
    pub frail: u16,
    /// Whether heartbeats and retransmissions are sent.
    pub beats: bool,
    /// How members are built and checked.
    pub rules: Rules,
}

impl Default for ViewBounds {
    fn default() -> Self {
        ViewBounds {
            scene: Scene::Serving { members: 3 },
            views: 3,
            rounds: 1,
            grain: Grain::Election,
            commands: 1,
            crashes: 1,
            losses: 0,
            holds: 0,
            longs: 0,
            hand_overs: 0,
            removals: 0,
            replacements: 0,
            frail: u16::MAX,
            beats: true,
            rules: Rules::strict(),
        }
    }
}

const COMMANDS: usize = 0;
const CRASHES: usize = 1;
const LOSSES: usize = 2;
const HOLDS: usize = 3;
const LONG_TIMEOUTS: usize = 4;
const HAND_OVERS: usize = 5;
const REMOVALS: usize = 6;
const REPLACEMENTS: usize = 7;

/// An action that a member takes without receiving a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Act {
    /// Short timers fire.
    Beat,
    /// All timers fire.
    Long,
    /// The member stands for election, and its helpers agree.
    Stand,
    /// Short timers fire on a primary that proposes a membership change, and its helpers answer.
    Change,
    /// The member is asked to hand over.
    HandOver,
    /// An operator removes this member.
    Remove(u8),
    /// An operator declares this member's store lost.
    Replace(u8),
    /// A client's command.
    Command(u8),
    /// The first pending record becomes durable.
    Write,
    /// The process crashes and restarts.
    Crash,
    /// The store is lost. The member restarts and sends a join request to the helper.
    LoseStore,
}

/// The model.
#[derive(Clone, Debug)]
pub struct ViewModel {
    bounds: ViewBounds,
    settings: Settings,
    initial_state: (Vec<Member>, Vec<Item<Said, Fact>>),
}

type StepEffects = Effects<Said, Fact>;

impl ViewModel {
    /// Creates the model and its initial state.
    pub fn new(bounds: ViewBounds) -> ViewModel {
        let settings = super::member::settings(&bounds.scene.kinds(), bounds.scene == Scene::Witness);
        let first = begin(bounds.scene, &settings, bounds.rules);
        ViewModel { bounds, settings, initial_state: first }
    }

    /// Runs an event on the first of the members.
    fn act(
        &self,
        members: &mut [Member],
        what: Event<'_, Said, Act>,
        held: bool,
        heard: &mut StepResult,
        out: &mut StepEffects,
    ) {
        match what {
            Event::Message(said) => {
                let is_join = matches!(said.message, Message::Join { .. });
                // The primary only lists a new store after more than one request, and once some time has passed since
                // it last heard from the previous store.
                for _ in 0..if is_join { 2 } else { 1 } {
                    let now = if is_join { NOW + ALL_TIMERS } else { NOW };
                    members[0].handle_input(now, input(said), heard);
                }
            }
            Event::Own(Act::Beat | Act::Change) => {
                let is_primary = matches!(members[0].rank, Rank::Primary { .. });
                members[0].handle_input(NOW + if is_primary { HEARTBEAT } else { SHORT_TIMERS }, Input::Tick, heard);
            }
            Event::Own(Act::Long) => {
                out.cost[LONG_TIMEOUTS] = 1;
                members[0].handle_input(NOW + ALL_TIMERS, Input::Tick, heard);
            }
            Event::Own(Act::Stand) => {
                for helper in &mut members[1..] {
                    helper.handle_input(NOW + SUSPICION_TIMEOUT, Input::Tick, heard);
                }
                members[0].handle_input(NOW + SUSPICION_TIMEOUT, Input::Tick, heard);
                members[0].handle_input(NOW + SUSPICION_TIMEOUT + PROPOSAL_DELAY, Input::Tick, heard);
            }
            Event::Own(Act::HandOver) => {
                out.cost[HAND_OVERS] = 1;
                members[0].handle_input(NOW, Input::HandOver { to: None }, heard);
            }
            Event::Own(Act::Remove(member)) => {
                out.cost[REMOVALS] = 1;
                let change = Change::Remove { member: MemberId(member.into()) };
                members[0].handle_input(NOW, Input::Change { tag: 0, change }, heard);
            }
            Event::Own(Act::Replace(member)) => {
                out.cost[REPLACEMENTS] = 1;
                let change = Change::Replace { member: MemberId(member.into()), address: format!("m{member}") };
                members[0].handle_input(NOW, Input::Change { tag: 0, change }, heard);
            }
            Event::Own(Act::Command(tag)) => {
                out.cost[COMMANDS] = 1;
                members[0].handle_input(
                    NOW,
                    Input::Submit { tag: tag.into(), command: vec![tag], urgent: false },
                    heard,
                );
            }
            Event::Own(Act::Write) => members[0].write_one(heard),
            Event::Own(Act::Crash) => {
                out.cost[CRASHES] = 1;
                members[0].crash(&self.settings);
            }
            Event::Own(Act::LoseStore) => {
                out.cost[LOSSES] = 1;
                self.lose_store(&mut members[0], heard);
            }
        }
        if !held && !matches!(what, Event::Own(Act::Write)) {
            members[0].write_all(heard);
        }
    }

    fn lose_store(&self, member: &mut Member, heard: &mut StepResult) {
        let life = (member.identity.incarnation.0 >> 96) % INCARNATIONS_MAX;
        let life = if self.bounds.rules.reuses_lost_incarnation() { life } else { life + 1 };
        let identity = incarnation(member.identity.member, life);
        member.lose_store(identity, &self.settings);
        member.handle_input(NOW + SHORT_TIMERS, Input::Tick, heard);
    }

    /// Delivers messages between the members of a combined step until none are left. Other messages stay in flight.
    fn exchange(
        &self,
        members: &mut [Member],
        is_join: bool,
        held: bool,
        heard: &mut StepResult,
        out: &mut StepEffects,
    ) {
        let mut queue: VecDeque<(MemberId, Said)> = heard.said.drain(..).collect();
        while let Some((to, said)) = queue.pop_front() {
            let here = members.iter().position(|member| member.identity.member == to);
            if let Some(here) = here
                && self.is_within_combined_step(&said.message, is_join)
            {
                members[here].handle_input(NOW + SUSPICION_TIMEOUT, input(&said), heard);
                // Only records after the decision may be delayed, because there is no decision without the earlier
                // ones.
                if !(held && here == 0 && members[0].has_entered()) {
                    members[here].write_all(heard);
                }
                queue.extend(heard.said.drain(..));
            }
            if !self.is_lost(&said.message) {
                out.exceeds_bounds |= self.exceeds_bounds(&said.message);
                let to = to.0 as usize - 1;
                if to < self.initial_state.0.len() {
                    out.items.push(Item::Message { to, message: said });
                }
            }
        }
    }

    fn is_within_combined_step(&self, message: &Message, is_join: bool) -> bool {
        use paxos::Message::{Accept, Accepted, Decided, Prepare, Promise};
        match message {
            Message::PreVote { .. } | Message::PreVoteAnswer { .. } => true,
            Message::Ask(_) => is_join,
            Message::Paxos(Decided { .. }) => is_join || self.bounds.grain >= Grain::Start,
            Message::Paxos(Prepare { .. } | Promise { .. } | Accept { .. } | Accepted { .. }) => {
                self.bounds.grain >= Grain::Election
            }
            Message::Report { .. } | Message::Fetch { .. } | Message::Entries { .. } | Message::Unmatched { .. } => {
                self.bounds.grain >= Grain::Start
            }
            _ => false,
        }
    }

    fn is_lost(&self, message: &Message) -> bool {
        match message {
            Message::Paxos(paxos::Message::Fetch { .. } | paxos::Message::Refused { .. })
            | Message::PreVote { .. }
            | Message::PreVoteAnswer { .. }
            | Message::Ask(_)
            | Message::Configuration(_)
            | Message::StepDown { .. }
            | Message::JoinRefused { .. }
            | Message::Diverged { .. } => true,
            Message::Paxos(paxos::Message::Decided { .. }) => false,
            Message::Paxos(_) => self.bounds.grain >= Grain::Election,
            Message::Heartbeat { health, .. } => !health.serving,
            _ => false,
        }
    }

    fn exceeds_bounds(&self, message: &Message) -> bool {
        let Message::Paxos(message) = message else { return false };
        message
            .instance_and_ballot()
            .is_some_and(|(instance, _, ballot)| instance > self.bounds.views || ballot.round > self.bounds.rounds)
    }

    /// Whether a combined step reached its goal. If not, it is dropped, because its parts are also explored separately.
    fn reached_goal(&self, what: Option<Act>, before: u64, members: &[Member], has_proposed: bool) -> bool {
        let elects = self.bounds.grain >= Grain::Election;
        match what {
            Some(Act::Stand | Act::HandOver | Act::Change | Act::Remove(_) | Act::Replace(_)) if elects => {
                members[0].view > before
            }
            Some(Act::Beat | Act::Long | Act::Command(_)) if elects => !has_proposed,
            _ => true,
        }
    }
}

fn input(said: &Said) -> Input {
    Input::Message { cluster: said.cluster, from: said.from, message: said.message.clone() }
}

/// The identity of a member's store after it has been lost `life` times. Both numbers go in the leading bits of the
/// incarnation, because those are all that `Debug` shows.
pub(super) fn incarnation(member: MemberId, life: u128) -> Identity {
    Identity { member, incarnation: Incarnation((u128::from(member.0) * INCARNATIONS_MAX + life) << 96) }
}

/// All sets of `count` members that exclude this one, as bit sets.
fn helpers(members: usize, without: usize, count: u32) -> impl Iterator<Item = u16> {
    (0..1_u16 << members).filter(move |set| set.count_ones() == count && set >> without & 1 == 0)
}

impl Protocol for ViewModel {
    type Local = Member;
    type Message = Said;
    type Fact = Fact;
    type Stimulus = Act;

    fn start(&self) -> (Vec<Member>, Vec<Item<Said, Fact>>) {
        self.initial_state.clone()
    }

    fn limits(&self) -> EventCounts {
        let bounds = &self.bounds;
        let mut limits = EventCounts::default();
        limits[COMMANDS] = bounds.commands;
        limits[CRASHES] = bounds.crashes;
        limits[LOSSES] = bounds.losses;
        limits[HOLDS] = bounds.holds;
        limits[LONG_TIMEOUTS] = bounds.longs;
        limits[HAND_OVERS] = bounds.hand_overs;
        limits[REMOVALS] = bounds.removals;
        limits[REPLACEMENTS] = bounds.replacements;
        limits
    }

    fn stimuli(&self, index: usize, member: &Member, spent: &EventCounts, out: &mut Vec<Choice<Act>>) {
        let bounds = &self.bounds;
        let count = self.initial_state.0.len();
        let quorum = member.majority;
        let mut offer = |stimulus, helpers| out.push(Choice { stimulus, helpers });
        if member.rank == Rank::Gone {
            return;
        }
        if !member.waiting.is_empty() {
            offer(Act::Write, 0);
        }
        if bounds.beats {
            offer(Act::Beat, 0);
        }
        let can_elect = member.view < bounds.views && member.waiting.is_empty();
        match member.rank {
            Rank::Backup | Rank::Retired if can_elect => {
                for set in helpers(count, index, quorum - 1) {
                    offer(Act::Stand, set);
                }
            }
            Rank::Primary { is_serving } if can_elect => {
                let may_change = bounds.losses > 0 || !matches!(bounds.scene, Scene::Serving { .. } | Scene::Witness);
                if is_serving && may_change && bounds.grain >= Grain::Election {
                    for set in helpers(count, index, quorum - 1) {
                        offer(Act::Change, set);
                    }
                }
                for other in (0..count).filter(|other| *other != index) {
                    if spent[REMOVALS] < bounds.removals {
                        for set in helpers(count, index, quorum - 1) {
                            offer(Act::Remove(other as u8 + 1), set);
                        }
                    }
                    if spent[REPLACEMENTS] < bounds.replacements {
                        for set in helpers(count, index, quorum - 1) {
                            offer(Act::Replace(other as u8 + 1), set);
                        }
                    }
                }
                if spent[HAND_OVERS] < bounds.hand_overs {
                    for set in helpers(count, index, quorum - 1) {
                        offer(Act::HandOver, set);
                    }
                }
            }
            _ => {}
        }
        if spent[LONG_TIMEOUTS] < bounds.longs {
            offer(Act::Long, 0);
        }
        if spent[COMMANDS] < bounds.commands && member.rank == (Rank::Primary { is_serving: true }) {
            offer(Act::Command(spent[COMMANDS]), 0);
        }
        let is_frail = bounds.frail >> index & 1 == 1;
        if spent[CRASHES] < bounds.crashes && is_frail {
            offer(Act::Crash, 0);
        }
        if spent[LOSSES] < bounds.losses && is_frail {
            for set in helpers(count, index, 1) {
                offer(Act::LoseStore, set);
            }
        }
    }

    fn may_hold(&self, index: usize, member: &Member) -> bool {
        self.bounds.holds > 0
            && self.bounds.frail >> index & 1 == 1
            && member.waiting.is_empty()
            && member.rank != Rank::Gone
    }

    fn run(&self, members: &mut [Member], what: Event<'_, Said, Act>, held: bool) -> StepEffects {
        let mut out = StepEffects::default();
        let mut heard = StepResult::default();
        let before = members[0].view;
        let was_waiting = !members[0].waiting.is_empty();
        let act = match &what {
            Event::Own(act) => Some(*act),
            Event::Message(_) => None,
        };
        if members[0].rank == Rank::Gone || members[1..].iter().any(|helper| !helper.waiting.is_empty()) {
            out.exceeds_bounds = true;
            return out;
        }
        let puts_off = was_waiting || (held && members.len() == 1);
        self.act(members, what, puts_off, &mut heard, &mut out);
        let has_proposed = heard.said.iter().any(|(_, said)| match &said.message {
            Message::Paxos(paxos::Message::Prepare { .. }) => true,
            Message::Paxos(paxos::Message::Accept { ballot, .. }) => ballot.round == 0,
            _ => false,
        });
        let is_join = act == Some(Act::LoseStore);
        self.exchange(members, is_join, held, &mut heard, &mut out);
        if is_join {
            members[0].handle_input(NOW + SHORT_TIMERS, Input::Tick, &mut heard);
            self.exchange(members, false, false, &mut heard, &mut out);
        }
        for member in members.iter_mut() {
            member.finish_step();
            out.exceeds_bounds |= member.view > self.bounds.views;
        }
        if held && !members[0].waiting.is_empty() {
            out.cost[HOLDS] = 1;
        } else if held {
            out.exceeds_bounds = true; // no write was delayed, so this is the same step as without a delay
        }
        out.exceeds_bounds |= !self.reached_goal(act, before, members, has_proposed);
        out.items.extend(heard.facts.into_iter().map(Item::Fact));
        out.violation = heard.violation;
        out
    }

    /// A message is dead if its receiver has moved past the message's view or instance, because the receiver would at
    /// most reply with the newer view. If it later loses its store, the message counts as lost.
    fn is_dead(&self, receiver: &Member, said: &Said) -> bool {
        if receiver.rank == Rank::Gone {
            return true;
        }
        if self.bounds.rules.has_mutant() && self.bounds.losses > 0 {
            return false;
        }
        match &said.message {
            Message::Paxos(paxos::Message::Decided { value }) => value.number <= receiver.view,
            Message::Paxos(message) => {
                message.instance_and_ballot().is_some_and(|(instance, ..)| instance <= receiver.view)
            }
            Message::Join { .. } => !matches!(receiver.rank, Rank::Primary { .. }),
            Message::Ack { view, .. } | Message::Mismatch { view, .. } if *view == receiver.view => {
                !matches!(receiver.rank, Rank::Primary { .. })
            }
            Message::Report { view, .. } if *view == receiver.view && !self.bounds.rules.has_mutant() => {
                receiver.rank != Rank::Primary { is_serving: false }
            }
            message => message.view().is_some_and(|view| view < receiver.view),
        }
    }

    fn covers(&self, strong: &Fact, weak: &Fact) -> bool {
        covers(strong, weak)
    }

    fn conflict(&self, facts: &[&Fact]) -> Option<String> {
        let pairs = facts.iter().enumerate().flat_map(|(at, one)| facts[..at].iter().map(move |other| (one, other)));
        pairs.into_iter().find_map(|(one, other)| conflict(one, other))
    }

    fn describe(&self, member: &Member) -> String {
        member.describe()
    }
}
