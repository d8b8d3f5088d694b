//! One connection's watches.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use lock_protocol::{FetchChanges, Refusal};
use rsm_service::LargeResponsePermit;
use tokio::sync::Mutex;

use super::places::{Kind, Topic};
use super::{CollectedChange, Watchers, Watches};

/// Dropping this ends its connection's watches.
#[derive(Debug)]
pub(crate) struct Watcher {
    watches: Arc<Watches>,
    id: u64,
    /// Lets only one fetch at a time queue for a large answer, so that a renewal never waits behind thousands.
    turn: Mutex<()>,
}

/// A watch call in flight. The watch keeps its place until this is dropped.
pub(crate) struct WatchCall<'a> {
    watcher: &'a Watcher,
    topic: Topic,
    has_fetched: bool,
}

impl Watcher {
    pub(crate) fn new(watches: &Arc<Watches>) -> Self {
        Watcher { watches: Arc::clone(watches), id: watches.next_watcher.fetch_add(1, Relaxed), turn: Mutex::default() }
    }

    /// Begins a call. `client` is the identity and its watch quota.
    ///
    /// # Errors
    /// Fails if the watch is new and a limit has been reached.
    pub(crate) fn call(&self, client: (&str, Option<u64>), kind: Kind, prefix: &str) -> Result<WatchCall<'_>, Refusal> {
        let topic = (kind, prefix.into());
        self.watches.with_places(|places, now| places.begin_call(self.id, client, &topic, now))?;
        Ok(WatchCall { watcher: self, topic, has_fetched: false })
    }

    /// Waits for changes, and returns them. A client may resume a watch from an earlier connection.
    pub(crate) async fn fetch<E: CollectedChange>(
        &self,
        client: (&str, Option<u64>),
        watchers: &Watchers<E>,
        fetch: FetchChanges,
        large: &LargeResponsePermit,
    ) -> Result<E::Answer, Refusal> {
        if !watchers.log.lock().is_watched(&fetch.prefix) {
            return Ok(E::LOST);
        }
        // The earlier connection may still have the place, so a limit must not end the watch.
        let mut call = self.call(client, E::KIND, &fetch.prefix).map_err(|refusal| match refusal {
            Refusal::Invalid(limit) => Refusal::Busy(limit),
            other => other,
        })?;
        watchers.until_changed(&fetch).await;
        // One change can wake thousands of fetches, which must not all copy their answers at once.
        let turn = self.turn.lock().await;
        large.take().await;
        drop(turn);
        let changes = watchers.fetch(&fetch);
        call.has_fetched = true;
        drop(call);
        Ok(changes)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.watches.with_places(|places, _| places.leave(self.id));
    }
}

impl Drop for WatchCall<'_> {
    fn drop(&mut self) {
        let Watcher { watches, id, .. } = self.watcher;
        watches.with_places(|places, now| places.end_call(*id, &self.topic, self.has_fetched, now));
    }
}
