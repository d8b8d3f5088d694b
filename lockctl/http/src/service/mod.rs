//! The I/O shell around the HTTP callers' sessions: the clock, their cluster sessions, and the tasks that acquire
//! locks.

mod reserving;
mod waiting;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};

pub use self::reserving::REQUEST_LEASE_MAX;
pub(crate) use self::waiting::{AcquireResult, TRY_WAIT};
use crate::cluster::{self, Callers, Cluster, ClusterSession, Held, SessionLink};
use crate::sessions::{Effect, SessionKey, Sessions, WaitId, Wanted};

/// Interval at which the service checks for expired leases.
pub(crate) const TICK: Duration = Duration::from_millis(100);

/// A task that acquires locks. Dropping it aborts the task and wakes the callers.
struct AcquireTask {
    task: AbortHandle,
    finished: watch::Sender<()>,
    callers: Callers,
}

impl Drop for AcquireTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// All of the service's state.
pub(crate) struct Service {
    me: Weak<Service>,
    started: Instant,
    sessions: Mutex<Sessions<Held>>,
    cluster_sessions: Mutex<BTreeMap<SessionKey, ClusterSession>>,
    acquiring: Mutex<BTreeMap<WaitId, AcquireTask>>,
    /// One permit for each reservation request that has a cluster session.
    reservation_permits: Semaphore,
    pub(crate) cluster: Arc<Cluster>,
}

impl Service {
    /// Starts the service, which keeps expiring sessions until it is dropped.
    pub(crate) fn start(cluster: Arc<Cluster>) -> Arc<Self> {
        let service = Arc::new_cyclic(|me| Service {
            me: Weak::clone(me),
            started: Instant::now(),
            sessions: Mutex::new(Sessions::new()),
            cluster_sessions: Mutex::default(),
            acquiring: Mutex::default(),
            reservation_permits: Semaphore::new(reserving::WAITING_REQUESTS_MAX),
            cluster,
        });
        let weak = Arc::downgrade(&service);
        drop(tokio::spawn(async move {
            while let Some(service) = weak.upgrade() {
                service.decide(Sessions::expire);
                // This task must not keep the service alive while it sleeps.
                drop(service);
                sleep(TICK).await;
            }
        }));
        service
    }

    /// Converts an instant to the time since the service started.
    pub(crate) fn time_of(&self, instant: std::time::Instant) -> Duration {
        Instant::from_std(instant).duration_since(self.started)
    }

    /// Reads the core's state.
    pub(crate) fn inspect<R>(&self, look: impl FnOnce(&Sessions<Held>) -> R) -> R {
        look(&self.sessions.lock())
    }

    /// Lets the core decide, and carries out its effects.
    pub(crate) fn decide<R>(&self, decide: impl FnOnce(&mut Sessions<Held>, Duration) -> R) -> R {
        let (result, effects) = {
            let mut sessions = self.sessions.lock();
            let result = decide(&mut sessions, self.started.elapsed());
            (result, sessions.take_effects())
        };
        for effect in effects {
            match effect {
                Effect::Open(key, mut new) => {
                    // The longer lease lets the caller's locks outlast an outage.
                    new.lease = new.lease.max(self.cluster.lease);
                    self.cluster_sessions.lock().insert(key, ClusterSession::open(Arc::clone(&self.cluster), new));
                }
                Effect::Acquire(id, wanted) => self.acquire_for(id, wanted),
                Effect::EndWait(id) => drop(self.acquiring.lock().remove(&id)),
                Effect::Release(held) => held.mark_unused(),
                Effect::End(key, ending, grants) => {
                    for held in &grants {
                        held.mark_unused();
                    }
                    if let Some(session) = self.cluster_sessions.lock().remove(&key) {
                        session.end(ending, grants);
                    }
                }
            }
        }
        result
    }

    /// Returns `None` if the session has ended.
    fn link(&self, key: SessionKey) -> Option<SessionLink> {
        self.cluster_sessions.lock().get(&key).map(ClusterSession::link)
    }

    fn acquire_for(&self, id: WaitId, wanted: Wanted) {
        let Some(link) = self.link(id.session) else { return };
        let service = Weak::clone(&self.me);
        let callers = Callers::default();
        let acquire = cluster::acquire(link, wanted, callers.clone());
        // Lock before spawning the task, so that the entry exists by the time the task finishes.
        let mut acquiring = self.acquiring.lock();
        let task = tokio::spawn(async move {
            let acquired = acquire.await;
            if let Some(service) = service.upgrade() {
                service.decide(|sessions, _| sessions.on_acquired(id, acquired));
            }
        });
        acquiring.insert(id, AcquireTask { task: task.abort_handle(), finished: watch::Sender::new(()), callers });
    }
}
