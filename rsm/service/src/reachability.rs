//! Which other members can be reached, for status, metrics and alerts.
//!
//! A view lists the members that count for commits, and a member that dies stays in it, so the view alone cannot tell
//! an operator that a member is gone. This module infers that from the traffic that this member receives. Another
//! member is unreachable if, for [`UNREACHABLE_AFTER`],
//!
//! - its store had no connection to this member, or
//! - this member is primary, waited for an acknowledgement from the other one, and received none.
//!
//! The second rule detects a hung process or a network that drops packets. It works only while ops are being executed,
//! which is whenever a client has a session. The replication protocol does not use any of this.

use std::collections::BTreeMap;
use std::time::Duration;

use rsm::{Incarnation, MemberId};

/// How long a member can be silent before it counts as unreachable. Longer than a restart usually
/// takes.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(10);

/// A member's store. A member that has lost its store comes back with a different one.
type Store = (MemberId, Incarnation);

/// What has been received from the other members. Times are relative to when this member started.
#[derive(Debug, Default)]
pub(crate) struct Reachability {
    connections: BTreeMap<Store, Connections>,
    pending_acks: BTreeMap<MemberId, PendingAck>,
}

#[derive(Debug, Default)]
struct Connections {
    open: usize,
    /// When the last one was closed.
    last_closed_at: Duration,
}

/// A member has not acknowledged the end of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PendingAck {
    /// Last op that it has acknowledged.
    acked_op: u64,
    /// When that op last changed.
    since: Duration,
}

impl Reachability {
    /// A store opened a connection to this member.
    pub(crate) fn on_connected(&mut self, store: Store) {
        self.connections.entry(store).or_default().open += 1;
    }

    /// One of the store's connections was closed.
    pub(crate) fn on_disconnected(&mut self, now: Duration, store: Store) {
        if let Some(connections) = self.connections.get_mut(&store) {
            connections.open = connections.open.saturating_sub(1);
            connections.last_closed_at = now;
        }
        // A store without an entry also counts as unreachable, so the entries of replaced stores can be removed.
        self.connections
            .retain(|_, other| other.open > 0 || now.saturating_sub(other.last_closed_at) < UNREACHABLE_AFTER);
    }

    /// Records the last op that each other member has acknowledged. `acked_ops` is empty if this member is not the
    /// primary.
    pub(crate) fn on_acknowledged(&mut self, now: Duration, last_op: u64, acked_ops: &BTreeMap<MemberId, u64>) {
        let owed = acked_ops.iter().filter(|(_, acked_op)| **acked_op < last_op).map(|(&member, &acked_op)| {
            let before = self.pending_acks.get(&member).filter(|before| before.acked_op == acked_op);
            (member, before.copied().unwrap_or(PendingAck { acked_op, since: now }))
        });
        self.pending_acks = owed.collect();
    }

    /// Whether the store's process can be reached. Always true for the first [`UNREACHABLE_AFTER`] after startup.
    pub(crate) fn is_reachable(&self, now: Duration, store: Store) -> bool {
        let is_recent = |since: Duration| now.saturating_sub(since) < UNREACHABLE_AFTER;
        let is_connected = match self.connections.get(&store) {
            Some(connections) => connections.open > 0 || is_recent(connections.last_closed_at),
            None => is_recent(Duration::ZERO),
        };
        is_connected && self.pending_acks.get(&store.0).is_none_or(|owed| is_recent(owed.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: Store = (MemberId(2), Incarnation(7));

    fn seconds(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_member_whose_connection_closed_is_unreachable_after_ten_seconds() {
        let mut reachability = Reachability::default();
        reachability.on_connected(STORE);
        assert!(reachability.is_reachable(seconds(100), STORE));
        reachability.on_disconnected(seconds(100), STORE);
        assert!(reachability.is_reachable(seconds(109), STORE));
        assert!(!reachability.is_reachable(seconds(110), STORE));
        reachability.on_connected(STORE);
        assert!(reachability.is_reachable(seconds(111), STORE), "it came back");
        assert!(
            !reachability.is_reachable(seconds(111), (STORE.0, Incarnation(8))),
            "another store of the same member"
        );
    }

    #[test]
    fn a_member_that_never_connected_is_unreachable_ten_seconds_after_the_start() {
        let reachability = Reachability::default();
        assert!(reachability.is_reachable(seconds(9), STORE));
        assert!(!reachability.is_reachable(seconds(10), STORE));
    }

    #[test]
    fn a_connected_member_that_stops_acknowledging_is_unreachable_after_ten_seconds() {
        let mut reachability = Reachability::default();
        reachability.on_connected(STORE);
        let mut look = |now, last_op, acked_op| {
            reachability.on_acknowledged(seconds(now), last_op, &BTreeMap::from([(STORE.0, acked_op)]));
            reachability.is_reachable(seconds(now), STORE)
        };
        assert!(look(100, 5, 5));
        assert!(look(200, 9, 5), "it has just fallen behind");
        assert!(look(209, 20, 5));
        assert!(!look(210, 21, 5));
        assert!(look(211, 30, 21), "it acknowledges again");
        assert!(look(221, 40, 22), "it is always behind, and always acknowledges more");
    }

    #[test]
    fn a_stepped_down_primary_waits_for_no_acknowledgement() {
        let mut reachability = Reachability::default();
        reachability.on_connected(STORE);
        reachability.on_acknowledged(seconds(100), 9, &BTreeMap::from([(STORE.0, 5)]));
        reachability.on_acknowledged(seconds(101), 9, &BTreeMap::new());
        assert!(reachability.is_reachable(seconds(200), STORE));
    }

    #[test]
    fn stores_that_were_replaced_are_forgotten() {
        let mut reachability = Reachability::default();
        for incarnation in 0..100 {
            let store = (STORE.0, Incarnation(incarnation));
            reachability.on_connected(store);
            reachability.on_disconnected(seconds(20 * u64::try_from(incarnation).expect("small")), store);
        }
        assert_eq!(reachability.connections.len(), 1);
    }
}
