//! What the watches do not report about a holder: its reservation, what it is waiting for, and whether an operator has
//! taken its lock away.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::try_join_all;
use lock_client::reservation::Reservation;
use lock_client::{LockName, Operator, QueryError, SessionId, WaitGraph};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{blockers, listed};

/// How long a lock counts as shown after a search has returned it. The page repeats its search every second.
const SHOWN_FOR: Duration = Duration::from_secs(5);
/// Most locks that count as shown, which is four pages. Each one costs a query in each reading.
const SHOWN_MAX: usize = 200;

#[derive(Default)]
pub(super) struct HolderFacts {
    graph: WaitGraph,
    /// By the session that holds the lock or permit. That is the reservation's own id, unless the lock is borrowed.
    reservations: BTreeMap<SessionId, Vec<Reservation>>,
    /// See [`blockers::forced_holders`]. It covers only the [`ShownLocks`].
    forced: BTreeMap<LockName, BTreeMap<SessionId, u64>>,
}

impl HolderFacts {
    /// Also returns the number of rows that it has read.
    pub(super) async fn read(
        reader: &Operator,
        prefixes: &[String],
        shown: &ShownLocks,
    ) -> Result<(Self, usize), QueryError> {
        let mut facts = HolderFacts { graph: reader.wait_graph_among(prefixes).await?, ..HolderFacts::default() };
        for prefix in prefixes {
            for reservation in reader.reservations(prefix).await? {
                let holder = reservation.borrower.unwrap_or(reservation.id);
                facts.reservations.entry(holder).or_default().push(reservation);
            }
        }
        let names = shown.within(prefixes);
        let forced = try_join_all(names.iter().map(|name| blockers::forced_holders(reader, name))).await?;
        facts.forced = names.into_iter().zip(forced).collect();

        let parties: usize = facts.graph.queues().iter().map(|queue| queue.holders.len() + queue.waiters.len()).sum();
        let rows = parties + facts.reservations.len();
        Ok((facts, rows))
    }

    /// The reservation that this holder of `name` is, or has borrowed.
    pub(super) fn reservation(&self, name: &LockName, holder: SessionId) -> Option<&Reservation> {
        self.reservations.get(&holder)?.iter().find(|reservation| reservation.name == *name)
    }

    /// Adds the fields `reservation`, `blocked_ms` and `waits_for` to a holder in a row, where they apply.
    pub(super) fn describe(&self, name: &LockName, holder: SessionId, fields: &mut Value) {
        if let Some(reservation) = self.reservation(name, holder) {
            fields["reservation"] = listed::reservation(reservation);
        }
        if let Some(blocked_ms) = self.forced.get(name).and_then(|forced| forced.get(&holder)) {
            fields["blocked_ms"] = json!(blocked_ms);
        }
        // The graph can be older than the row, and then still has the wait that this grant has ended.
        if let Some((queue, _)) = self.graph.waits_of(holder).find(|(queue, _)| queue.resource.name() != name) {
            fields["waits_for"] = json!({ "kind": queue.resource.kind(), "name": queue.resource.name() });
        }
    }
}

/// The locks that recent searches have returned, each with the time of the last such search.
///
/// The cluster reports a pending forced release only for one name at a time, so the service asks about just those locks
/// that someone is looking at.
#[derive(Default)]
pub(super) struct ShownLocks(Mutex<BTreeMap<LockName, Instant>>);

impl ShownLocks {
    pub(super) fn add(&self, name: &LockName) {
        let mut shown = self.0.lock();
        if shown.len() < SHOWN_MAX || shown.contains_key(name) {
            shown.insert(name.clone(), Instant::now());
        }
    }

    /// The locks that are still shown, and that the service may still list.
    fn within(&self, prefixes: &[String]) -> Vec<LockName> {
        let mut shown = self.0.lock();
        shown.retain(|name, at| {
            at.elapsed() < SHOWN_FOR && prefixes.iter().any(|prefix| name.as_str().starts_with(prefix))
        });
        shown.keys().cloned().collect()
    }
}
