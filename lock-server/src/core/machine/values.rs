//! Values that holders publish with their locks (L27).
//!
//! A value belongs to a grant and ends with it, and an upgrade begins a new grant. The client numbers its values in
//! increasing order, so a repeated or late request changes nothing.

use lock_protocol::{LockChange, LockValue, Publish, Published};
use serde::{Deserialize, Serialize};

use super::Machine;
use super::op::Reply;
use super::requests::no_entries_left;

/// Number of value bytes that count as one lock entry.
const ENTRY_BYTES: usize = 256;

/// A published value. Its encoding is part of the snapshot format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct GrantValue {
    pub(super) number: u64,
    pub(super) value: LockValue,
}

impl GrantValue {
    /// The value's cost in lock entries: one for its slot in the lock, plus more for its text.
    pub(super) fn entries(&self) -> u64 {
        1 + self.value.as_str().len().div_ceil(ENTRY_BYTES) as u64
    }
}

impl Machine {
    /// Whether any session has ever tried to publish a value, or permits are enabled. From then on, snapshots use a
    /// format that versions without value support cannot read.
    pub fn has_published(&self) -> bool {
        self.has_published
    }

    /// Sets the value of a grant and notifies the watchers.
    ///
    /// Memory is limited in lock entries, where a held lock counts as one. The value must fit within the cluster's
    /// limit and within `quota`, the limit for the session's identity.
    pub(super) fn on_publish(&mut self, publish: Publish, quota: Option<u64>) -> Reply {
        // The flag records that the log has contained this op, whether or not it succeeds. The primary only submits the
        // op if all members support values, so all of them can read the snapshot format that the flag selects.
        self.has_published = true;
        let Publish { session, name, token, number, value } = publish;

        // A grant can stay in the table after its session has ended or it has been forcibly released.
        let Some(lock) = self.table.get(&name) else { return Reply::Published(Published::NotHeld) };
        let has_grant = lock.holder(session).is_some_and(|grant| grant.token() == token);
        if !has_grant || !self.is_served(session) || self.forced(session, &name).is_some() {
            return Reply::Published(Published::NotHeld);
        }

        let old = lock.value(session);
        let is_repeated_or_late = old.is_some_and(|old| old.number >= number);
        if is_repeated_or_late {
            return Reply::Published(Published::Done);
        }

        // The new value replaces the old one, so only its growth needs room. A value that does not grow is accepted
        // even if the cluster is above its limit.
        let new = GrantValue { number, value };
        let old_entries = old.map_or(0, GrantValue::entries);
        let more_entries = new.entries().saturating_sub(old_entries);
        if more_entries > 0 && !self.has_room_for(more_entries) {
            return Reply::Published(Published::LimitReached { limit: no_entries_left(&self.limits) });
        }
        if let Some(limit) = self.check_entry_quota(session, more_entries, quota) {
            return Reply::Published(Published::LimitReached { limit });
        }

        self.sessions.refund(session, old_entries);
        self.sessions.charge(session, new.entries());
        let (table, mut context) = self.table_and_context();
        let value = new.value.clone();
        table.publish(context.op, session, &name, new);
        context.report_change(&name, |_| LockChange::Published { session, token, value });
        Reply::Published(Published::Done)
    }
}
