//! The model of values.

use lock_protocol::{LockValue, Outcome, Publish, Published};

use super::reference::{Model, ModelEntry, no_entries_left};

impl Model {
    pub(super) fn publish(&mut self, publish: &Publish) -> Published {
        let Publish { session, name, token, number, value } = publish;
        let is_it = |held: &ModelEntry| (held.session, held.token, &held.name) == (session.0, token.0, name);
        let is_held = self.held.iter().any(is_it) && self.is_live(session.0) && self.forced(session.0, name).is_none();
        if !is_held {
            return Published::NotHeld;
        }
        let key = (session.0, name.clone(), token.0);
        let before = self.values.get(&key).cloned();
        if before.as_ref().is_some_and(|(before, _)| before >= number) {
            return Published::Done;
        }
        let had = before.map_or(0, |(_, value)| value_entries(&value));
        let needs = value_entries(value);
        if needs > had && !self.has_room_for(needs - had) {
            let Outcome::LimitReached { limit } = no_entries_left() else { unreachable!("it is a limit") };
            return Published::LimitReached { limit };
        }
        self.values.insert(key, (*number, value.clone()));
        Published::Done
    }

    /// The value of a grant.
    pub(super) fn value(&self, held: &ModelEntry) -> Option<&LockValue> {
        self.values.get(&(held.session, held.name.clone(), held.token)).map(|(_, value)| value)
    }
}

pub(super) fn value_entries(value: &LockValue) -> usize {
    1 + value.as_str().len().div_ceil(256)
}
