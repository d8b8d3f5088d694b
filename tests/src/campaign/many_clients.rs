//! Many clients, each with its own connection and its own lock.
//!
//! They use up the primary's main-thread connections, so that later clients are assigned to a network thread. With TLS
//! they also request more locks than their quota allows, and must never exceed it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lock_client::{AcquireError, Builder, LockClient, LockGuard, Mode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::fleet::{DEADLINE, SharedReports};
use crate::lab::{Checked, Cluster, Failure};

/// More than the 12 connections that a member's main thread handles.
const CLIENTS: usize = 14;
/// The limit on lock entries for all these clients combined.
pub(super) const QUOTA: usize = 5;
/// How long a client holds its lock, and how long it then pauses.
const PAUSE: Duration = Duration::from_millis(400);

/// The running clients.
pub(super) struct ManyClients {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    has_quota: bool,
    reports: SharedReports,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The clients that have received an answer to an acquire.
    answered: BTreeSet<usize>,
    guards: BTreeMap<usize, LockGuard>,
    rejections: u64,
    is_ending: bool,
}

impl ManyClients {
    /// Returns once every client has been granted its lock or rejected. No client releases its lock before then, so the
    /// quota is reached.
    pub(super) async fn start(cluster: &Cluster, books: SharedReports) -> Checked<ManyClients> {
        let builder = cluster.client_with_quota()?.name("crowd").no_cache();
        let shared = Arc::new(Shared { has_quota: cluster.tls().is_some(), reports: books, state: Mutex::default() });
        let tasks = (0..CLIENTS).map(|number| Arc::clone(&shared).run_sessions(builder.clone(), number)).collect();
        let deadline = Instant::now() + DEADLINE;
        while !shared.all_are_answered() {
            if Instant::now() > deadline {
                return Err(Failure::Wrong(format!("the crowd is not served within {DEADLINE:?}")));
            }
            sleep(PAUSE / 10).await;
        }
        Ok(ManyClients { shared, tasks })
    }

    /// Closes all sessions, and returns how many acquires were rejected by the quota.
    pub(super) async fn end(self) -> Checked<u64> {
        self.shared.state().is_ending = true;
        let ended = tokio::time::timeout(DEADLINE, self.tasks.join_all()).await;
        ended.map_err(|_| Failure::Wrong(format!("the crowd does not finish within {DEADLINE:?}")))?;
        Ok(self.shared.state().rejections)
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn all_are_answered(&self) -> bool {
        self.state().answered.len() == CLIENTS
    }

    /// Opens one session after another.
    async fn run_sessions(self: Arc<Self>, builder: Builder, number: usize) {
        while !self.state().is_ending {
            let Ok(client) = builder.clone().connect().await else {
                sleep(PAUSE).await;
                continue;
            };
            if let Err(violation) = self.use_session(&client, number).await {
                self.reports.open().violation.get_or_insert(violation);
            }
            self.state().guards.remove(&number);
            // If the close is not confirmed, the session ends when its lease expires.
            drop(client.close().await);
        }
    }

    async fn use_session(&self, client: &LockClient, number: usize) -> Result<(), String> {
        while !self.state().is_ending {
            match client.acquire(format!("crowd/{}", client.session()), Mode::Exclusive).await {
                Err(AcquireError::SessionLost) => break,
                answer => self.record_answer(number, answer)?,
            }
            sleep(PAUSE).await;
            while !self.all_are_answered() {
                sleep(PAUSE).await;
            }
            self.state().guards.remove(&number);
            sleep(PAUSE).await;
        }
        Ok(())
    }

    fn record_answer(&self, number: usize, answer: Result<LockGuard, AcquireError>) -> Result<(), String> {
        let mut state = self.state();
        state.answered.insert(number);
        match answer {
            Ok(guard) => drop(state.guards.insert(number, guard)),
            Err(AcquireError::Limit(_)) if self.has_quota => state.rejections += 1,
            Err(other) => return Err(format!("an acquire of the crowd was answered '{other}'")),
        }
        if self.has_quota {
            check_quota(state.guards.values().filter(|guard| guard.is_valid()).count())?;
        }
        Ok(())
    }
}

fn check_quota(held: usize) -> Result<(), String> {
    if held > QUOTA { Err(format!("the crowd has {held} locks with a quota of {QUOTA}")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_lock_more_than_the_quota_is_detected() {
        assert_eq!(check_quota(QUOTA), Ok(()));
        assert!(check_quota(QUOTA + 1).is_err_and(|why| why.contains("locks with a quota of")));
    }
}
