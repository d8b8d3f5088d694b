//! What the watches do not report about a holder: its reservation, what it is waiting for, and whether an operator has
//! taken its lock away.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use lock_client::reservation::Reservation;
use lock_client::{LockName, Operator, QueryError, Resource, SessionId, WaitGraph};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{blockers, listed};

/// How long a lock counts as shown after a search has returned it. The page repeats its search every second.
const SHOWN_FOR: Duration = Duration::from_secs(5);
/// Maximum number of locks that count as shown, which is four pages.
const SHOWN_MAX: usize = 200;
/// Maximum number of shown locks to query per refresh. Each query is an op in the cluster's log.
const QUERIES_PER_REFRESH_MAX: usize = 5;

#[derive(Default)]
pub(super) struct HolderFacts {
    graph: WaitGraph,
    /// Keyed by the session that holds the lock or permit. That is the reservation's own id, unless the lock is
    /// borrowed.
    reservations: BTreeMap<SessionId, Vec<Reservation>>,
    /// See [`blockers::forced_holders`]. Covers the [`ShownLocks`], as of the last time each was queried.
    forced: BTreeMap<LockName, BTreeMap<SessionId, u64>>,
}

impl HolderFacts {
    /// Also returns the number of rows read.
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
        facts.forced = shown.read_forced(reader, prefixes).await;

        let parties: usize = facts.graph.queues().iter().map(|queue| queue.holders.len() + queue.waiters.len()).sum();
        let rows = parties + facts.reservations.len();
        Ok((facts, rows))
    }

    /// The reservation that this holder of `name` is, or has borrowed.
    pub(super) fn reservation(&self, name: &LockName, holder: SessionId) -> Option<&Reservation> {
        self.reservations.get(&holder)?.iter().find(|reservation| reservation.name == *name)
    }

    /// After a forced release, how long the holder can still block a lock.
    fn blocked_ms(&self, resource: &Resource, holder: SessionId) -> Option<u64> {
        // A session can hold several permits, so the session id does not identify a permit.
        let Resource::Lock(name) = resource else { return None };
        // The graph is up to date, but only contains resources that someone is waiting for.
        if let Some(queue) = self.graph.queue(resource) {
            return queue.holders.iter().find(|party| party.session == holder)?.blocked_ms;
        }
        self.forced.get(name)?.get(&holder).copied()
    }

    /// Adds the fields `reservation`, `blocked_ms` and `waits_for` to a holder in a row, where they apply.
    pub(super) fn describe(&self, resource: &Resource, holder: SessionId, fields: &mut Value) {
        let name = resource.name();
        if let Some(reservation) = self.reservation(name, holder) {
            fields["reservation"] = listed::reservation(reservation);
        }
        if let Some(blocked_ms) = self.blocked_ms(resource, holder) {
            fields["blocked_ms"] = json!(blocked_ms);
        }
        // The graph can be older than the row, in which case it still contains the wait that this grant ended.
        if let Some((queue, _)) = self.graph.waits_of(holder).find(|(queue, _)| queue.resource.name() != name) {
            fields["waits_for"] = json!({ "kind": queue.resource.kind(), "name": queue.resource.name() });
        }
    }
}

/// The locks that recent searches have returned.
///
/// For a lock without waiters, the cluster only reports a pending forced release when asked about that specific name,
/// so the service queries the locks that someone is looking at, a few at a time.
#[derive(Default)]
pub(super) struct ShownLocks(Mutex<BTreeMap<LockName, ShownLock>>);

struct ShownLock {
    last_shown_at: Instant,
    /// `None` until the first query.
    last_queried_at: Option<Instant>,
    /// The latest result.
    forced: BTreeMap<SessionId, u64>,
}

impl ShownLocks {
    pub(super) fn add(&self, name: &LockName) {
        let mut locks = self.0.lock();
        if let Some(lock) = locks.get_mut(name) {
            lock.last_shown_at = Instant::now();
        } else if locks.len() < SHOWN_MAX {
            locks.insert(
                name.clone(),
                ShownLock { last_shown_at: Instant::now(), last_queried_at: None, forced: BTreeMap::new() },
            );
        }
    }

    /// Sends the next batch of queries, and returns the latest result for each lock. A failed query clears its result.
    async fn read_forced(
        &self,
        reader: &Operator,
        prefixes: &[String],
    ) -> BTreeMap<LockName, BTreeMap<SessionId, u64>> {
        let names = self.next_locks_to_query(prefixes);
        let answers = join_all(names.iter().map(|name| blockers::forced_holders(reader, name))).await;
        let mut locks = self.0.lock();
        for (name, answer) in names.iter().zip(answers) {
            if let Some(lock) = locks.get_mut(name) {
                lock.last_queried_at = Some(Instant::now());
                lock.forced = answer.unwrap_or_default();
            }
        }
        locks.iter().map(|(name, lock)| (name.clone(), lock.forced.clone())).collect()
    }

    /// The locks with the oldest results, plus all that were forced, because their mark must be removed as soon as it
    /// is out of date.
    fn next_locks_to_query(&self, prefixes: &[String]) -> Vec<LockName> {
        let mut locks = self.0.lock();
        locks.retain(|name, lock| {
            lock.last_shown_at.elapsed() < SHOWN_FOR && prefixes.iter().any(|prefix| name.as_str().starts_with(prefix))
        });
        let (forced, mut others): (Vec<_>, Vec<_>) = locks.iter().partition(|(_, lock)| !lock.forced.is_empty());
        others.sort_by_key(|(_, lock)| lock.last_queried_at);
        others.truncate(QUERIES_PER_REFRESH_MAX);
        forced.into_iter().chain(others).map(|(name, _)| name.clone()).collect()
    }
}
