//! Clients of the key-value store: get, put, delete and compare-and-set on a few keys.
//!
//! The linearizability checker verifies the history at the end of the run. An operation without an answer has an
//! unknown outcome.

use crate::linearizability::{Action, Answer, History, Operation, Violation as NotLinearizable, check, key_value};

use super::super::dice::Dice;
use super::super::invariants::{Check, Violation};

pub(crate) use key_value::Kv;

/// The history, and the values that clients have seen.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    history: History<u64, String>,
    /// The last value that any client saw for each key, which is what a compare-and-set expects.
    seen: std::collections::BTreeMap<u64, Option<String>>,
    write_count: u64,
    clock: u64,
}

/// An outstanding operation.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    key: u64,
    action: Action<String>,
    called_at: u64,
}

impl Recorder {
    /// Begins an operation.
    pub(crate) fn call(&mut self, dice: &mut Dice, keys: u64) -> Call {
        let key = dice.below(keys);
        self.write_count += 1;
        let value = Some(format!("v{}", self.write_count));
        let action = match dice.below(8) {
            0 | 1 => Action::Put(value),
            2 => Action::Put(None),
            3 | 4 => Action::Cas { expected: self.seen.get(&key).cloned().flatten(), value },
            _ => Action::Get,
        };
        Call { key, action, called_at: self.tick() }
    }

    /// Completes an operation with its answer.
    ///
    /// # Errors
    /// Fails if the answer does not match the operation.
    pub(crate) fn returned(&mut self, call: Call, answer: &[u8]) -> Check {
        let text = String::from_utf8_lossy(answer);
        let answer = key_value::answer(&call.action, &text).ok_or_else(|| {
            let detail = format!("{:?} was answered by {text}", call.action);
            Violation::new("an answer fits its request", detail)
        })?;
        if let Answer::Holds(value) = &answer {
            self.seen.insert(call.key, value.clone());
        }
        let returned = Some((self.tick(), answer));
        self.history.add(call.key, Operation { action: call.action, called: call.called_at, returned });
        Ok(())
    }

    /// Records that the outcome is unknown.
    pub(crate) fn record_unknown(&mut self, call: Call) {
        self.history.add(call.key, Operation { action: call.action, called: call.called_at, returned: None });
    }

    /// Checks the history, and returns whether the search finished.
    ///
    /// # Errors
    /// Fails if the history is not linearizable.
    pub(crate) fn check_history(&self) -> Result<bool, Violation> {
        match check(&self.history) {
            Ok(()) => Ok(true),
            Err(NotLinearizable::Undecided { .. }) => Ok(false),
            Err(wrong) => Err(Violation::new("answers are linearizable", wrong.to_string())),
        }
    }

    /// Returns the next logical time. Only the order of calls and returns matters.
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

impl Call {
    /// The request line.
    pub(crate) fn command(&self) -> Vec<u8> {
        key_value::request(self.key, &self.action).into_bytes()
    }
}
