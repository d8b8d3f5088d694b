//! Histories of operations on registers.

use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use super::search::{SearchOperation, Violation, find_valid_order};

/// An operation on a register. A register is initially empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<V> {
    /// Reads it.
    Get,
    /// Writes it; `None` deletes.
    Put(Option<V>),
    /// Writes `value` if the register contains `expected`.
    Cas {
        /// The required value.
        expected: Option<V>,
        /// The new value.
        value: Option<V>,
    },
}

/// Answer to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer<V> {
    /// The register's value, in answer to a get.
    Holds(Option<V>),
    /// The register was written.
    Done,
    /// The register contains something else, so nothing was written.
    Differs,
}

/// One operation. All times in a history come from the same clock or counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<V> {
    /// What was asked for.
    pub action: Action<V>,
    /// Time of the call.
    pub called: u64,
    /// The return time and the answer, or `None` if the outcome is unknown. An operation that returns at the same time
    /// as another is called counts as concurrent with it.
    pub returned: Option<(u64, Answer<V>)>,
}

/// Operations by register.
#[derive(Clone, Debug)]
pub struct History<K, V> {
    registers: BTreeMap<K, Vec<Operation<V>>>,
}

impl<K, V> Default for History<K, V> {
    fn default() -> Self {
        History { registers: BTreeMap::new() }
    }
}

impl<K: Ord, V> History<K, V> {
    /// Adds an operation.
    ///
    /// # Panics
    /// Panics if the operation returned before it was called.
    pub fn add(&mut self, key: K, operation: Operation<V>) {
        let returned = operation.returned.as_ref().map_or(u64::MAX, |(returned, _)| *returned);
        assert!(operation.called <= returned, "called at {}, returned at {returned}", operation.called);
        self.registers.entry(key).or_default().push(operation);
    }

    /// Number of operations.
    pub fn len(&self) -> usize {
        self.registers.values().map(Vec::len).sum()
    }

    /// Whether the history is empty.
    pub fn is_empty(&self) -> bool {
        self.registers.is_empty()
    }

    /// Each register with its operations.
    pub fn registers(&self) -> impl Iterator<Item = (&K, &[Operation<V>])> {
        self.registers.iter().map(|(key, operations)| (key, operations.as_slice()))
    }
}

impl<V: Clone + Ord + Debug> SearchOperation for Operation<V> {
    type State = Option<V>;

    fn called(&self) -> u64 {
        self.called
    }

    fn returned(&self) -> Option<u64> {
        self.returned.as_ref().map(|(returned, _)| *returned)
    }

    fn execute(&self, state: &Option<V>) -> Option<Option<V>> {
        let (after, answer) = match &self.action {
            Action::Get => (state.clone(), Answer::Holds(state.clone())),
            Action::Put(value) => (value.clone(), Answer::Done),
            Action::Cas { expected, value } if expected == state => (value.clone(), Answer::Done),
            Action::Cas { .. } => (state.clone(), Answer::Differs),
        };
        let fits = self.returned.as_ref().is_none_or(|(_, returned)| *returned == answer);
        fits.then_some(after)
    }

    fn does_as(&self, other: &Self) -> bool {
        self.action == other.action
    }
}

/// Checks whether the history is linearizable.
///
/// # Errors
/// Fails if the history is not linearizable, or if the search gave up. Registers are checked in key order.
pub fn check<K: Ord + Debug, V: Clone + Ord + Debug>(history: &History<K, V>) -> Result<(), Violation> {
    for (key, operations) in history.registers() {
        find_valid_order(&format!("register {key:?}"), None, operations)?;
    }
    Ok(())
}

impl<V: Debug> fmt::Display for Operation<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.returned {
            Some((returned, answer)) => write!(f, "{}..{returned} {:?} = {answer:?}", self.called, self.action),
            None => write!(f, "{}.. {:?} = unknown", self.called, self.action),
        }
    }
}
