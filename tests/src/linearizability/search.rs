//! The search for a sequential order (Wing and Gong 1993, with the memoization of Lowe 2017).
//!
//! The order is built from the front. Any operation that was called before the earliest remaining return may come next,
//! and each one is tried. What can follow depends only on the set of placed operations and the object's state, so a
//! combination that has been seen before is not tried again.
//!
//! An unknown operation can be either placed or omitted, which would lead to a huge number of sets. Four rules avoid
//! most of them:
//!
//! - An unknown operation is tried only where it changes the state and the next operation sees this
//!   change.
//! - If several consecutive ones commute, they are only tried in call order.
//! - Among equal operations, the one that was called first is tried first.
//! - If fewer unknown operations lead to the same answers and state, sets with more of them are
//!   skipped.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

/// Maximum number of configurations for one object. For a history of thousands of operations, this takes a few hundred
/// megabytes.
pub const CONFIGURATIONS_MAX: usize = 1 << 18;

/// Why a history does not count as linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// No valid order exists.
    NotLinearizable {
        /// The register or lock.
        object: String,
        /// Number of answers that the longest order explains.
        explained: usize,
        /// State of the object after these answers.
        state: String,
        /// The answered operations that would have to come next. None of them is consistent with the state.
        next: Vec<String>,
    },
    /// The search gave up.
    Undecided {
        /// The register or lock.
        object: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Violation::NotLinearizable { object, explained, state, next } => {
                writeln!(f, "{object}: no valid order exists; the longest explains {explained} of the answers,")?;
                write!(f, "then its state is {state}, and none of these can follow:\n  {}", next.join("\n  "))
            }
            Violation::Undecided { object } => {
                write!(f, "{object}: undecided after {CONFIGURATIONS_MAX} configurations")
            }
        }
    }
}

impl std::error::Error for Violation {}

/// An operation from the search's point of view.
pub(super) trait SearchOperation: fmt::Display {
    /// State of the object.
    type State: Clone + Ord + Debug;

    /// The call time. The operation cannot take effect before this.
    fn called(&self) -> u64;
    /// Time by which the operation took effect, or `None` if its outcome is unknown.
    fn returned(&self) -> Option<u64>;
    /// State after the operation, or `None` if its known answer would be wrong.
    fn execute(&self, state: &Self::State) -> Option<Self::State>;
    /// Whether the operation is impossible in this state and in all later ones.
    fn is_too_late(&self, _: &Self::State) -> bool {
        false
    }
    /// Whether two unknown operations differ only in their call times.
    fn does_as(&self, other: &Self) -> bool;
}

/// Checks whether the operations of one object have a valid order.
pub(super) fn find_valid_order<O: SearchOperation>(
    object: &str,
    start: O::State,
    operations: &[O],
) -> Result<(), Violation> {
    Search::new(start, operations).run(object)
}

/// A set of operations, one bit each.
type Bits = Vec<u64>;

/// A state of the search without its unknown operations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration<S> {
    /// All answered operations in words before this one are placed.
    word: usize,
    /// The following words, up to the last non-zero one.
    explained: Bits,
    state: S,
    unseen: Option<UnobservedEffect<S>>,
}

/// The last operation has an unknown outcome, so the next one must see its effect.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct UnobservedEffect<S> {
    operation: usize,
    state_before: S,
}

/// One step of the search, kept for backtracking.
#[derive(Debug)]
struct Step<S> {
    operation: usize,
    state_before: S,
    unseen_before: Option<UnobservedEffect<S>>,
    end_before: usize,
}

#[derive(Debug)]
struct Search<'a, O: SearchOperation> {
    /// Answered operations come first. Each part is sorted by call time.
    operations: Vec<&'a O>,
    answered: usize,
    /// For each unknown operation, the previous equal one.
    previous_equal: Vec<Option<usize>>,
    /// The answered operations that have been placed.
    explained: Bits,
    /// The unknown operations that have been placed.
    unknown: Bits,
    state: O::State,
    unseen: Option<UnobservedEffect<O::State>>,
    /// Number of answered operations that have been placed.
    placed_count: usize,
    /// All answered operations below this index are placed.
    first_unplaced: usize,
    /// No operation from this index on is placed.
    end: usize,
    /// The most answered operations placed so far, and the configuration that achieved it.
    furthest: (usize, Configuration<O::State>),
}

impl<'a, O: SearchOperation> Search<'a, O> {
    fn new(start: O::State, operations: &'a [O]) -> Self {
        let mut operations: Vec<_> = operations.iter().collect();
        operations.sort_by_key(|operation| (operation.returned().is_none(), operation.called()));
        let answered = operations.partition_point(|operation| operation.returned().is_some());
        let twin = |at: usize| (answered..at).rfind(|before| operations[*before].does_as(operations[at]));
        let twins: Vec<_> = (answered..operations.len()).map(twin).collect();
        let first = Configuration { word: 0, explained: Bits::new(), state: start.clone(), unseen: None };
        Search {
            answered,
            explained: vec![0; answered.div_ceil(64)],
            unknown: vec![0; twins.len().div_ceil(64)],
            previous_equal: twins,
            operations,
            state: start,
            unseen: None,
            placed_count: 0,
            first_unplaced: 0,
            end: 0,
            furthest: (0, first),
        }
    }

    fn run(mut self, object: &str) -> Result<(), Violation> {
        let mut tried: BTreeMap<Configuration<O::State>, Vec<Bits>> = BTreeMap::new();
        let mut tries = 0;
        let mut path = Vec::new();
        let mut from = 0;
        while self.placed_count < self.answered {
            if let Some((operation, state)) = self.next(from) {
                let step = self.take(operation, state);
                let with = tried.entry(self.configuration()).or_default();
                if !with.iter().any(|fewer| is_subset(fewer, &self.unknown)) {
                    with.push(self.unknown.clone());
                    tries += 1;
                    path.push(step);
                    from = 0;
                } else {
                    from = operation + 1;
                    self.backtrack(step);
                }
            } else if let Some(step) = path.pop() {
                from = step.operation + 1;
                self.backtrack(step);
            } else {
                return Err(self.violation(object));
            }
            if tries > CONFIGURATIONS_MAX {
                return Err(Violation::Undecided { object: object.to_owned() });
            }
        }
        Ok(())
    }

    fn configuration(&self) -> Configuration<O::State> {
        let word = self.first_unplaced / 64;
        let explained = self.explained[word..self.end.div_ceil(64).max(word)].to_vec();
        Configuration { word, explained, state: self.state.clone(), unseen: self.unseen.clone() }
    }

    fn is_taken(&self, operation: usize) -> bool {
        let (bits, place) = match operation.checked_sub(self.answered) {
            None => (&self.explained, operation),
            Some(place) => (&self.unknown, place),
        };
        bits[place / 64] & (1 << (place % 64)) != 0
    }

    /// Places or removes an operation.
    fn toggle(&mut self, operation: usize) {
        let (bits, place) = match operation.checked_sub(self.answered) {
            None => (&mut self.explained, operation),
            Some(place) => (&mut self.unknown, place),
        };
        bits[place / 64] ^= 1 << (place % 64);
    }

    /// The answered operations that may come next, and the earliest return time among them.
    fn overlapping(&self) -> (Vec<usize>, u64) {
        let mut first_return = u64::MAX;
        let mut overlapping = Vec::new();
        for operation in self.first_unplaced..self.answered {
            if self.operations[operation].called() > first_return {
                break;
            }
            if !self.is_taken(operation) {
                first_return = first_return.min(self.operations[operation].returned().unwrap_or(u64::MAX));
                overlapping.push(operation);
            }
        }
        overlapping.retain(|operation| self.operations[*operation].called() <= first_return);
        (overlapping, first_return)
    }

    /// First operation from this index on that can come next, with the state after it.
    fn next(&self, from: usize) -> Option<(usize, O::State)> {
        let (overlapping, first_return) = self.overlapping();
        if overlapping.iter().any(|operation| self.operations[*operation].is_too_late(&self.state)) {
            return None;
        }
        let unknown = (self.answered..self.operations.len())
            .take_while(|operation| self.operations[*operation].called() <= first_return)
            .filter(|operation| !self.is_taken(*operation))
            .filter(|operation| self.previous_equal[*operation - self.answered].is_none_or(|twin| self.is_taken(twin)));
        overlapping.into_iter().chain(unknown).filter(|operation| *operation >= from).find_map(|operation| {
            let state = self.operations[operation].execute(&self.state)?;
            let pointless = operation >= self.answered && state == self.state;
            (!pointless && self.observes_unknown_effect(operation, &state)).then_some((operation, state))
        })
    }

    /// Whether the operation may be placed here. If the previous operation is unknown, this one must depend on its
    /// effect. If the two also commute, only one order is allowed.
    fn observes_unknown_effect(&self, operation: usize, state: &O::State) -> bool {
        let Some(UnobservedEffect { operation: unknown, state_before }) = &self.unseen else { return true };
        let Some(without) = self.operations[operation].execute(state_before) else { return true };
        let exchanged = operation < self.answered || operation < *unknown;
        without != *state && !(exchanged && self.operations[*unknown].execute(&without).as_ref() == Some(state))
    }

    fn take(&mut self, operation: usize, state: O::State) -> Step<O::State> {
        self.toggle(operation);
        let state_before = std::mem::replace(&mut self.state, state);
        let is_unknown = operation >= self.answered;
        let unseen = is_unknown.then(|| UnobservedEffect { operation, state_before: state_before.clone() });
        let unseen_before = std::mem::replace(&mut self.unseen, unseen);
        let step = Step { operation, state_before, unseen_before, end_before: self.end };
        if !is_unknown {
            self.placed_count += 1;
            self.end = self.end.max(operation + 1);
        }
        while self.first_unplaced < self.answered && self.is_taken(self.first_unplaced) {
            self.first_unplaced += 1;
        }
        if self.placed_count > self.furthest.0 {
            self.furthest = (self.placed_count, self.configuration());
        }
        step
    }

    fn backtrack(&mut self, step: Step<O::State>) {
        self.toggle(step.operation);
        self.state = step.state_before;
        self.unseen = step.unseen_before;
        self.end = step.end_before;
        if step.operation < self.answered {
            self.placed_count -= 1;
            self.first_unplaced = self.first_unplaced.min(step.operation);
        }
    }

    fn violation(mut self, object: &str) -> Violation {
        let (explained, furthest) = self.furthest.clone();
        self.explained.fill(0);
        self.explained[..furthest.word].fill(u64::MAX);
        self.explained[furthest.word..][..furthest.explained.len()].copy_from_slice(&furthest.explained);
        self.first_unplaced = 0;
        let (next, _) = self.overlapping();
        Violation::NotLinearizable {
            object: object.to_owned(),
            explained,
            state: format!("{:?}", furthest.state),
            next: next.into_iter().map(|operation| self.operations[operation].to_string()).collect(),
        }
    }
}

fn is_subset(one: &[u64], other: &[u64]) -> bool {
    one.iter().zip(other).all(|(one, other)| one & !other == 0)
}
