//! An explicit-state model checker. It searches breadth-first, so every trace is as short as possible.
//!
//! # States
//!
//! A state consists of one local state per member, and the set of all messages that were ever sent and may still
//! matter. Delivery does not remove a message, so it may arrive any number of times and in any order. A lost message is
//! simply one that is never delivered. Facts ("member 1 serves view 2") are also kept in this set, but are never
//! delivered. The invariants are statements about sets of facts, so the order of events cannot hide a violation.
//!
//! # Correctness
//!
//! - A member's step depends only on its local state and its input, so each combination runs on the real core once and
//!   is then cached. Local states and messages are numbered, so a transition takes two lookups.
//! - States are merged by a 64-bit hash. With n states, the probability of a wrong merge is about
//!   n² / 2^65, or 3 in a million for 10 million states. Local states and messages are identified
//!   by 128 bits of their complete `Debug` text.
//! - Bounds, dropped messages and combined steps only remove behaviour. Each corresponds to a possible loss or a
//!   possible schedule, so every violation found is real. [`Report`] says which bound stopped the search.
//!
//! `tests/suites/model` tests the search against protocols with known state counts.

#![expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "millions of states: a sorted set is too slow; this one is never iterated, and the time is only printed"
)]

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasherDefault;
use std::time::Instant;

use super::numbered::{FastMap, Mix, Numbered, mix};
use super::protocol::{Event, EventCounts, Item, Protocol};

/// Limits of the search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum number of steps from the initial state.
    pub depth: usize,
    /// Maximum number of states.
    pub states: usize,
}

/// Result of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// Number of distinct states.
    pub states: usize,
    /// Number of steps, including those to known states.
    pub transitions: u64,
    /// Number of distinct local states.
    pub locals: usize,
    /// Number of distinct messages and facts.
    pub items: usize,
    /// The greatest depth reached, in steps from the initial state.
    pub depth: usize,
    /// Whether every state within the model's own bounds was reached.
    pub is_exhaustive: bool,
    /// How long the search took.
    pub seconds: f64,
    /// The violated rule, and the steps that lead to it.
    pub violation: Option<(String, Vec<String>)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ActionKind<S> {
    Deliver(u32),
    Own(S),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Action<S> {
    actor: u8,
    is_held: bool,
    helpers: u16,
    what: ActionKind<S>,
}

#[derive(Clone)]
struct State {
    /// Index into `Search::predecessors`, which holds the step that led to this state.
    number: u32,
    locals: Box<[u32]>,
    items: Box<[u32]>,
    spent: EventCounts,
}

/// Result of a local step.
struct Step {
    locals: Box<[u32]>,
    items: Box<[u32]>,
    cost: EventCounts,
    violation: Option<String>,
}

/// An action with the numbers of the local states that it starts from.
type LocalAction<S> = (Action<S>, Box<[u32]>);

/// A search in progress.
struct Search<'a, P: Protocol> {
    protocol: &'a P,
    limits: EventCounts,
    locals: Numbered<P::Local>,
    items: Numbered<Item<P::Message, P::Fact>>,
    deliveries: FastMap<(u32, u32, bool), Option<u32>>,
    local_steps: FastMap<LocalAction<P::Stimulus>, Option<u32>>,
    steps: Vec<Step>,
    /// How each state was first reached.
    predecessors: Vec<(u32, Option<Action<P::Stimulus>>)>,
    visited: HashSet<u64, BuildHasherDefault<Mix>>,
    transitions: u64,
}

/// Visits all reachable states, nearest first, until a rule is violated or a bound is reached.
pub fn explore<P: Protocol>(protocol: &P, bounds: Bounds) -> Report {
    let begun = Instant::now();
    let mut search = Search {
        protocol,
        limits: protocol.limits(),
        locals: Numbered::new(),
        items: Numbered::new(),
        deliveries: FastMap::default(),
        local_steps: FastMap::default(),
        steps: Vec::new(),
        predecessors: Vec::new(),
        visited: HashSet::default(),
        transitions: 0,
    };
    let first = search.first_state();
    let mut frontier = VecDeque::from([first]);
    let mut depth = 0;
    let mut last_of_depth = 0;
    let mut violation = None;
    let mut is_exhaustive = true;
    while let Some(state) = frontier.pop_front() {
        if state.number > last_of_depth {
            depth += 1;
            last_of_depth = search.predecessors.len() as u32 - 1;
        }
        if depth >= bounds.depth || search.predecessors.len() >= bounds.states {
            is_exhaustive = false;
            break;
        }
        violation = search.expand(&state, &mut frontier);
        if violation.is_some() {
            is_exhaustive = false;
            break;
        }
    }
    Report {
        states: search.predecessors.len(),
        transitions: search.transitions,
        locals: search.locals.values.len(),
        items: search.items.values.len(),
        depth,
        is_exhaustive,
        seconds: begun.elapsed().as_secs_f64(),
        violation: violation.map(|(rule, way)| (rule, search.describe(&way))),
    }
}

/// A violated rule, with the state and step that violated it.
type Counterexample<S> = (String, (u32, Action<S>));

impl<P: Protocol> Search<'_, P> {
    fn first_state(&mut self) -> State {
        let (locals, items) = self.protocol.start();
        let locals: Box<[u32]> = locals.into_iter().map(|local| self.locals.number(local)).collect();
        let mut soup: Vec<u32> = items.into_iter().map(|item| self.items.number(item)).collect();
        soup.sort_unstable();
        soup.dedup();
        let state = State { number: 0, locals, items: soup.into(), spent: EventCounts::default() };
        self.visited.insert(key(&state));
        self.predecessors.push((0, None));
        state
    }

    /// Runs all steps from a state and appends the new states to the frontier.
    fn expand(&mut self, state: &State, frontier: &mut VecDeque<State>) -> Option<Counterexample<P::Stimulus>> {
        for action in self.actions(state) {
            let Some(step) = self.step(state, action) else { continue };
            let mut next = state.clone();
            let mut spent_all = true;
            for (spent, (cost, limit)) in next.spent.iter_mut().zip(self.steps[step].cost.iter().zip(&self.limits)) {
                *spent += cost;
                spent_all &= *spent <= *limit;
            }
            if !spent_all {
                continue;
            }
            self.transitions += 1;
            if let Some(rule) = &self.steps[step].violation {
                return Some((rule.clone(), (state.number, action)));
            }
            for (member, local) in members_of(action).zip(&self.steps[step].locals) {
                next.locals[member] = *local;
            }
            let news = self.apply_effects(&mut next, step);
            if !self.visited.insert(key(&next)) {
                continue;
            }
            next.number = self.predecessors.len() as u32;
            self.predecessors.push((state.number, Some(action)));
            if news && let Some(rule) = self.conflict(&next) {
                return Some((rule, (state.number, action)));
            }
            frontier.push_back(next);
        }
        None
    }

    fn actions(&self, state: &State) -> Vec<Action<P::Stimulus>> {
        let mut actions = Vec::new();
        let mut choices = Vec::new();
        for (actor, number) in state.locals.iter().enumerate() {
            let local = &self.locals.values[*number as usize];
            let holds = self.protocol.may_hold(actor, local);
            let mut push = |helpers, what| {
                actions.push(Action { actor: actor as u8, is_held: false, helpers, what });
                if holds {
                    actions.push(Action { actor: actor as u8, is_held: true, helpers, what });
                }
            };
            choices.clear();
            self.protocol.stimuli(actor, local, &state.spent, &mut choices);
            for choice in &choices {
                push(choice.helpers, ActionKind::Own(choice.stimulus));
            }
            for item in &state.items {
                if matches!(self.items.values[*item as usize], Item::Message { to, .. } if to == actor) {
                    push(0, ActionKind::Deliver(*item));
                }
            }
        }
        actions
    }

    /// Number of the step, or `None` if it changes nothing or exceeds the bounds.
    fn step(&mut self, state: &State, action: Action<P::Stimulus>) -> Option<usize> {
        let step = if let ActionKind::Deliver(item) = action.what {
            let key = (state.locals[action.actor as usize], item, action.is_held);
            match self.deliveries.get(&key) {
                Some(known) => *known,
                None => {
                    let step = self.run(state, action);
                    self.deliveries.insert(key, step);
                    step
                }
            }
        } else {
            let key = (action, members_of(action).map(|member| state.locals[member]).collect());
            match self.local_steps.get(&key) {
                Some(known) => *known,
                None => {
                    let step = self.run(state, action);
                    self.local_steps.insert(key, step);
                    step
                }
            }
        };
        step.map(|step| step as usize)
    }

    fn run(&mut self, state: &State, action: Action<P::Stimulus>) -> Option<u32> {
        let before: Vec<u32> = members_of(action).map(|member| state.locals[member]).collect();
        let mut locals: Vec<P::Local> =
            before.iter().map(|number| self.locals.values[*number as usize].clone()).collect();
        let event = match action.what {
            ActionKind::Own(stimulus) => Event::Own(stimulus),
            ActionKind::Deliver(item) => match &self.items.values[item as usize] {
                Item::Message { message, .. } => Event::Message(message),
                Item::Fact(_) => return None,
            },
        };
        let effects = self.protocol.run(&mut locals, event, action.is_held);
        if effects.exceeds_bounds && effects.violation.is_none() {
            return None;
        }
        let locals: Box<[u32]> = locals.into_iter().map(|local| self.locals.number(local)).collect();
        let mut items: Vec<u32> = effects.items.into_iter().map(|item| self.items.number(item)).collect();
        items.sort_unstable();
        items.dedup();
        if *locals == *before && items.is_empty() && effects.violation.is_none() {
            return None;
        }
        self.steps.push(Step { locals, items: items.into(), cost: effects.cost, violation: effects.violation });
        Some(self.steps.len() as u32 - 1)
    }

    /// Adds a step's messages and facts, and removes those that no longer matter. Returns whether there is a new fact.
    fn apply_effects(&self, next: &mut State, step: usize) -> bool {
        let mut soup: Vec<u32> = Vec::with_capacity(next.items.len() + self.steps[step].items.len());
        soup.extend(next.items.iter().filter(|item| self.is_relevant(next, **item)));
        let mut news = false;
        for item in &self.steps[step].items {
            if let Err(_absent) = soup.binary_search(item)
                && self.is_relevant(next, *item)
                && self.keep_if_new(&mut soup, *item)
            {
                news |= matches!(self.items.values[*item as usize], Item::Fact(_));
                soup.insert(soup.partition_point(|other| other < item), *item);
            }
        }
        next.items = soup.into();
        news
    }

    fn is_relevant(&self, next: &State, item: u32) -> bool {
        match &self.items.values[item as usize] {
            Item::Fact(_) => true,
            Item::Message { to, message } => {
                !self.protocol.is_dead(&self.locals.values[next.locals[*to] as usize], message)
            }
        }
    }

    /// Returns whether a message or fact adds new information, and if so, removes the facts that it implies.
    fn keep_if_new(&self, soup: &mut Vec<u32>, item: u32) -> bool {
        let Item::Fact(new) = &self.items.values[item as usize] else { return true };
        let known = |item: &u32| match &self.items.values[*item as usize] {
            Item::Fact(fact) => Some(fact),
            Item::Message { .. } => None,
        };
        if soup.iter().filter_map(known).any(|fact| self.protocol.covers(fact, new)) {
            return false;
        }
        soup.retain(|item| known(item).is_none_or(|fact| !self.protocol.covers(new, fact)));
        true
    }

    fn conflict(&self, state: &State) -> Option<String> {
        let facts: Vec<&P::Fact> = (state.items.iter())
            .filter_map(|item| match &self.items.values[*item as usize] {
                Item::Fact(fact) => Some(fact),
                Item::Message { .. } => None,
            })
            .collect();
        self.protocol.conflict(&facts)
    }

    /// The steps that lead to a violated rule, one per line.
    fn describe(&mut self, (state, action): &(u32, Action<P::Stimulus>)) -> Vec<String> {
        let mut actions = vec![*action];
        let mut at = *state;
        while let (parent, Some(action)) = self.predecessors[at as usize] {
            actions.push(action);
            at = parent;
        }
        actions.reverse();
        let (locals, _) = self.protocol.start();
        let mut locals: Vec<u32> = locals.into_iter().map(|local| self.locals.number(local)).collect();
        let mut lines = Vec::new();
        for (count, action) in actions.into_iter().enumerate() {
            let at =
                State { number: 0, locals: locals.clone().into(), items: Box::new([]), spent: EventCounts::default() };
            let step = self.step(&at, action);
            for (member, local) in members_of(action).zip(step.map_or(&[][..], |step| &self.steps[step].locals)) {
                locals[member] = *local;
            }
            let what = match action.what {
                ActionKind::Own(stimulus) => format!("{stimulus:?}"),
                ActionKind::Deliver(item) => match &self.items.values[item as usize] {
                    Item::Message { message, .. } => format!("takes {message:?}"),
                    Item::Fact(fact) => format!("{fact:?}"),
                },
            };
            let held = if action.is_held { ", its write is put off" } else { "" };
            lines.push(format!("{:>2}. member {}: {what}{held}", count + 1, action.actor + 1));
            for member in members_of(action) {
                let local = &self.locals.values[locals[member] as usize];
                lines.push(format!("      {}: {}", member + 1, self.protocol.describe(local)));
            }
        }
        lines
    }
}

/// The acting member, followed by its helpers.
fn members_of<S: Copy>(action: Action<S>) -> impl Iterator<Item = usize> {
    let helpers = (0..16).filter(move |bit| action.helpers >> bit & 1 == 1);
    std::iter::once(action.actor as usize).chain(helpers)
}

/// Hash of a state. The order of its parts does not matter, so each part is mixed separately.
fn key(state: &State) -> u64 {
    let locals = state.locals.iter().enumerate();
    let locals = locals.fold(0, |key, (member, local)| key ^ mix((member as u64 + 1) << 40 | u64::from(*local)));
    let soup = state.items.iter().fold(locals, |key, item| key ^ mix(1 << 60 | u64::from(*item)));
    soup ^ mix(mix(u64::from_le_bytes(state.spent)) | 1 << 61)
}
