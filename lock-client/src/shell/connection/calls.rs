//! The application's calls to the primary: queries, values and watches. They use the clerk's connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_protocol::{LockSet, Refusal, SessionId};
use tokio::sync::{Semaphore, watch};

use crate::error::QueryError;
use crate::shell::connection::dial::{Server, context};
use crate::shell::connection::line::{Answer, Service};
use crate::shell::sync::Mutex;
use crate::shell::sync::atomic::AtomicU64;

/// The timeout for a query to the primary or a member. For the primary, it grows if the cluster is slow.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a call to the primary is retried.
const CALL_RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of concurrent queries to the primary. Any others wait. A server accepts 256 calls per connection, and
/// the clerk needs some of them to keep the session alive.
const QUERIES_MAX: usize = 64;

/// Which limit a call counts against.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallKind {
    /// The primary answers it immediately.
    Query,
    /// It waits at the primary for changes.
    Fetch,
}

/// The state shared by the calls on one connection.
#[derive(Debug)]
pub(crate) struct Calls {
    /// The id of the last server's cluster, or 0 for a simulated session.
    pub(super) cluster_id: Mutex<u128>,
    /// The primary, while the client is connected to it.
    pub(crate) server: watch::Sender<Option<Server>>,
    /// Whether the clerk has left a server and has no new primary yet. Unlike `server`, this can be read without a
    /// lock.
    is_disconnected: AtomicBool,
    /// Permits for queries, at most [`QUERIES_MAX`].
    pub(crate) query_permits: Semaphore,
    /// The number for the next value that the application publishes.
    pub(crate) next_value_number: AtomicU64,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Calls {
            cluster_id: Mutex::new(0),
            server: watch::Sender::new(None),
            is_disconnected: AtomicBool::new(false),
            query_permits: Semaphore::new(QUERIES_MAX),
            next_value_number: AtomicU64::new(1),
        }
    }

    pub(crate) fn set_server(&self, server: Option<Server>) {
        self.is_disconnected.store(server.is_none(), Ordering::Relaxed);
        self.server.send_replace(server);
    }

    pub(crate) fn cluster_id(&self) -> u128 {
        *self.cluster_id.lock()
    }

    /// Tries each successive primary until one answers or rejects the call permanently. `last` receives the reason for
    /// every other failure. See `Shared::call`.
    pub(crate) async fn retry_until_answered<R, Fut: Answer<R>>(
        &self,
        kind: CallKind,
        ask: impl Fn(Service) -> Fut,
        sleep: impl Fn(Duration) -> tokio::time::Sleep,
        last: &Mutex<Option<String>>,
    ) -> Result<R, QueryError> {
        let mut server = self.server.subscribe();
        loop {
            let current = server.wait_for(Option::is_some).await.map(|current| current.clone());
            let Ok(Some(current)) = current else { return Err(QueryError::Closed) };
            let permit = match kind {
                CallKind::Query => self.query_permits.acquire().await,
                CallKind::Fetch => current.fetch_permits.acquire().await,
            };
            let answer = ask(current.service).await;
            drop(permit);
            let failure = match answer {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(Refusal::Invalid(reason))) => return Err(QueryError::Refused(reason)),
                Ok(Err(Refusal::Denied(reason))) => return Err(QueryError::Denied(reason)),
                Ok(Err(Refusal::SessionGone)) => return Err(QueryError::Closed),
                Ok(Err(refusal)) => refusal.to_string(),
                Err(error) => error.to_string(),
            };
            *last.lock() = Some(failure);
            sleep(CALL_RETRY_PAUSE).await;
        }
    }

    /// Asks the current primary, once, whether any of these locks is in use (L45). Any failure counts as "no".
    pub(crate) async fn is_in_use(&self, session: SessionId, locks: LockSet) -> bool {
        let server = self.server.borrow().clone();
        let Some(Server { service, .. }) = server else { return false };
        let _permit = self.query_permits.acquire().await;
        matches!(service.is_in_use(context(), session, locks).await, Ok(Ok(true)))
    }

    /// Whether another call of this kind would have to wait its turn.
    pub(crate) fn is_full(&self, kind: CallKind) -> bool {
        match kind {
            CallKind::Query => self.query_permits.available_permits() == 0,
            CallKind::Fetch => {
                self.server.borrow().as_ref().is_some_and(|it| it.fetch_permits.available_permits() == 0)
            }
        }
    }

    pub(crate) fn is_disconnected(&self) -> bool {
        self.is_disconnected.load(Ordering::Relaxed)
    }

    /// Waits until [`Calls::is_disconnected`] is true.
    pub(crate) async fn until_disconnected(&self) {
        // The channel cannot close first, because `self` holds its sender.
        drop(self.server.subscribe().wait_for(|_| self.is_disconnected()).await);
    }
}
