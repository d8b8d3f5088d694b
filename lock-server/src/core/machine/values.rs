//! Values that holders publish with their locks (L27).
//!
//! A value belongs to a grant and ends with it. An upgrade begins a new grant. The client numbers
//! its values, and a later value has a greater number. So a repeated or late request changes
//! nothing.

use lock_protocol::{LockChange, LockValue, Publish, Published};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::op::Reply;
use super::requests::no_entries_left;

/// Bytes of a value that count as one lock entry.
const ENTRY_BYTES: usize = 256;

/// A value. Its bytes are part of snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GrantValue {
    pub(super) number: u64,
    pub(super) value: LockValue,
}

impl GrantValue {
    /// The number of lock entries that the value counts as: one for its place in the lock, and more
    /// for its text.
    pub(super) fn entries(&self) -> u64 {
        1 + self.value.as_str().len().div_ceil(ENTRY_BYTES) as u64
    }
}

impl Machine {
    /// Whether any session has ever tried to publish a value, or permits are enabled. From then on,
    /// snapshots have a format
    /// that versions without values cannot read.
    pub fn has_published(&self) -> bool {
        self.has_published
    }

    pub(super) fn on_publish(&mut self, publish: Publish, quota: Option<u64>) -> Reply {
        self.has_published = true;
        let Publish { session, name, token, number, value } = publish;
        let is_held = self.is_served(session)
            && self.forced(session, &name).is_none()
            && self.table.get(&name).and_then(|lock| lock.holder(session)).is_some_and(|grant| grant.token() == token);
        if !is_held {
            return Reply::Published(Published::NotHeld);
        }
        let before = self.table.get(&name).and_then(|lock| lock.value(session));
        if before.is_some_and(|before| before.number >= number) {
            return Reply::Published(Published::Done);
        }
        let new = GrantValue { number, value };
        let had = before.map_or(0, GrantValue::entries);
        if new.entries() > had && !self.sessions.entries.has_room_for(new.entries() - had, &self.limits) {
            return Reply::Published(Published::LimitReached { limit: no_entries_left(&self.limits) });
        }
        if let Some(limit) = self.beyond_quota(session, new.entries().saturating_sub(had), quota) {
            return Reply::Published(Published::LimitReached { limit });
        }
        self.sessions.refund(session, had);
        self.sessions.charge(session, new.entries());
        let (table, mut context) = self.table_and_context();
        let value = new.value.clone();
        table.publish(context.op, session, &name, new);
        context.report_change(&name, |_| LockChange::Published { session, token, value });
        Reply::Published(Published::Done)
    }
}
