//! Each client identity's resource usage and quotas (L37).
//!
//! The op that opens a session or stores a mark specifies its owner, and the counts are derived from the sessions and
//! marks. Quotas are not part of the state: the primary reads them from its access rules and includes them in every op
//! that can consume something, so all members reject the same ops.
//!
//! Remembered outcomes do not count against a quota, because an application cannot predict them.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use lock_protocol::phrases::QUOTA;
use lock_protocol::{Amounts, Command, Outcome, SessionId};

use super::Machine;
use super::limits::{PERMIT_ENTRIES, acquire_cost};

/// A client identity. Empty if the op did not specify one.
pub(super) type Owner = Arc<str>;

/// The usage of every owner that uses anything. Watches are not part of the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Owners(BTreeMap<Owner, Amounts<u64>>);

impl Owners {
    pub(super) fn of(&self, owner: &str) -> Amounts<u64> {
        self.0.get(owner).copied().unwrap_or_default()
    }

    /// Returns the name in an allocation shared by all of this owner's sessions and marks.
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

/// The message for an exceeded quota. `key` is the quota's name in the access rules.
pub(crate) fn quota_reached(key: &str, most: u64, owner: &str) -> String {
    match owner {
        "" => format!("{QUOTA}{key} = {most} of this client is used up"),
        _ => format!("{QUOTA}{key} = {most} of the client {owner} is used up"),
    }
}

impl Machine {
    /// From here on, marks have their own budget, and each session has its own tick cap.
    pub(super) fn enable_teams(&mut self) {
        self.enable_permits();
        self.sessions.entries.subtract(self.entries_of_marks());
        self.has_teams_enabled = true;
    }

    /// The name, usage and limit of each table in the state.
    pub fn resources(&self) -> [(&'static str, u64, u64); 3] {
        [
            ("sessions", self.session_count() as u64, self.limits.sessions),
            ("lock_entries", self.sessions.entries.get(), self.limits.entries),
            ("marks", self.mark_count() as u64, self.limits.marks()),
        ]
    }

    /// The identities after this one that use anything, sorted by name. Their watch counts are 0.
    pub fn usage(&self, after: Option<&str>) -> impl Iterator<Item = (&str, Amounts<u64>)> {
        let owners = self.sessions.owners.0.range::<str, _>((after.map_or(Unbounded, Excluded), Unbounded));
        owners.map(|(owner, used)| (&**owner, *used))
    }

    pub(crate) fn lock_entries_of(&self, owner: &str) -> u64 {
        self.sessions.owners.of(owner).lock_entries
    }

    /// The refusal for a session that needs more lock entries, or `None` if its owner has room for them.
    pub(super) fn check_entry_quota(&self, session: SessionId, more: u64, most: Option<u64>) -> Option<String> {
        let most = most?;
        let entry = self.sessions.get(session)?;
        // Sessions without an owner can belong to different clients.
        let is_alone = entry.owner.is_empty();
        let used = if is_alone { entry.entries } else { self.sessions.owners.of(&entry.owner).lock_entries };
        (more > 0 && used + more > most).then(|| quota_reached("lock-entries", most, &entry.owner))
    }

    /// The refusal for an acquire that does not fit in a quota of `most` lock entries.
    pub(super) fn check_acquire_quota(&self, session: SessionId, command: &Command, most: u64) -> Option<Outcome> {
        let more = match command {
            // The session gets `AlreadyHeld`, which uses no entries.
            Command::Acquire { name, .. } if self.sessions.get(session)?.held.contains(name) => 0,
            Command::Acquire { name, mode } => acquire_cost(self.table.must_queue(name, *mode)),
            Command::AcquireAll { set } => {
                // A lock set that has to wait for one lock waits in the queues of all its locks (L19).
                let must_queue = set.iter().any(|(name, mode)| self.table.must_queue(name, mode));
                set.len() as u64 * acquire_cost(must_queue)
            }
            Command::AcquirePermit { .. } => PERMIT_ENTRIES,
            _ => 0,
        };
        self.check_entry_quota(session, more, Some(most)).map(|limit| Outcome::LimitReached { limit })
    }

    /// Counts the lock entries and marks of a restored state, for the cluster and for each owner, since snapshots do
    /// not store these counts. Also builds the indexes of parked locks and reservations.
    pub(super) fn recount_usage(&mut self) {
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

    /// Indexes a restored state's parked locks and the sessions involved in a reservation, which also counts their lock
    /// entries.
    fn index_parked_and_reserved(&mut self) {
        let mut parked = Vec::new();
        let mut with_part = Vec::new();
        for (id, session) in self.sessions.iter() {
            // A session that is waiting for its ticket to be claimed holds only the parked lock.
            if session.has_ticket()
                && let Some(name) = session.held.first()
            {
                parked.push((id, name.clone()));
            }
            if session.participation.is_some() {
                with_part.push(id);
            }
        }

        for (id, name) in parked {
            self.sessions.add_parked(id, name);
        }
        for id in with_part {
            self.sessions.index_participant(id);
        }
    }
}
