//! Calls of the program to the primary: queries, values and watches. They use the clerk's connection.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_protocol::{LockSet, Refusal, SessionId};
use tokio::sync::{Semaphore, watch};

use crate::error::QueryError;
use crate::shell::connection::dial::{Server, context};
use crate::shell::connection::line::{Answer, Service};
use crate::shell::sync::Mutex;
use crate::shell::sync::atomic::AtomicU64;

/// Timeout of a query to the primary or a member. For the primary, it grows if the cluster is slow.
pub(crate) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause before a call to the primary is repeated.
const CALL_PAUSE: Duration = Duration::from_millis(50);
/// Most queries to the primary that are under way at the same time. Others wait. A server accepts 256
/// calls on one connection, and the clerk needs some of them to keep the session.
const QUESTIONS_MAX: usize = 64;

/// The limit for which a call counts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CallKind {
    /// The primary answers it at once.
    Query,
    /// It waits at the primary for changes.
    Fetch,
}

/// What the calls on one connection share.
#[derive(Debug)]
pub(crate) struct Calls {
    /// Id of the last server's cluster. It is 0 for a simulated session.
    pub(super) cluster_id: Mutex<u128>,
    /// The primary, while the client is connected to it.
    pub(crate) server: watch::Sender<Option<Server>>,
    /// The clerk has left a server, and has no new primary yet. Unlike `server`, it can be read without a lock.
    is_disconnected: AtomicBool,
    /// Permits for queries, at most [`QUESTIONS_MAX`].
    pub(crate) questions: Semaphore,
    /// Number of the next value that the program publishes.
    pub(crate) next_value: AtomicU64,
}

impl Calls {
    pub(crate) fn new() -> Self {
        Calls {
            cluster_id: Mutex::new(0),
            server: watch::Sender::new(None),
            is_disconnected: AtomicBool::new(false),
            questions: Semaphore::new(QUESTIONS_MAX),
            next_value: AtomicU64::new(1),
        }
    }

    pub(crate) fn set_server(&self, server: Option<Server>) {
        self.is_disconnected.store(server.is_none(), Ordering::Relaxed);
        self.server.send_replace(server);
    }

    pub(crate) fn cluster_id(&self) -> u128 {
        *self.cluster_id.lock()
    }

    /// Asks each primary until one answers or refuses for good. `last` gets the reason of each other
    /// failure. See `Shared::call`.
    pub(crate) async fn repeat<R, Fut: Answer<R>>(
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
                CallKind::Query => self.questions.acquire().await,
                CallKind::Fetch => current.fetches.acquire().await,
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
            sleep(CALL_PAUSE).await;
        }
    }

    /// Asks the current primary once whether one of these locks is in use (L45). Every failure counts as "no".
    pub(crate) async fn is_in_use(&self, session: SessionId, locks: LockSet) -> bool {
        let server = self.server.borrow().clone();
        let Some(Server { service, .. }) = server else { return false };
        let _permit = self.questions.acquire().await;
        matches!(service.is_in_use(context(), session, locks).await, Ok(Ok(true)))
    }

    /// Whether a further call of this kind would have to wait for its turn.
    pub(crate) fn is_full(&self, kind: CallKind) -> bool {
        match kind {
            CallKind::Query => self.questions.available_permits() == 0,
            CallKind::Fetch => self.server.borrow().as_ref().is_some_and(|it| it.fetches.available_permits() == 0),
        }
    }

    pub(crate) fn is_disconnected(&self) -> bool {
        self.is_disconnected.load(Ordering::Relaxed)
    }

    /// Waits until [`Calls::is_disconnected`] is true.
    pub(crate) async fn disconnected(&self) {
        // The channel cannot close before, because `self` has its sender.
        drop(self.server.subscribe().wait_for(|_| self.is_disconnected()).await);
    }
}
