//! Two-phase commit from Gray and Lamport, "Consensus on Transaction Commit" (2006). Its TLA+ specification `TwoPhase`
//! has published state counts: 288 with 3 resource managers, and 8,832 with 5.

use plumeria_tests::model::protocol::{Choice, Effects, Event, EventCounts, Item, Protocol};
use plumeria_tests::model::search::{Bounds, explore};

struct TwoPhase {
    managers: usize,
    /// Injects a bug: the transaction manager commits as soon as it receives any prepared message.
    commits_early: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Phase {
    Working,
    Prepared,
    Committed,
    Aborted,
}

/// The last member is the transaction manager. The others are resource managers.
#[derive(Clone, Debug)]
enum Role {
    Resource(Phase),
    Transaction { phase: Phase, prepared: Vec<bool> },
}

#[derive(Clone, Copy, Debug)]
enum TwoPhaseMessage {
    Prepared(usize),
    Commit,
    Abort,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum TwoPhaseAction {
    Prepare(usize),
    Decide(bool),
    GiveUp,
}

#[derive(Clone, Debug)]
enum Fact {
    Committed,
    Aborted,
}

impl TwoPhase {
    fn broadcast(&self, message: TwoPhaseMessage) -> Vec<Item<TwoPhaseMessage, Fact>> {
        (0..self.managers).map(|to| Item::Message { to, message }).collect()
    }
}

impl Protocol for TwoPhase {
    type Local = Role;
    type Message = TwoPhaseMessage;
    type Fact = Fact;
    type Stimulus = TwoPhaseAction;

    fn start(&self) -> (Vec<Role>, Vec<Item<TwoPhaseMessage, Fact>>) {
        let mut roles = vec![Role::Resource(Phase::Working); self.managers];
        roles.push(Role::Transaction { phase: Phase::Working, prepared: vec![false; self.managers] });
        (roles, Vec::new())
    }

    fn limits(&self) -> EventCounts {
        EventCounts::default()
    }

    fn stimuli(&self, member: usize, role: &Role, _: &EventCounts, out: &mut Vec<Choice<TwoPhaseAction>>) {
        let mut offer = |stimulus| out.push(Choice { stimulus, helpers: 0 });
        match role {
            Role::Resource(Phase::Working) => {
                offer(TwoPhaseAction::Prepare(member));
                offer(TwoPhaseAction::GiveUp);
            }
            Role::Transaction { phase: Phase::Working, prepared } => {
                let ready = if self.commits_early { prepared.contains(&true) } else { prepared.iter().all(|yes| *yes) };
                if ready {
                    offer(TwoPhaseAction::Decide(true));
                }
                offer(TwoPhaseAction::Decide(false));
            }
            _ => {}
        }
    }

    fn may_hold(&self, _: usize, _: &Role) -> bool {
        false
    }

    fn run(
        &self,
        roles: &mut [Role],
        what: Event<'_, TwoPhaseMessage, TwoPhaseAction>,
        _: bool,
    ) -> Effects<TwoPhaseMessage, Fact> {
        let mut out = Effects::default();
        match (&mut roles[0], what) {
            (Role::Resource(phase), Event::Own(TwoPhaseAction::Prepare(me))) => {
                *phase = Phase::Prepared;
                out.items.push(Item::Message { to: self.managers, message: TwoPhaseMessage::Prepared(me) });
            }
            (Role::Resource(phase), Event::Own(_)) => {
                *phase = Phase::Aborted;
                out.items.push(Item::Fact(Fact::Aborted));
            }
            (Role::Resource(phase), Event::Message(TwoPhaseMessage::Commit)) => {
                *phase = Phase::Committed;
                out.items.push(Item::Fact(Fact::Committed));
            }
            (Role::Resource(phase), Event::Message(_)) => *phase = Phase::Aborted,
            (
                Role::Transaction { phase: Phase::Working, prepared },
                Event::Message(TwoPhaseMessage::Prepared(from)),
            ) => {
                prepared[*from] = true;
            }
            (Role::Transaction { phase, .. }, Event::Own(TwoPhaseAction::Decide(commits))) => {
                *phase = if commits { Phase::Committed } else { Phase::Aborted };
                out.items = self.broadcast(if commits { TwoPhaseMessage::Commit } else { TwoPhaseMessage::Abort });
            }
            _ => {}
        }
        out
    }

    fn is_dead(&self, _: &Role, _: &TwoPhaseMessage) -> bool {
        false
    }

    fn conflict(&self, facts: &[&Fact]) -> Option<String> {
        let both = facts.iter().any(|fact| matches!(fact, Fact::Committed))
            && facts.iter().any(|fact| matches!(fact, Fact::Aborted));
        both.then(|| "one commits and one aborts".to_owned())
    }

    fn describe(&self, role: &Role) -> String {
        format!("{role:?}")
    }
}

const UNBOUNDED: Bounds = Bounds { depth: usize::MAX, states: usize::MAX };

/// [`TwoPhase`] without the facts that the invariant needs, because they are not part of the
/// published states.
struct WithoutFacts(TwoPhase);

impl Protocol for WithoutFacts {
    type Local = Role;
    type Message = TwoPhaseMessage;
    type Fact = Fact;
    type Stimulus = TwoPhaseAction;

    fn start(&self) -> (Vec<Role>, Vec<Item<TwoPhaseMessage, Fact>>) {
        self.0.start()
    }
    fn limits(&self) -> EventCounts {
        self.0.limits()
    }
    fn stimuli(&self, member: usize, role: &Role, spent: &EventCounts, out: &mut Vec<Choice<TwoPhaseAction>>) {
        self.0.stimuli(member, role, spent, out);
    }
    fn may_hold(&self, _: usize, _: &Role) -> bool {
        false
    }
    fn run(
        &self,
        roles: &mut [Role],
        what: Event<'_, TwoPhaseMessage, TwoPhaseAction>,
        held: bool,
    ) -> Effects<TwoPhaseMessage, Fact> {
        let mut effects = self.0.run(roles, what, held);
        effects.items.retain(|item| matches!(item, Item::Message { .. }));
        effects
    }
    fn is_dead(&self, _: &Role, _: &TwoPhaseMessage) -> bool {
        false
    }
    fn conflict(&self, _: &[&Fact]) -> Option<String> {
        None
    }
    fn describe(&self, role: &Role) -> String {
        format!("{role:?}")
    }
}

#[test]
fn two_phase_commit_has_the_published_number_of_states() {
    for (managers, states) in [(3, 288), (5, 8_832)] {
        let report = explore(&WithoutFacts(TwoPhase { managers, commits_early: false }), UNBOUNDED);
        assert_eq!((report.states, report.is_exhaustive), (states, true), "{managers} resource managers");
    }
}

#[test]
fn a_two_phase_commit_that_commits_too_early_is_caught_with_a_shortest_trace() {
    let right = explore(&TwoPhase { managers: 3, commits_early: false }, UNBOUNDED);
    assert!(right.violation.is_none() && right.is_exhaustive);
    let wrong = explore(&TwoPhase { managers: 3, commits_early: true }, UNBOUNDED);
    let (rule, trace) = wrong.violation.expect("caught");
    assert_eq!(rule, "one commits and one aborts");
    let steps = trace.iter().filter(|line| line.contains(". member")).count();
    assert_eq!(steps, 5, "prepare, heard, commit, one obeys, one gives up: {trace:#?}");
}
