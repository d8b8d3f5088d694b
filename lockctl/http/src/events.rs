//! Server-sent events about locks or semaphores.
//!
//! The `state` event contains everything that the observer follows. After that, a `lock` or `semaphore` event carries
//! the new state of each one that changes. An outage is announced with `silent` within one lease, and its end with
//! `resumed`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use futures::stream::unfold;
use lock_client::{
    LockName, Operator, QueryError, SemaphoreEntry, SemaphoreEvent, SemaphoreWatch, Watch, WatchEvent, WatchedLock,
    WatchedState, lease_margin,
};
use serde_json::json;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::answers::event;
use crate::cluster::Cluster;
use crate::listed::{self, ListedLock, ListedSemaphore};
use crate::requests::NameFilter;

/// Delay before asking the cluster for changes again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum time that an event stream may go without data.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Maximum number of concurrent observers. The service keeps a list of locks for each of them.
pub(crate) const OBSERVERS_MAX: usize = 100;

/// What an observer follows.
pub(crate) struct WatchTarget {
    pub(crate) names: NameFilter,
    pub(crate) of_semaphores: bool,
    /// If false, the observer only gets an event when the holders change.
    pub(crate) has_waiters: bool,
}

/// The event stream for one observer, which holds one of the [`OBSERVERS_MAX`] permits.
pub(crate) fn follow(
    cluster: Arc<Cluster>,
    followed: WatchTarget,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = String> + Send + 'static {
    let contact = Contact::Awaited(Instant::now() + cluster.lease - lease_margin(cluster.lease));
    let events = Events { cluster, target: followed, source: None, contact, _permit: permit };
    unfold(events, async |mut events| Some((events.next().await, events)))
}

/// What an observer knows about the service's contact with the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contact {
    /// The observer has no state yet. If there is still no session at this time, we report silence.
    Awaited(Instant),
    Current,
    /// The observer has been sent `silent`.
    Silent,
    /// The observer has been sent a new state after `silent`, and `resumed` comes next.
    Resuming,
}

struct Events {
    cluster: Arc<Cluster>,
    target: WatchTarget,
    source: Option<Source>,
    contact: Contact,
    _permit: OwnedSemaphorePermit,
}

impl Events {
    async fn next(&mut self) -> String {
        // Proxies close connections that stay idle for too long.
        timeout(SILENCE_MAX, self.next_change()).await.unwrap_or_else(|_| match self.contact {
            Contact::Current => ": no change\n\n".to_owned(),
            _ => ": no answer from the cluster\n\n".to_owned(),
        })
    }

    fn report_silence(&mut self) -> String {
        self.contact = Contact::Silent;
        event("silent", &json!({ "error": "the cluster is not responding, so the locks may have changed" }))
    }

    /// Waits for the next event to send to the observer. Opens a watch on the first call, and after each failure.
    async fn next_change(&mut self) -> String {
        loop {
            if self.contact == Contact::Resuming {
                self.contact = Contact::Current;
                return event("resumed", &json!({}));
            }
            let Some(source) = &mut self.source else {
                let Some(reader) = self.wait_for_connection().await else { return self.report_silence() };
                self.source = Some(Source::new(&reader, &self.target));
                continue;
            };

            let event = match source.next(&self.cluster, &self.target).await {
                Ok(news) => self.on_update(news),
                Err(error) => self.on_watch_failed(error).await,
            };
            if let Some(event) = event {
                return event;
            }
        }
    }

    /// Returns the connection to the cluster, or `None` when it is time to tell the observer about an outage.
    async fn wait_for_connection(&self) -> Option<Operator> {
        match self.contact {
            // The observer already knows about the outage.
            Contact::Silent => Some(self.cluster.wait_for_reader().await),
            Contact::Awaited(until) => timeout_at(until, self.cluster.wait_for_reader()).await.ok(),
            Contact::Current | Contact::Resuming => self.cluster.reader().ok(),
        }
    }

    /// Updates the contact, and returns the event for the observer, if there is one. Each outage causes one `silent`
    /// and one `resumed`.
    fn on_update(&mut self, news: WatchUpdate) -> Option<String> {
        let was_silent = self.contact == Contact::Silent;
        match news {
            WatchUpdate::State(state) => {
                self.contact = if was_silent { Contact::Resuming } else { Contact::Current };
                Some(state)
            }
            WatchUpdate::Change(change) => Some(change),
            WatchUpdate::Silent if !was_silent => Some(self.report_silence()),
            WatchUpdate::Resumed if was_silent => {
                self.contact = Contact::Resuming;
                None
            }
            WatchUpdate::Silent | WatchUpdate::Resumed | WatchUpdate::Other => None,
        }
    }

    /// Drops the failed watch, and returns the event for the observer, if there is one.
    async fn on_watch_failed(&mut self, error: QueryError) -> Option<String> {
        self.source = None;
        // The observer still relies on its state, so tell it without waiting for the retry delay.
        if self.contact == Contact::Current {
            return Some(self.report_silence());
        }

        sleep(RETRY_DELAY).await;
        match error {
            // The service's session has ended, and a new one is opened automatically.
            QueryError::Closed => None,
            error => Some(event("problem", &json!({ "error": error.to_string() }))),
        }
    }
}

/// A watch with the state that it has reported.
enum Source {
    Locks(Watch, WatchedState),
    Semaphores(SemaphoreWatch, BTreeMap<LockName, SemaphoreEntry>),
}

/// What a watch reports, with the event for the observer.
enum WatchUpdate {
    State(String),
    Change(String),
    Silent,
    Resumed,
    Other,
}

impl Source {
    fn new(reader: &Operator, WatchTarget { names, of_semaphores, .. }: &WatchTarget) -> Self {
        if *of_semaphores {
            return Source::Semaphores(reader.watch_semaphores(names.prefix()), BTreeMap::new());
        }
        let exact = if let NameFilter::Exact(name) = names { reader.watch_exact(name.as_str()).ok() } else { None };
        Source::Locks(exact.unwrap_or_else(|| reader.watch(names.prefix())), WatchedState::default())
    }

    async fn next(&mut self, cluster: &Cluster, followed: &WatchTarget) -> Result<WatchUpdate, QueryError> {
        Ok(match self {
            Source::Locks(watch, state) => from_locks(watch.next().await?, state, cluster, followed.has_waiters),
            Source::Semaphores(watch, state) => from_semaphores(watch.next().await?, state, followed),
        })
    }
}

fn from_locks(next: WatchEvent, state: &mut WatchedState, cluster: &Cluster, has_waiters: bool) -> WatchUpdate {
    let list = |lock| ListedLock::new(lock, |session| cluster.is_caller(session)).with_waiters(has_waiters);
    match next {
        WatchEvent::State(current) => {
            *state = current;
            let locks: Vec<_> = state.locks.values().cloned().map(list).collect();
            WatchUpdate::State(event("state", &json!({ "op": state.op, "locks": locks })))
        }
        WatchEvent::Change(change) => {
            let holders = |state: &WatchedState| {
                state.locks.get(&change.name).map(|lock| lock.holders.clone()).unwrap_or_default()
            };
            let before = (!has_waiters).then(|| holders(state));
            state.apply(&change);
            if before.is_some_and(|before| before == holders(state)) {
                return WatchUpdate::Other;
            }
            let lock = list(state.locks.get(&change.name).cloned().unwrap_or_else(|| WatchedLock::free(change.name)));
            WatchUpdate::Change(event("lock", &json!({ "op": change.op, "lock": lock })))
        }
        WatchEvent::Silent => WatchUpdate::Silent,
        WatchEvent::Resumed => WatchUpdate::Resumed,
        _ => WatchUpdate::Other,
    }
}

fn from_semaphores(
    next: SemaphoreEvent,
    state: &mut BTreeMap<LockName, SemaphoreEntry>,
    followed: &WatchTarget,
) -> WatchUpdate {
    let names = &followed.names;
    let list = |semaphore| ListedSemaphore::from(semaphore).with_waiters(followed.has_waiters);
    match next {
        SemaphoreEvent::State { op, semaphores } => {
            *state =
                semaphores.into_iter().filter(|it| names.admits(&it.name)).map(|it| (it.name.clone(), it)).collect();
            let semaphores: Vec<_> = state.values().cloned().map(list).collect();
            WatchUpdate::State(event("state", &json!({ "op": op, "semaphores": semaphores })))
        }
        SemaphoreEvent::Change(change) if names.admits(&change.permit.name) => {
            let name = change.permit.name.clone();
            let mut semaphore = state.remove(&name).unwrap_or_else(|| listed::unused(name.clone()));
            let holders_before = semaphore.holders.len();
            listed::apply(&mut semaphore, change.permit, change.change.is_end());
            let news = if followed.has_waiters || semaphore.holders.len() != holders_before {
                WatchUpdate::Change(event(
                    "semaphore",
                    &json!({ "op": change.op, "semaphore": list(semaphore.clone()) }),
                ))
            } else {
                WatchUpdate::Other
            };
            if semaphore.holders.len() + semaphore.waiters.len() > 0 {
                state.insert(name, semaphore);
            }
            news
        }
        SemaphoreEvent::Silent => WatchUpdate::Silent,
        SemaphoreEvent::Resumed => WatchUpdate::Resumed,
        _ => WatchUpdate::Other,
    }
}
