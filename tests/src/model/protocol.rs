//! The interface between a model and the checker.

use std::fmt::Debug;
use std::hash::Hash;

/// Number of counters for bounded events, such as crashes.
pub const COUNTERS: usize = 8;

/// How many times each bounded event has happened.
pub type EventCounts = [u8; COUNTERS];

/// The members and their behaviour.
pub trait Protocol {
    /// State of a member, including its disk and process.
    type Local: Clone + Debug;
    /// Messages between members.
    type Message: Clone + Debug;
    /// Facts that the invariants use.
    type Fact: Clone + Debug;
    /// An action that a member takes without receiving a message.
    type Stimulus: Copy + Eq + Hash + Debug;

    /// The members' initial states, and the messages in flight.
    fn start(&self) -> Start<Self>
    where
        Self: Sized;
    /// Limit for each bounded event.
    fn limits(&self) -> EventCounts;
    /// Offers the actions that this member may take without receiving a message.
    fn stimuli(&self, member: usize, local: &Self::Local, spent: &EventCounts, out: &mut Vec<Choice<Self::Stimulus>>);
    /// Whether this member may delay its next write.
    fn may_hold(&self, member: usize, local: &Self::Local) -> bool;
    /// Runs an event. `locals` holds the acting member, followed by its helpers.
    fn run(
        &self,
        locals: &mut [Self::Local],
        what: Event<'_, Self::Message, Self::Stimulus>,
        held: bool,
    ) -> Effects<Self::Message, Self::Fact>;
    /// Whether a message can no longer have any effect on its receiver.
    fn is_dead(&self, receiver: &Self::Local, message: &Self::Message) -> bool;
    /// Whether `strong` implies `weak`, which then need not be kept.
    fn covers(&self, _strong: &Self::Fact, _weak: &Self::Fact) -> bool {
        false
    }
    /// Describes an invariant that these facts violate, if there is one.
    fn conflict(&self, facts: &[&Self::Fact]) -> Option<String>;
    /// One-line description of a member.
    fn describe(&self, local: &Self::Local) -> String;
}

/// A message in flight or a fact.
#[derive(Clone, Debug)]
pub enum Item<M, F> {
    /// A message to the member with this index.
    Message {
        /// Index of the receiver.
        to: usize,
        /// The message itself.
        message: M,
    },
    /// A fact that stays true forever.
    Fact(F),
}

/// A possible action of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Choice<S> {
    /// The action.
    pub stimulus: S,
    /// The members that take part in the same combined step, as a bit set.
    pub helpers: u16,
}

/// An event at a member.
#[derive(Debug)]
pub enum Event<'a, M, S> {
    /// A message arrives.
    Message(&'a M),
    /// The member acts without a message.
    Own(S),
}

/// Result of a step.
#[derive(Debug)]
pub struct Effects<M, F> {
    /// New messages and facts.
    pub items: Vec<Item<M, F>>,
    /// Bounded events that it used.
    pub cost: EventCounts,
    /// Whether the step exceeds the bounds or is impossible, in which case it is not explored.
    pub exceeds_bounds: bool,
    /// A rule that the members violated.
    pub violation: Option<String>,
}

impl<M, F> Default for Effects<M, F> {
    fn default() -> Self {
        Effects { items: Vec::new(), cost: EventCounts::default(), exceeds_bounds: false, violation: None }
    }
}

/// The members' initial states, and the messages in flight.
pub type Start<P> = (Vec<<P as Protocol>::Local>, Vec<Item<<P as Protocol>::Message, <P as Protocol>::Fact>>);
