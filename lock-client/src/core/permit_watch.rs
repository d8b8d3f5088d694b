//! Watching the semaphores with a common prefix; see [`follower`](crate::core::follower).

use std::collections::BTreeMap;

use lock_protocol::{FencingToken, LockName, PermitEntry, PermitEvent};

use crate::core::follower::{Follower, Watched};

/// A semaphore with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SemaphoreEntry {
    /// Name of the semaphore.
    pub name: LockName,
    /// Holders, ordered by fencing token.
    pub holders: Vec<PermitEntry>,
    /// Waiters, in queue order.
    pub waiters: Vec<PermitEntry>,
}

impl SemaphoreEntry {
    /// Returns the holders' combined weight.
    pub fn used(&self) -> u64 {
        self.holders.iter().map(|permit| u64::from(permit.size.weight())).sum()
    }

    pub(crate) fn unused(name: LockName) -> Self {
        SemaphoreEntry { name, holders: Vec::new(), waiters: Vec::new() }
    }

    /// Groups permits that are ordered by name and token.
    pub(crate) fn group(permits: impl IntoIterator<Item = PermitEntry>) -> Vec<SemaphoreEntry> {
        let mut semaphores: Vec<SemaphoreEntry> = Vec::new();
        for permit in permits {
            let mut semaphore = semaphores
                .pop_if(|last| last.name == permit.name)
                .unwrap_or_else(|| SemaphoreEntry::unused(permit.name.clone()));
            if permit.slot.is_some() { &mut semaphore.holders } else { &mut semaphore.waiters }.push(permit);
            semaphores.push(semaphore);
        }
        semaphores
    }
}

/// An event from a semaphore watch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SemaphoreEvent {
    /// The current state, which replaces everything reported so far. It is sent first, and again
    /// whenever changes were missed.
    State {
        /// The op number at that moment. Later changes have higher op numbers.
        op: u64,
        /// The semaphores that have holders or waiters, sorted by name.
        semaphores: Vec<SemaphoreEntry>,
    },
    /// The next change.
    Change(PermitEvent),
    /// See [`crate::WatchEvent::Silent`].
    Silent,
    /// See [`crate::WatchEvent::Resumed`].
    Resumed,
}

/// A watch on semaphores.
pub(crate) type PermitWatching = Follower<WatchedPermits>;

/// The permits that a watch has read.
#[derive(Debug, Default)]
pub(crate) struct WatchedPermits(BTreeMap<(LockName, FencingToken), PermitEntry>);

impl Watched for WatchedPermits {
    type Key = (LockName, FencingToken);
    type Entry = PermitEntry;
    type Change = PermitEvent;
    type Event = SemaphoreEvent;

    const SILENT: SemaphoreEvent = SemaphoreEvent::Silent;
    const RESUMED: SemaphoreEvent = SemaphoreEvent::Resumed;
    const CHANGED: fn(PermitEvent) -> SemaphoreEvent = SemaphoreEvent::Change;

    fn add(&mut self, permit: PermitEntry) -> Self::Key {
        let key = (permit.name.clone(), permit.token);
        self.0.insert(key.clone(), permit);
        key
    }

    fn locate(event: &PermitEvent) -> (u64, Self::Key) {
        (event.op, (event.permit.name.clone(), event.permit.token))
    }

    fn change(&mut self, event: PermitEvent) {
        if event.change.is_end() {
            let (_, key) = Self::locate(&event);
            self.0.remove(&key);
        } else {
            self.add(event.permit);
        }
    }

    fn into_event(self, op: u64) -> SemaphoreEvent {
        SemaphoreEvent::State { op, semaphores: SemaphoreEntry::group(self.0.into_values()) }
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{PermitChange, PermitSize, SessionId, WatchPosition};

    use super::*;
    use crate::core::follower::Question;

    fn permit(name: &str, token: u64, slot: Option<u32>) -> PermitEntry {
        PermitEntry {
            name: LockName::new(name).expect("a name"),
            token: FencingToken(token),
            session: SessionId(1),
            client: String::new(),
            host: String::new(),
            pid: 0,
            size: PermitSize::new(1, 1).expect("a size"),
            slot,
            since_ms: 0,
            blocked_ms: None,
        }
    }

    #[test]
    fn l26_pages_from_different_ops_merge_into_the_latest_state_and_missed_changes_force_a_reread() {
        let at = |next| WatchPosition { watch: 7, next };
        let event = |op, change, permit| PermitEvent { op, change, permit };
        let mut watching = PermitWatching::new(String::new());
        watching.on_page(10, vec![permit("a", 2, Some(0)), permit("a", 3, None)], true, Some(at(0)));
        watching.on_silence();
        watching.on_page(20, vec![permit("b", 12, Some(0))], false, Some(at(4)));
        assert!(matches!(watching.question(), Question::Fetch(fetch) if fetch.position == at(0)));
        let later = event(21, PermitChange::Released, permit("b", 12, Some(0)));
        let events = vec![
            event(11, PermitChange::Released, permit("a", 2, Some(0))),
            event(11, PermitChange::Granted, permit("a", 3, Some(0))),
            event(12, PermitChange::Waiting, permit("b", 12, None)),
            later.clone(),
        ];
        watching.on_changes(events, at(5));
        let semaphores = SemaphoreEntry::group([permit("a", 3, Some(0)), permit("b", 12, Some(0))]);
        let state = SemaphoreEvent::State { op: 20, semaphores };
        let reported: Vec<_> = std::iter::from_fn(|| watching.next_event()).collect();
        assert_eq!(reported, [SemaphoreEvent::Silent, state, SemaphoreEvent::Change(later), SemaphoreEvent::Resumed]);

        watching.read_again();
        assert!(matches!(watching.question(), Question::Read(None)));
        watching.on_page(30, Vec::new(), false, Some(at(0)));
        assert_eq!(watching.next_event(), Some(SemaphoreEvent::State { op: 30, semaphores: Vec::new() }));
    }
}
