//! Watching locks.

use std::time::Duration;

use super::LockClient;
use crate::api::error::QueryError;
use crate::core::watch::{WatchEvent, WatchQuestion, Watching};
use crate::shell::dial::context;

/// [`wire::REVISION`] of servers that know watches and values.
pub(crate) const REVISION: u32 = 1;
/// Time limit of one question, with its retries. After it, the watch asks again.
const ASK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the server may wait for a change while other watches of the client wait for their turn,
/// in ms. A server forgets a watch that has not asked for a minute. With this limit, 10,000 watches
/// can take turns within that time.
const WAIT_IN_TURN_MS: u32 = 250;

/// A watch of all locks whose names have a common prefix; see [`LockClient::watch`].
#[derive(Debug)]
pub struct Watch {
    client: LockClient,
    watching: Watching,
}

impl Watch {
    pub(crate) fn new(client: LockClient, prefix: &str) -> Watch {
        Watch { client, watching: Watching::new(prefix) }
    }

    /// Waits for the next event. The first one is the current state. During an outage of the
    /// servers, this function waits. Dropping the future loses no event.
    ///
    /// # Errors
    /// The access rules do not allow the watch, the server has an older release, or the session has
    /// ended.
    pub async fn next(&mut self) -> Result<WatchEvent, QueryError> {
        if self.client.is_inherited() {
            return Err(QueryError::Closed);
        }
        loop {
            if let Some(event) = self.watching.next_event() {
                return Ok(event);
            }
            match self.ask().await {
                Ok(()) | Err(QueryError::NoPrimary { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn ask(&mut self) -> Result<(), QueryError> {
        let shared = self.client.shared();
        match self.watching.question() {
            WatchQuestion::Read(read) => {
                let ask = |service: lock_protocol::LockServiceClient| {
                    let read = read.clone();
                    async move { service.read_locks(context(), read).await }
                };
                let page = shared.call_revision(REVISION, &shared.questions, ASK_TIMEOUT, ask).await?;
                self.watching.on_page(page);
            }
            WatchQuestion::Fetch(fetch) => {
                let ask = |service: lock_protocol::LockServiceClient| {
                    let mut fetch = fetch.clone();
                    if shared.fetches.available_permits() == 0 {
                        fetch.wait_ms = fetch.wait_ms.min(WAIT_IN_TURN_MS);
                    }
                    async move { service.fetch_changes(context(), fetch).await }
                };
                let changes = shared.call_revision(REVISION, &shared.fetches, ASK_TIMEOUT, ask).await?;
                self.watching.on_changes(changes);
            }
        }
        Ok(())
    }
}

impl LockClient {
    /// Watches all locks whose names begin with `prefix`. The empty prefix means all locks.
    ///
    /// The watch first reports the current state, then each change in order, with the number of its
    /// op. If it misses changes, it reports the state again.
    ///
    /// ```no_run
    /// # async fn example(client: lock_client::LockClient) -> Result<(), lock_client::QueryError> {
    /// use lock_client::WatchEvent;
    ///
    /// let mut watch = client.watch("leader");
    /// let mut leader = None;
    /// loop {
    ///     let state = match watch.next().await? {
    ///         WatchEvent::State(state) => leader.insert(state),
    ///         WatchEvent::Change(event) => {
    ///             let state = leader.get_or_insert_default();
    ///             state.apply(&event);
    ///             state
    ///         }
    ///         _ => continue,
    ///     };
    ///     for lock in state.locks.values() {
    ///         println!("{} is held by {:?}", lock.name, lock.holders);
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// Events are about sessions. A lock that a client keeps cached is held, even if the client does
    /// not use it.
    ///
    /// The state has at most 1000 holders and 1000 waiters of a lock. If more sessions hold the lock,
    /// it can look free while the others still hold it. [`LockClient::inspect`] returns the current
    /// holders.
    ///
    /// A client asks for the changes of 128 watches at a time. With more watches, they take turns,
    /// and changes arrive about 250 ms later for each further 128 watches.
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        Watch::new(self.clone(), prefix.as_ref())
    }
}
