//! A replicated key-value store whose histories are checked for linearizability. Commands and answers are lines of
//! words.

use std::collections::BTreeMap;

use rsm::{Application, StateMachine};
use serde::{Deserialize, Serialize};

use super::register::{Action, Answer};

/// The store's state machine.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Kv {
    values: BTreeMap<String, String>,
    hash: u64,
}

impl StateMachine for Kv {
    fn apply(&mut self, op: u64, command: &[u8]) -> Vec<u8> {
        let bytes = op.to_le_bytes().into_iter().chain(command.iter().copied());
        self.hash = bytes.fold(self.hash, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3));
        let line = String::from_utf8_lossy(command);
        let words: Vec<&str> = line.split_whitespace().collect();
        let found = words.get(1).and_then(|key| self.values.get(*key));
        let answer = match words[..] {
            ["get", _] => found.map_or("none".into(), |value| format!("value {value}")),
            ["cas", _, ref old @ .., _] if found.map(String::as_str) != old.first().copied() => {
                found.map_or("none".into(), |value| format!("differs {value}"))
            }
            ["put" | "cas", key, .., value] => {
                self.values.insert(key.into(), value.into());
                "ok".into()
            }
            ["delete", key] => self.values.remove(key).map_or("none", |_| "ok").into(),
            _ => "error".into(),
        };
        answer.into_bytes()
    }

    fn snapshot(&self) -> Vec<u8> {
        postcard::to_vec(self).expect("strings and a number always encode")
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        postcard::from_bytes(snapshot).map(|kv| *self = kv).map_err(|error| error.to_string())
    }

    fn hash(&self) -> u64 {
        self.hash
    }
}

impl Application for Kv {
    fn serving(&mut self) {}
    fn stopped_serving(&mut self) {}
    fn executed(&mut self) {}
}

/// The request line for an operation on a key.
pub fn request(key: u64, action: &Action<String>) -> String {
    match action {
        Action::Get => format!("get {key}"),
        Action::Put(Some(value)) => format!("put {key} {value}"),
        Action::Put(None) => format!("delete {key}"),
        Action::Cas { expected, value } => {
            let expected = expected.as_deref().unwrap_or_default();
            format!("cas {key} {expected} {}", value.as_deref().unwrap_or_default())
        }
    }
}

/// Parses the answer in this line. Returns `None` if it does not match the operation.
pub fn answer(action: &Action<String>, line: &str) -> Option<Answer<String>> {
    let (word, value) = line.split_once(' ').unwrap_or((line, ""));
    match (action, word) {
        (Action::Get, "none") => Some(Answer::Holds(None)),
        (Action::Get, "value") => Some(Answer::Holds(Some(value.to_owned()))),
        (Action::Cas { .. }, "differs" | "none") => Some(Answer::Differs),
        (Action::Put(None), "none") | (Action::Put(_) | Action::Cas { .. }, "ok") => Some(Answer::Done),
        _ => None,
    }
}
