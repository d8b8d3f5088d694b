//! Watching the semaphores with a common prefix (L26).
//!
//! It works like the watch of locks in [`watch`](crate::core::watch): it reads the permits page by
//! page, applies the changes up to the op of the last page, and then reports the state.

use std::collections::{BTreeMap, VecDeque};

use lock_protocol::{
    FencingToken, FetchChanges, Listing, LockName, PermitChanges, PermitEntry, PermitEvent, WatchPosition,
};

use crate::core::watch::WAIT_MS;

/// A semaphore with its holders and waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SemaphoreEntry {
    /// Name of the semaphore.
    pub name: LockName,
    /// Holders, ordered by fencing token.
    pub holders: Vec<PermitEntry>,
    /// Waiters in the order of the queue.
    pub waiters: Vec<PermitEntry>,
}

impl SemaphoreEntry {
    /// Sum of the holders' weights.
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

/// What a watch of semaphores reports.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SemaphoreEvent {
    /// The current state. It replaces everything that the watch has reported before. It comes first,
    /// and again if changes were missed.
    State {
        /// Number of the op at that moment. Later changes have greater op numbers.
        op: u64,
        /// The semaphores that have holders or waiters, by name.
        semaphores: Vec<SemaphoreEntry>,
    },
    /// The next change.
    Change(PermitEvent),
    /// See [`crate::WatchEvent::Silent`].
    Silent,
    /// See [`crate::WatchEvent::Resumed`].
    Resumed,
}

/// The next question to the primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PermitQuestion {
    /// The answer goes to [`PermitWatching::on_page`].
    Read(Listing),
    /// The answer goes to [`PermitWatching::on_changes`].
    Fetch(FetchChanges),
}

type Key = (LockName, FencingToken);

fn key(permit: &PermitEntry) -> Key {
    (permit.name.clone(), permit.token)
}

/// The state before it is reported.
#[derive(Debug, Default)]
struct Unreported {
    permits: BTreeMap<Key, PermitEntry>,
    /// Last permit and op of each page, except for the last page.
    pages: Vec<(Key, u64)>,
    /// Op of the last page, once it is read.
    op: Option<u64>,
}

/// A watch of semaphores.
#[derive(Debug)]
pub(crate) struct PermitWatching {
    prefix: String,
    is_silent: bool,
    unreported: Option<Unreported>,
    /// `None` before the first page.
    position: Option<WatchPosition>,
    events: VecDeque<SemaphoreEvent>,
}

impl PermitWatching {
    pub(crate) fn new(prefix: &str) -> Self {
        let unreported = Some(Unreported::default());
        PermitWatching {
            prefix: prefix.to_owned(),
            is_silent: false,
            unreported,
            position: None,
            events: VecDeque::new(),
        }
    }

    /// No primary answers.
    pub(crate) fn on_silence(&mut self) {
        if !std::mem::replace(&mut self.is_silent, true) {
            self.events.push_back(SemaphoreEvent::Silent);
        }
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent
    }

    pub(crate) fn next_event(&mut self) -> Option<SemaphoreEvent> {
        self.events.pop_front()
    }

    pub(crate) fn question(&self) -> PermitQuestion {
        let prefix = self.prefix.clone();
        let reading = self.unreported.as_ref().filter(|state| state.op.is_none());
        match (reading, self.position) {
            (None, Some(position)) => {
                let wait_ms = if self.is_silent || self.unreported.is_some() { 0 } else { WAIT_MS };
                PermitQuestion::Fetch(FetchChanges { prefix, position, wait_ms })
            }
            _ => {
                let after = reading.and_then(|state| state.pages.last()).map(|(last, _)| last.clone());
                // Each page renews the watch, so that the server does not forget it before the last one.
                PermitQuestion::Read(Listing::Permits { prefix, after, watch: true })
            }
        }
    }

    pub(crate) fn on_page(&mut self, op: u64, permits: Vec<PermitEntry>, more: bool, position: WatchPosition) {
        let Some(state) = &mut self.unreported else { return };
        self.position.get_or_insert(position);
        match permits.last().filter(|_| more) {
            Some(last) => state.pages.push((key(last), op)),
            None => state.op = Some(op),
        }
        state.permits.extend(permits.into_iter().map(|permit| (key(&permit), permit)));
        if state.pages.is_empty() {
            self.report(op, Vec::new());
        }
    }

    pub(crate) fn on_changes(&mut self, changes: PermitChanges) {
        let PermitChanges::Next { events, position } = changes else {
            (self.unreported, self.position) = (Some(Unreported::default()), None);
            return;
        };
        self.position = Some(position);
        let Some(state) = &mut self.unreported else { return self.report(0, events) };
        let op = state.op.unwrap_or_default();
        let (earlier, later): (Vec<_>, Vec<_>) = events.into_iter().partition(|event| event.op <= op);
        let has_all = earlier.is_empty() || !later.is_empty();
        for event in earlier {
            let key = key(&event.permit);
            let page = state.pages.get(state.pages.partition_point(|(last, _)| *last < key));
            match page.is_some_and(|(_, read_op)| event.op > *read_op) {
                true if event.change.is_end() => drop(state.permits.remove(&key)),
                true => drop(state.permits.insert(key, event.permit)),
                false => {}
            }
        }
        if has_all {
            self.report(op, later);
        }
    }

    /// Reports the state at `op` if it is not reported yet, and then the changes.
    fn report(&mut self, op: u64, changes: Vec<PermitEvent>) {
        if let Some(state) = self.unreported.take() {
            self.events.push_back(SemaphoreEvent::State {
                op,
                semaphores: SemaphoreEntry::group(state.permits.into_values()),
            });
        }
        self.events.extend(changes.into_iter().map(SemaphoreEvent::Change));
        if std::mem::take(&mut self.is_silent) {
            self.events.push_back(SemaphoreEvent::Resumed);
        }
    }
}

#[cfg(test)]
mod tests {
    use lock_protocol::{PermitChange, PermitSize, SessionId};

    use super::*;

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
    fn l26_pages_of_different_ops_become_the_state_at_the_last_one_and_missed_changes_read_it_again() {
        let at = |next| WatchPosition { watch: 7, next };
        let event = |op, change, permit| PermitEvent { op, change, permit };
        let mut watching = PermitWatching::new("");
        watching.on_page(10, vec![permit("a", 2, Some(0)), permit("a", 3, None)], true, at(0));
        watching.on_silence();
        watching.on_page(20, vec![permit("b", 12, Some(0))], false, at(4));
        assert!(matches!(watching.question(), PermitQuestion::Fetch(fetch) if fetch.position == at(0)));
        let later = event(21, PermitChange::Released, permit("b", 12, Some(0)));
        let events = vec![
            event(11, PermitChange::Released, permit("a", 2, Some(0))),
            event(11, PermitChange::Granted, permit("a", 3, Some(0))),
            event(12, PermitChange::Waiting, permit("b", 12, None)),
            later.clone(),
        ];
        watching.on_changes(PermitChanges::Next { events, position: at(5) });
        let semaphores = SemaphoreEntry::group([permit("a", 3, Some(0)), permit("b", 12, Some(0))]);
        let state = SemaphoreEvent::State { op: 20, semaphores };
        let reported: Vec<_> = std::iter::from_fn(|| watching.next_event()).collect();
        assert_eq!(reported, [SemaphoreEvent::Silent, state, SemaphoreEvent::Change(later), SemaphoreEvent::Resumed]);

        watching.on_changes(PermitChanges::Lost);
        assert!(matches!(watching.question(), PermitQuestion::Read(Listing::Permits { after: None, .. })));
        watching.on_page(30, Vec::new(), false, at(0));
        assert_eq!(watching.next_event(), Some(SemaphoreEvent::State { op: 30, semaphores: Vec::new() }));
    }
}
