//! The shell around the sessions of HTTP callers: clocks, guards, and the tasks that acquire locks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::future::try_join_all;
use lock_client::{LockName, QueryError, SessionId, WatchedLock};
use parking_lot::Mutex;
use tokio::sync::{broadcast, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, interval};

use crate::cluster::{Cluster, Held};
use crate::listed::{HolderOf, ListedLock};
use crate::requests::Acquire;
use crate::sessions::{Asked, Effect, HeldLock, Refusal, Sent, SessionKey, Sessions, WaitId, Wanted};

/// Interval at which the service looks for ended leases.
const TICK: Duration = Duration::from_millis(100);
/// Time that even a request without `wait` waits. It is enough for another client to release a lock
/// that it only has cached.
const TRY_WAIT: Duration = Duration::from_millis(250);
/// Longest additional wait for a lock that the cluster reports as free.
const FREE_WAIT: Duration = Duration::from_secs(5);
/// Most messages about changed callers that wait for one observer. An observer that misses some
/// gets the whole state again.
const NEWS_MAX: usize = 1024;
/// Answer while there is no session with the cluster.
pub(crate) const NOT_CONNECTED: &str = "the service is not connected to the cluster";

/// The result of a request for locks.
#[derive(Debug)]
pub(crate) enum Acquired {
    Held(Vec<HeldLock>),
    InUse(Vec<HolderOf>),
    Refused(Refusal),
    /// No primary answered.
    Unavailable(String),
}

/// A task that acquires locks. Its drop ends the task and wakes the callers.
struct Acquiring {
    task: AbortHandle,
    over: watch::Sender<()>,
}

impl Drop for Acquiring {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// All state of the service.
pub(crate) struct Service {
    me: Weak<Service>,
    started: Instant,
    sessions: Mutex<Sessions<Held>>,
    acquiring: Mutex<BTreeMap<WaitId, Acquiring>>,
    /// Locks whose callers have changed while the service kept holding them. The cluster does not
    /// report these changes.
    pub(crate) other_holders: broadcast::Sender<LockName>,
    pub(crate) cluster: Cluster,
}

impl Service {
    /// Starts the service. Until it is dropped, it ends sessions whose lease is over.
    pub(crate) fn start(cluster: Cluster) -> Arc<Self> {
        let service = Arc::new_cyclic(|me| Service {
            me: Weak::clone(me),
            started: Instant::now(),
            sessions: Mutex::new(Sessions::new()),
            acquiring: Mutex::new(BTreeMap::new()),
            other_holders: broadcast::Sender::new(NEWS_MAX),
            cluster,
        });
        let weak = Arc::downgrade(&service);
        drop(tokio::spawn(async move {
            let mut ticks = interval(TICK);
            while let Some(service) = weak.upgrade() {
                service.decide(Sessions::expire);
                drop(service);
                ticks.tick().await;
            }
        }));
        service
    }

    /// An instant as the time since the start of the service.
    pub(crate) fn time_of(&self, instant: std::time::Instant) -> Duration {
        Instant::from_std(instant).duration_since(self.started)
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
                Effect::Acquire(id, wanted) => self.acquire_for(id, wanted),
                Effect::Over(id) => drop(self.acquiring.lock().remove(&id)),
                Effect::Release(held) => held.release(),
                // An error means that there are no observers.
                Effect::OtherHolders(lock) => drop(self.other_holders.send(lock)),
            }
        }
        result
    }

    fn acquire_for(&self, id: WaitId, wanted: Wanted) {
        let (cluster, service) = (self.cluster.clone(), Weak::clone(&self.me));
        // Locked before the task starts, so that the entry exists when the task is done.
        let mut acquiring = self.acquiring.lock();
        let task = tokio::spawn(async move {
            let acquired = cluster.acquire(wanted).await;
            if let Some(service) = service.upgrade() {
                service.decide(|sessions, _| sessions.on_acquired(id, acquired));
            }
        });
        acquiring.insert(id, Acquiring { task: task.abort_handle(), over: watch::Sender::new(()) });
    }

    /// Acquires locks for a session, or reports their holders.
    pub(crate) async fn acquire(&self, key: SessionKey, sent: Sent, request: &Acquire) -> Acquired {
        let mut place = Place { service: self, keeps: request.wait.is_some(), id: None };
        let begun = Instant::now();
        let wait = request.wait.unwrap_or(TRY_WAIT);
        let mut deadline = begun + wait;
        let mut in_use = None;
        loop {
            let id = match self.decide(|sessions, now| sessions.ask(now, key, sent, &request.wanted, place.id)) {
                Ok(Asked::Held(locks)) => return Acquired::Held(locks),
                Ok(Asked::Waits(id)) => id,
                Err(refusal) => return Acquired::Refused(refusal),
            };
            place.id = Some(id);
            // The core still has no grant, so the holders that were just asked for are the answer.
            if let Some(end) = in_use.take() {
                return end;
            }
            let over = self.acquiring.lock().get(&id).map(|acquiring| acquiring.over.subscribe());
            let Some(mut over) = over else { continue };
            // The channel never has a message. It closes when the request is over.
            if tokio::time::timeout_at(deadline, over.changed()).await.is_err() {
                in_use = match self.holders(&request.wanted.names).await {
                    Ok(holders) if holders.is_empty() && begun.elapsed() < wait + FREE_WAIT => {
                        deadline = Instant::now() + TICK;
                        None
                    }
                    Ok(holders) => Some(Acquired::InUse(holders)),
                    Err(QueryError::Denied(_)) => Some(Acquired::InUse(Vec::new())),
                    Err(QueryError::Closed) => Some(Acquired::Unavailable(NOT_CONNECTED.to_owned())),
                    Err(error) => Some(Acquired::Unavailable(error.to_string())),
                };
            }
        }
    }

    /// The holders of these locks.
    async fn holders(&self, names: &[LockName]) -> Result<Vec<HolderOf>, QueryError> {
        let client = self.cluster.client().ok_or(QueryError::Closed)?;
        // Names are sorted, so the name itself comes before all longer names that start with it.
        let pages = try_join_all(names.iter().map(|name| client.values_page(name.as_str(), None, 1))).await?;
        let locks = pages.into_iter().flat_map(|(page, _)| page).filter(|lock| names.contains(&lock.name));
        Ok(locks.flat_map(|lock| self.listed(lock, client.session()).into_holders()).collect())
    }

    /// A lock for observers. Sessions of this service are listed with their own names.
    pub(crate) fn listed(&self, lock: WatchedLock, own: SessionId) -> ListedLock {
        let is_own = lock.holders.iter().any(|held| held.holder.session == own);
        let callers = if is_own { self.callers(&lock.name) } else { Vec::new() };
        ListedLock::new(lock, own, &callers)
    }

    /// Names of the callers that hold a lock. Empty if the service only has it cached.
    fn callers(&self, lock: &LockName) -> Vec<String> {
        self.sessions.lock().holders(lock).into_iter().map(str::to_owned).collect()
    }
}

/// A caller that waits. It stops waiting when its connection closes.
struct Place<'a> {
    service: &'a Service,
    keeps: bool,
    id: Option<WaitId>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.service.decide(|sessions, now| sessions.leave(now, id, self.keeps));
        }
    }
}
