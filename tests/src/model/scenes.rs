//! The initial states of a search, which are produced by running the same cores one message at a time.

use std::collections::VecDeque;

use rsm::{Change, Input, Kind, MemberId, Message, Micros, Settings};

use super::facts::Fact;
use super::member::{Member, NOW, Rank, Rules, Said, StepResult};
use super::protocol::Item;
use super::views::incarnation;

/// An initial state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scene {
    /// View 1 is active, and all members have its barrier.
    Serving {
        /// Number of members.
        members: usize,
    },
    /// Like `Serving` with three members, but the last one is a witness and there are snapshots.
    Witness,
    /// The last of three members lost its store. View 2 is active and lists the new store as syncing, but the new store
    /// has not received any message from this view.
    Rejoining,
    /// Member 2 lost its store, and only member 1 still holds the last entry committed in view 1. View 2, which lists
    /// the new store, is decided, but only its primary, member 1, knows that.
    Relisted,
    /// Three members, and a learner that does not have its view's barrier yet.
    Growing,
}

impl Scene {
    /// Kind of each member.
    pub fn kinds(&self) -> Vec<Kind> {
        match self {
            Scene::Serving { members } => vec![Kind::Replica; *members],
            Scene::Witness => vec![Kind::Replica, Kind::Replica, Kind::Witness],
            Scene::Rejoining | Scene::Relisted | Scene::Growing => vec![Kind::Replica; 3],
        }
    }
}

/// Maximum simulated time to reach an initial state.
const TIMEOUT: Micros = 20_000_000;
const TICK: Micros = 10_000;

struct SceneBuilder {
    members: Vec<Member>,
    now: Micros,
    in_flight: VecDeque<(MemberId, Said)>,
    result: StepResult,
    /// Selects the messages that are held back instead of being delivered.
    should_hold_back: fn(MemberId, &Message) -> bool,
    held_back: Vec<(MemberId, Said)>,
}

/// The members and in-flight messages of an initial state.
pub(super) fn begin(scene: Scene, settings: &Settings, rules: Rules) -> (Vec<Member>, Vec<Item<Said, Fact>>) {
    // The initial state is produced without the injected bug.
    let sound = Rules::strict();
    let count = scene.kinds().len() as u64;
    let members = (1..=count).map(|id| Member::new(incarnation(MemberId(id), 0), settings, sound)).collect();
    let mut table = SceneBuilder {
        members,
        now: NOW,
        in_flight: VecDeque::new(),
        result: StepResult::default(),
        should_hold_back: |_, _| false,
        held_back: Vec::new(),
    };
    table.run_until("view 1 serves", |table| table.serves(1));
    table.run_until("all know it", |table| table.members.iter().all(|member| member.commit_op() == 1));
    match scene {
        Scene::Serving { .. } | Scene::Witness => {}
        Scene::Rejoining => table.rejoin(settings),
        Scene::Relisted => table.relist(settings),
        Scene::Growing => table.grow(settings, sound),
    }
    table.finish(rules)
}

const LAST: MemberId = MemberId(3);

fn is_decided(message: &Message) -> bool {
    matches!(message, Message::Paxos(paxos::Message::Decided { value }) if value.number > 1)
}

impl SceneBuilder {
    fn rejoin(&mut self, settings: &Settings) {
        self.members[2].lose_store(incarnation(LAST, 1), settings);
        self.run_until("the newcomer knows view 1", |table| table.members[2].knows_a_view());
        self.should_hold_back = |to, _| to == LAST;
        self.run_until("view 2 serves", |table| table.serves(2));
        self.run_until("all others know it", |table| table.members[..2].iter().all(|member| member.commit_op() == 2));
    }

    fn relist(&mut self, settings: &Settings) {
        self.should_hold_back =
            |to, message| is_decided(message) || to == LAST && matches!(message, Message::Append { .. });
        let command = Input::Submit { tag: 100, command: vec![100], urgent: false };
        self.members[0].handle_input(self.now, command, &mut self.result);
        self.members[0].write_all(&mut self.result);
        self.run_until("the command is committed", |table| table.members[0].commit_op() == 2);
        self.held_back.clear();
        self.members[1].lose_store(incarnation(MemberId(2), 1), settings);
        self.run_until("view 2 is decided", |table| table.members[0].knows_view(2));
    }

    fn grow(&mut self, settings: &Settings, rules: Rules) {
        let member = MemberId(4);
        let kind = Kind::Replica;
        let change = Change::Add { member, address: "m4".into(), kind };
        self.members[0].handle_input(self.now, Input::Change { tag: 100, change }, &mut self.result);
        self.members[0].write_all(&mut self.result);
        self.run_until("the learner is awaited", |table| table.serves(2));
        self.members.push(Member::new(incarnation(member, 0), settings, rules));
        self.run_until("it knows the cluster", |table| table.members[3].knows_a_view());
        self.should_hold_back = |to, _| to == MemberId(4);
        self.run_until("it is listed", |table| table.serves(3));
        self.run_until("all others know it", |table| table.members[..3].iter().all(|member| member.commit_op() == 3));
    }

    fn run_until(&mut self, what: &str, condition: impl Fn(&SceneBuilder) -> bool) {
        let end = self.now + TIMEOUT;
        while !condition(self) {
            assert!(self.now < end, "the scene is never set: {what}");
            self.now += TICK;
            for member in &mut self.members {
                member.handle_input(self.now, Input::Tick, &mut self.result);
                member.write_all(&mut self.result);
            }
            self.deliver();
        }
    }

    fn deliver(&mut self) {
        self.in_flight.extend(self.result.said.drain(..));
        while let Some((to, said)) = self.in_flight.pop_front() {
            if (self.should_hold_back)(to, &said.message) {
                self.held_back.push((to, said));
                continue;
            }
            let Some(member) = self.members.iter_mut().find(|member| member.identity.member == to) else { continue };
            let input = Input::Message { cluster: said.cluster, from: said.from, message: said.message };
            member.handle_input(self.now, input, &mut self.result);
            member.write_all(&mut self.result);
            self.in_flight.extend(self.result.said.drain(..));
        }
    }

    fn serves(&self, view: u64) -> bool {
        let serves = |fact: &Fact| matches!(fact, Fact::Serves { view: served, .. } if *served == view);
        self.result.facts.iter().any(serves)
    }

    /// Hands the members over to the search, under its rules. Messages that were held back may still arrive.
    fn finish(mut self, rules: Rules) -> (Vec<Member>, Vec<Item<Said, Fact>>) {
        assert_eq!(self.result.violation, None, "the scene is set by sound members");
        for member in &mut self.members {
            member.finish_step();
            member.set_rules(rules);
            assert!(member.rank != Rank::Gone && member.waiting.is_empty(), "everybody is there");
        }
        let may_matter = |said: &Said| {
            matches!(
                said.message,
                Message::Paxos(paxos::Message::Decided { .. }) | Message::Append { .. } | Message::Join { .. }
            )
        };
        let kept = self.held_back.into_iter().filter(|(_, said)| may_matter(said));
        let messages = kept.map(|(to, message)| Item::Message { to: to.0 as usize - 1, message });
        (self.members, messages.chain(self.result.facts.into_iter().map(Item::Fact)).collect())
    }
}
