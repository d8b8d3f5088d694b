//! What observers see: the state of the cluster, and changes of locks.
//!
//! The members are asked only while there are observers. One answer serves all of them.

use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;
use lock_client::{
    LockClient, LockName, QueryError, SessionId, Watch, WatchEvent, WatchedLock, WatchedState, lease_margin,
};
use serde_json::json;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, broadcast, watch};
use tokio::time::{Instant, sleep};

use crate::Backend;
use crate::answers::event;
use crate::overview::Overview;
use crate::service::Service;

/// Pause between two questions to the members.
const STATUS_PAUSE: Duration = Duration::from_millis(250);
/// Pause before the cluster is asked again for changes.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Time between two checks whether the service has a session.
const CONNECTED_POLL: Duration = Duration::from_millis(50);
/// Longest time without data on a connection for events.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// An overview of this age is still current.
const FRESH: Duration = Duration::from_millis(500);

/// Observers of locks at the same time. The service keeps a list of locks for each of them.
const OBSERVERS_MAX: usize = 100;

/// Asks the cluster for all observers.
pub(crate) struct Feed {
    permits: Arc<Semaphore>,
    /// Lease of the session with the cluster.
    lease: Duration,
    overview: watch::Sender<Option<(Instant, Arc<Overview>)>>,
    wanted: Notify,
}

impl Feed {
    pub(crate) fn start(mut backend: impl Backend) -> Arc<Self> {
        let feed = Arc::new(Feed {
            permits: Arc::new(Semaphore::new(OBSERVERS_MAX)),
            lease: backend.lease(),
            overview: watch::Sender::new(None),
            wanted: Notify::new(),
        });
        let asking = Arc::clone(&feed);
        drop(tokio::spawn(async move {
            let feed = asking;
            loop {
                feed.wanted.notified().await;
                let overview = backend.overview().await;
                feed.overview.send_replace(Some((Instant::now(), Arc::new(overview))));
                sleep(STATUS_PAUSE).await;
            }
        }));
        feed
    }

    /// The current state of the cluster.
    pub(crate) async fn overview(&self) -> Arc<Overview> {
        let mut news = self.overview.subscribe();
        let known = news.borrow().clone();
        if let Some((at, overview)) = known
            && at.elapsed() < FRESH
        {
            return overview;
        }
        self.wanted.notify_one();
        // The channel cannot close before, because `self` has its sender.
        drop(news.changed().await);
        news.borrow().as_ref().map(|(_, overview)| Arc::clone(overview)).unwrap_or_default()
    }

    /// Server-sent events: `state` with all locks that have this prefix, then `lock` with the new
    /// state of each lock that changes. An outage begins with `silent` within one lease, and ends with
    /// `resumed`. Returns `None` if there are too many observers.
    pub(crate) fn events(
        &self,
        service: &Arc<Service>,
        prefix: String,
    ) -> Option<impl Stream<Item = String> + Send + 'static> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let other_holders = service.other_holders.subscribe();
        let contact = Contact::Awaited(Instant::now() + self.lease - lease_margin(self.lease));
        let events =
            Events { service: Arc::clone(service), prefix, following: None, other_holders, contact, _permit: permit };
        Some(unfold(events, async |mut events| Some((events.next().await, events))))
    }
}

/// What an observer knows of the service's contact with the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// The observer has no state yet. Without a session, silence is reported at this time.
    Awaited(Instant),
    Current,
    /// The observer has got `silent`.
    Silent,
    /// The observer has got a new state after `silent`. `resumed` comes next.
    Resuming,
}

/// The locks that one observer follows.
struct Events {
    service: Arc<Service>,
    prefix: String,
    following: Option<(LockClient, Watch, WatchedState)>,
    other_holders: broadcast::Receiver<LockName>,
    contact: Contact,
    _permit: OwnedSemaphorePermit,
}

impl Events {
    async fn next(&mut self) -> String {
        // Without data for a long time, proxies close the connection.
        tokio::time::timeout(SILENCE_MAX, self.next_change()).await.unwrap_or_else(|_| match self.contact {
            Contact::Current => ": no change\n\n".to_owned(),
            _ => ": no answer from the cluster\n\n".to_owned(),
        })
    }

    fn silent(&mut self) -> String {
        self.contact = Contact::Silent;
        event("silent", &json!({ "error": "the cluster does not answer, so the locks may have changed" }))
    }

    async fn next_change(&mut self) -> String {
        loop {
            if self.contact == Contact::Resuming {
                self.contact = Contact::Current;
                return event("resumed", &json!({}));
            }
            let Some((client, watch, state)) = &mut self.following else {
                match self.service.cluster.client() {
                    Some(client) => {
                        let watch = client.watch(&self.prefix);
                        self.following = Some((client, watch, WatchedState::default()));
                    }
                    None => match self.contact {
                        Contact::Silent => sleep(CONNECTED_POLL).await,
                        Contact::Awaited(until) if Instant::now() < until => sleep(CONNECTED_POLL).await,
                        _ => return self.silent(),
                    },
                }
                continue;
            };
            let list = |lock: WatchedLock| self.service.listed(lock, client.session());
            let next = tokio::select! {
                next = watch.next() => next,
                lock = held_by_others(&mut self.other_holders, state, client.session()) => {
                    let Some(lock) = lock else {
                        self.following = None;
                        continue;
                    };
                    return event("lock", &json!({ "op": state.op, "lock": list(lock) }));
                }
            };
            match next {
                Ok(WatchEvent::State(current)) => {
                    *state = current;
                    self.contact = if self.contact == Contact::Silent { Contact::Resuming } else { Contact::Current };
                    let locks: Vec<_> = state.locks.values().cloned().map(list).collect();
                    return event("state", &json!({ "op": state.op, "locks": locks }));
                }
                Ok(WatchEvent::Change(change)) => {
                    state.apply(&change);
                    let lock = state.locks.get(&change.name).cloned();
                    let lock = list(lock.unwrap_or_else(|| WatchedLock::free(change.name.clone())));
                    return event("lock", &json!({ "op": change.op, "lock": lock }));
                }
                Ok(WatchEvent::Silent) if self.contact != Contact::Silent => return self.silent(),
                Ok(WatchEvent::Resumed) if self.contact == Contact::Silent => self.contact = Contact::Resuming,
                Ok(_) => {}
                Err(_) if self.contact == Contact::Current => {
                    self.following = None;
                    return self.silent();
                }
                Err(error) => {
                    self.following = None;
                    sleep(RETRY_PAUSE).await;
                    if !matches!(error, QueryError::Closed) {
                        return event("problem", &json!({ "error": error.to_string() }));
                    }
                }
            }
        }
    }
}

/// Waits until the callers that hold a lock of this service change. Returns the lock, or `None` if
/// some changes were missed.
async fn held_by_others(
    other_holders: &mut broadcast::Receiver<LockName>,
    state: &WatchedState,
    own: SessionId,
) -> Option<WatchedLock> {
    loop {
        let name = other_holders.recv().await.ok()?;
        // If the state does not have the grant yet, the watch will report it.
        if let Some(lock) = state.locks.get(&name)
            && lock.holders.iter().any(|held| held.holder.session == own)
        {
            return Some(lock.clone());
        }
    }
}
