//! What each client identity uses, and its quotas (L37).
//!
//! The op that opens a session or stores a mark names its owner. The counts are derived from the
//! sessions and marks. A quota is not part of the state: the primary reads it from its access rules and
//! puts it into each op that can take something. So all members refuse the same ops.
//!
//! Remembered outcomes do not count for a quota, because a program cannot predict them.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use lock_protocol::phrases::QUOTA;
use lock_protocol::{Amounts, Command, Outcome, SessionId};

use super::Machine;
use super::limits::{PERMIT_ENTRIES, entries_of_acquire};

/// A client identity. Empty if the op named none.
pub(super) type Owner = Arc<str>;

/// The use of all owners that use something. Watches are not part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners(BTreeMap<Owner, Amounts<u64>>);

impl Owners {
    pub(super) fn of(&self, owner: &str) -> Amounts<u64> {
        self.0.get(owner).copied().unwrap_or_default()
    }

    /// The name in an allocation that all sessions and marks of this owner share.
    pub(super) fn shared(&self, owner: &str) -> Owner {
        self.0.get_key_value(owner).map_or_else(|| owner.into(), |(shared, _)| Arc::clone(shared))
    }

    pub(super) fn change(&mut self, owner: &Owner, change: impl FnOnce(&mut Amounts<u64>)) {
        let used = match self.0.get_mut(owner) {
            Some(used) => used,
            None => self.0.entry(Arc::clone(owner)).or_default(),
        };
        change(used);
        if *used == Amounts::default() {
            self.0.remove(owner);
        }
    }
}

/// The text of a refusal. `key` names the quota as the access rules do.
pub(crate) fn quota_reached(key: &str, most: u64, owner: &str) -> String {
    match owner {
        "" => format!("{QUOTA}{key} = {most} of this client is used up"),
        _ => format!("{QUOTA}{key} = {most} of the client {owner} is used up"),
    }
}

impl Machine {
    /// From here on, marks have a budget of their own, and each session has its own cap on a tick.
    pub(super) fn enable_teams(&mut self) {
        self.enable_permits();
        self.sessions.entries.subtract(self.entries_of_marks());
        self.has_teams_enabled = true;
    }

    /// Name, use and limit of each table of the state.
    pub fn resources(&self) -> [(&'static str, u64, u64); 3] {
        [
            ("sessions", self.session_count() as u64, self.limits.sessions),
            ("lock_entries", self.sessions.entries.get(), self.limits.entries),
            ("marks", self.mark_count() as u64, self.limits.marks()),
        ]
    }

    /// The identities behind this one that use something, by name. Their watches are 0.
    pub fn usage(&self, after: Option<&str>) -> impl Iterator<Item = (&str, Amounts<u64>)> {
        let owners = self.sessions.owners.0.range::<str, _>((after.map_or(Unbounded, Excluded), Unbounded));
        owners.map(|(owner, used)| (&**owner, *used))
    }

    pub(crate) fn lock_entries_of(&self, owner: &str) -> u64 {
        self.sessions.owners.of(owner).lock_entries
    }

    /// The refusal of more lock entries for a session. `None` if its owner has room for them.
    pub(super) fn beyond_quota(&self, session: SessionId, more: u64, most: Option<u64>) -> Option<String> {
        let most = most?;
        let entry = self.sessions.get(session)?;
        // Sessions without an owner can belong to different clients.
        let is_alone = entry.owner.is_empty();
        let used = if is_alone { entry.entries } else { self.sessions.owners.of(&entry.owner).lock_entries };
        (more > 0 && used + more > most).then(|| quota_reached("lock-entries", most, &entry.owner))
    }

    /// The refusal of an acquire that does not fit into a quota of `most` lock entries.
    pub(super) fn refusal_by_quota(&self, session: SessionId, command: &Command, most: u64) -> Option<Outcome> {
        let more = match command {
            // The session gets `AlreadyHeld`, which takes nothing.
            Command::Acquire { name, .. } if self.sessions.get(session)?.held.contains(name) => 0,
            Command::Acquire { name, mode } => entries_of_acquire(self.table.must_queue(name, *mode)),
            Command::AcquireAll { set } => {
                // A lock set that has to wait for one lock waits in the queues of all its locks (L19).
                let must_queue = set.iter().any(|(name, mode)| self.table.must_queue(name, mode));
                set.len() as u64 * entries_of_acquire(must_queue)
            }
            Command::AcquirePermit { .. } => PERMIT_ENTRIES,
            _ => 0,
        };
        self.beyond_quota(session, more, Some(most)).map(|limit| Outcome::LimitReached { limit })
    }

    /// Counts the lock entries and marks of a restored state, for the cluster and for each owner. Snapshots do not
    /// store these counts. It also builds the indexes of parked locks and reservations.
    pub(super) fn count_use(&mut self) {
        // This sets the cluster's count from the held locks, the waits and the outcomes. The other steps add to it.
        self.sessions.count_entries(self.entries_of_marks());

        for (_, lock) in self.table.from(Unbounded) {
            for grant in lock.holders() {
                if let Some(value) = lock.value(grant.session) {
                    self.sessions.charge(grant.session, value.entries());
                }
            }
        }
        self.index_parked_and_reserved();
        for (_, permit) in self.semaphores.permits.iter() {
            self.sessions.charge(permit.session, PERMIT_ENTRIES);
        }
        for (_, stored) in self.marks.by_name.iter() {
            self.sessions.owners.change(&stored.run.owner, |used| used.marks += 1);
        }
    }

    /// Indexes the parked locks of a restored state, and the sessions that have a part in a reservation. That also
    /// counts their lock entries.
    fn index_parked_and_reserved(&mut self) {
        let mut parked = Vec::new();
        let mut with_part = Vec::new();
        for (id, session) in self.sessions.iter() {
            // A session that waits for the claim of a ticket holds only the parked lock.
            if session.has_ticket()
                && let Some(name) = session.held.first()
            {
                parked.push((id, name.clone()));
            }
            if session.part.is_some() {
                with_part.push(id);
            }
        }

        for (id, name) in parked {
            self.sessions.add_parked(id, name);
        }
        for id in with_part {
            self.sessions.add_part(id);
        }
    }
}
