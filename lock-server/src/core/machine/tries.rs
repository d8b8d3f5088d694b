//! What the state can tell about a try-acquire before it joins a queue (L45).

use lock_protocol::{LockName, LockSet, Mode, SessionId};

use super::Machine;

/// Maximum number of holders that one call asks. If they have merely cached their locks, the try's acquire revokes
/// those, and its next call finds the remaining holders.
const HOLDERS_MAX: usize = 64;

impl Machine {
    /// Whether a reservation prevents the session from getting one of these locks.
    pub fn is_reserved_against(&self, session: SessionId, locks: &LockSet) -> bool {
        locks.iter().any(|(name, _)| !self.sessions.may_hold(session, name))
    }

    /// The other sessions whose grants conflict with these locks, each with the lock and the requested mode.
    pub fn conflicting_holders(&self, session: SessionId, locks: &LockSet) -> Vec<(SessionId, LockName, Mode)> {
        let mut rivals = Vec::new();
        for (name, mode) in locks.iter() {
            let Some(lock) = self.table.get(name) else { continue };
            // All holders of a lock have the same mode, so a compatible one ends the search.
            let conflicting = lock.holders().take_while(|grant| !grant.mode().is_compatible_with(mode));
            let others = conflicting.filter(|grant| grant.session != session).take(HOLDERS_MAX - rivals.len());
            rivals.extend(others.map(|grant| (grant.session, name.clone(), mode)));
        }
        rivals
    }
}
