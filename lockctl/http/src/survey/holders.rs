//! What the watches do not report about a holder: its reservation, and what it is waiting for.

use std::collections::BTreeMap;

use lock_client::reservation::Reservation;
use lock_client::{LockName, Operator, QueryError, SessionId, WaitGraph};
use serde_json::{Value, json};

use crate::listed;

#[derive(Default)]
pub(super) struct HolderFacts {
    graph: WaitGraph,
    /// By the session that holds the lock or permit. That is the reservation's own id, unless the lock is borrowed.
    reservations: BTreeMap<SessionId, Vec<Reservation>>,
}

impl HolderFacts {
    /// Also returns the number of rows that it has read.
    pub(super) async fn read(reader: &Operator, prefixes: &[String]) -> Result<(Self, usize), QueryError> {
        let mut facts = HolderFacts { graph: reader.wait_graph_among(prefixes).await?, ..HolderFacts::default() };
        for prefix in prefixes {
            for reservation in reader.reservations(prefix).await? {
                let holder = reservation.borrower.unwrap_or(reservation.id);
                facts.reservations.entry(holder).or_default().push(reservation);
            }
        }
        let parties: usize = facts.graph.queues().iter().map(|queue| queue.holders.len() + queue.waiters.len()).sum();
        let rows = parties + facts.reservations.len();
        Ok((facts, rows))
    }

    /// The reservation that this holder of `name` is, or has borrowed.
    pub(super) fn reservation(&self, name: &LockName, holder: SessionId) -> Option<&Reservation> {
        self.reservations.get(&holder)?.iter().find(|reservation| reservation.name == *name)
    }

    /// Adds the fields `reservation` and `waits_for` to a holder in a row, where they apply.
    pub(super) fn describe(&self, name: &LockName, holder: SessionId, fields: &mut Value) {
        if let Some(reservation) = self.reservation(name, holder) {
            fields["reservation"] = listed::reservation(reservation);
        }
        // The graph can be older than the row, and then still has the wait that this grant has ended.
        if let Some((queue, _)) = self.graph.waits_of(holder).find(|(queue, _)| queue.resource.name() != name) {
            fields["waits_for"] = json!({ "kind": queue.resource.kind(), "name": queue.resource.name() });
        }
    }
}
