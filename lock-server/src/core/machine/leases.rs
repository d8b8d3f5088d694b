//! The lease durations in use.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use super::sessions::Session;

/// Number of sessions per lease duration, including dead ones: first client sessions, then parking sessions.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases([BTreeMap<Duration, usize>; 2]);

impl Leases {
    pub(super) fn add(&mut self, session: &Session) {
        *self.0[usize::from(session.is_parking)].entry(session.lease).or_default() += 1;
    }

    pub(super) fn remove(&mut self, session: &Session) {
        let Entry::Occupied(mut count) = self.0[usize::from(session.is_parking)].entry(session.lease) else { return };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
    }

    pub(super) fn shortest(&self) -> Option<Duration> {
        self.0.iter().filter_map(|counts| counts.keys().next()).min().copied()
    }

    pub(super) fn longest(&self) -> Option<Duration> {
        self.0.iter().filter_map(|counts| counts.keys().next_back()).max().copied()
    }

    pub(super) fn shortest_of_clients(&self) -> Option<Duration> {
        self.0[0].keys().next().copied()
    }
}
