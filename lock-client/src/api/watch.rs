//! Watching locks.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use lock_protocol::{FetchChanges, Listed, Listing, LockName, PermitChanges, WATCH_WAIT_MAX_MS};

use crate::api::client::LockClient;
use crate::api::operator::{Operator, Via, unexpected_answer};
use crate::core::follower::{Follower, Question, Watched};
use crate::core::permit_watch::{PermitWatching, SemaphoreEvent, WatchedPermits};
use crate::core::watch::{WatchEvent, WatchQuestion, WatchedState, Watching};
use crate::error::QueryError;
use crate::shell::connection::calls::{CallKind, QUERY_TIMEOUT};
use crate::shell::connection::dial::context;
use crate::shell::connection::line::{Answer, Service};

/// The timeout for a request, including its retries, while the client's calls are taking turns.
const TURN_TAKING_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the server may wait for a change while the client's other watches are waiting their turn, in ms. A server
/// forgets a watch that has not polled for a minute, and this limit lets 10,000 watches take turns within that time.
const TURN_TAKING_WAIT_MS: u32 = 250;

/// A watch on one lock, or on all locks with a given prefix; see [`LockClient::watch`].
#[derive(Debug)]
pub struct Watch {
    operator: Operator,
    watching: Watching,
}

impl Watch {
    /// Waits for the next event. The first is the current state, unless no primary responds. An outage is
    /// reported as [`WatchEvent::Silent`] within one lease, and its end as [`WatchEvent::Resumed`].
    /// Dropping the future never loses an event.
    ///
    /// # Errors
    /// Fails if the access rules deny the watch, or if the session has ended.
    pub async fn next(&mut self) -> Result<WatchEvent, QueryError> {
        next_event(&self.operator, &mut self.watching).await
    }
}

/// A watch on all semaphores with a given prefix; see [`LockClient::watch_semaphores`].
#[derive(Debug)]
pub struct SemaphoreWatch {
    operator: Operator,
    watching: PermitWatching,
}

impl SemaphoreWatch {
    /// Like [`Watch::next`].
    ///
    /// # Errors
    /// See [`Watch::next`].
    pub async fn next(&mut self) -> Result<SemaphoreEvent, QueryError> {
        next_event(&self.operator, &mut self.watching).await
    }
}

/// A watch's core, together with its calls to the primary.
trait Asks {
    type State: Watched;

    fn follower(&mut self) -> &mut Follower<Self::State>;

    /// Sends the next request, and processes the reply.
    async fn ask(&mut self, operator: &Operator) -> Result<(), QueryError>;
}

/// Polls the primary until the watch has an event, and returns it. An outage is reported as an event, not an error.
async fn next_event<W: Asks>(
    operator: &Operator,
    watching: &mut W,
) -> Result<<W::State as Watched>::Event, QueryError> {
    let next = async {
        loop {
            if let Some(event) = watching.follower().next_event() {
                return Ok(event);
            }

            // The watch sends no requests during a reported outage, and a new outage ends the wait for a reply.
            if watching.follower().is_silent() {
                wait_for_outage_state(false, operator).await;
            }
            let silence = pin!(wait_for_outage_state(true, operator));
            // `Left` is the outage, and `Right` is the result of the request.
            let is_answered = match select(silence, pin!(watching.ask(operator))).await {
                Either::Right((Ok(()), _)) => true,
                Either::Left(_) | Either::Right((Err(QueryError::NoPrimary { .. }), _)) => false,
                Either::Right((Err(error), _)) => return Err(error),
            };
            let follower = watching.follower();
            match &operator.0 {
                // The access rules allow this prefix, so the connection can use it for its probes.
                Via::Sessionless(connection) if is_answered => connection.on_allowed(&follower.prefix),
                // The next answer may come from another cluster, which has replaced this one.
                Via::Sessionless(_) => follower.read_again(),
                Via::Session(_) => {}
            }
            if !is_answered {
                follower.on_silence();
            }
        }
    };
    match &operator.0 {
        // In a forked child, calls on an inherited session fail immediately (L29).
        Via::Session(client) => client.shared().run_unless_forked(QueryError::Closed, next).await,
        Via::Sessionless(_) => next.await,
    }
}

/// Renewals and probes show whether there is an active primary, because they need a commit. A reply to the watch does
/// not: a primary that is cut off from the other members also reports no changes.
///
/// If `wanted` is true, this waits until they show an outage. Otherwise it waits until they show none.
async fn wait_for_outage_state(wanted: bool, operator: &Operator) {
    match &operator.0 {
        Via::Session(client) => {
            let shared = client.shared();
            shared.lease.until(|| (shared.lease.time_left().is_zero() && !shared.is_over()) == wanted).await;
        }
        Via::Sessionless(connection) if wanted => connection.until_silent().await,
        Via::Sessionless(connection) => connection.until_served().await,
    }
}

/// Makes a call on behalf of a watch. Its timeout matters only if the primary is active and rejects the watch.
async fn call<R, Fut: Answer<R>>(
    operator: &Operator,
    kind: CallKind,
    ask: impl Fn(Service) -> Fut,
) -> Result<R, QueryError> {
    let wait = Duration::from_millis(WATCH_WAIT_MAX_MS.into());
    let mut timeout = match kind {
        CallKind::Query => wait,
        CallKind::Fetch => wait + QUERY_TIMEOUT,
    };
    if let Via::Session(client) = &operator.0 {
        timeout = timeout.max(client.shared().lease_length());
    }
    if operator.calls().is_full(kind) {
        timeout = timeout.max(TURN_TAKING_TIMEOUT);
    }
    operator.call_within(kind, timeout, ask).await
}

/// Returns the fetch, with a shorter wait if other watches are waiting their turn.
fn shorten_wait_if_contended(operator: &Operator, fetch: &FetchChanges) -> FetchChanges {
    let limit_ms = if operator.calls().is_full(CallKind::Fetch) { TURN_TAKING_WAIT_MS } else { WATCH_WAIT_MAX_MS };
    FetchChanges { wait_ms: fetch.wait_ms.min(limit_ms), ..fetch.clone() }
}

impl Asks for Watching {
    type State = WatchedState;

    fn follower(&mut self) -> &mut Follower<WatchedState> {
        &mut self.follower
    }

    async fn ask(&mut self, operator: &Operator) -> Result<(), QueryError> {
        match self.question() {
            WatchQuestion::Read(read) => {
                let ask = async |service: Service| service.read_locks(context(), read.clone()).await;
                self.on_page(call(operator, CallKind::Query, ask).await?);
            }
            WatchQuestion::Fetch(fetch) => {
                let ask = async |service: Service| {
                    service.fetch_changes(context(), shorten_wait_if_contended(operator, &fetch)).await
                };
                self.on_changes(call(operator, CallKind::Fetch, ask).await?);
            }
        }
        Ok(())
    }
}

impl Asks for PermitWatching {
    type State = WatchedPermits;

    fn follower(&mut self) -> &mut Self {
        self
    }

    async fn ask(&mut self, operator: &Operator) -> Result<(), QueryError> {
        match self.question() {
            Question::Read(after) => {
                let listing = Listing::Permits { prefix: self.prefix.clone(), after, watch: true };
                let ask = async |service: Service| service.list(context(), listing.clone()).await;
                let page = call(operator, CallKind::Query, ask).await?;
                let Listed::Permits { op, permits, more, position: position @ Some(_) } = page else {
                    return Err(unexpected_answer());
                };
                self.on_page(op, permits, more, position);
            }
            Question::Fetch(fetch) => {
                let ask = async |service: Service| {
                    service.fetch_permit_changes(context(), shorten_wait_if_contended(operator, &fetch)).await
                };
                match call(operator, CallKind::Fetch, ask).await? {
                    PermitChanges::Next { events, position } => self.on_changes(events, position),
                    PermitChanges::Lost => self.read_again(),
                }
            }
        }
        Ok(())
    }
}

impl Operator {
    /// See [`LockClient::watch`]. Without a session, the watch reports an outage within 10 s.
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        Watch { operator: self.clone(), watching: Watching::new(prefix.as_ref()) }
    }

    /// See [`LockClient::watch_exact`].
    ///
    /// # Errors
    /// Fails if the name is not a valid lock name.
    pub fn watch_exact(&self, name: impl AsRef<str>) -> Result<Watch, QueryError> {
        Ok(Watch { operator: self.clone(), watching: Watching::exact(&LockName::new(name)?) })
    }

    /// See [`LockClient::watch_semaphores`].
    pub fn watch_semaphores(&self, prefix: impl AsRef<str>) -> SemaphoreWatch {
        SemaphoreWatch { operator: self.clone(), watching: PermitWatching::new(prefix.as_ref().to_owned()) }
    }
}

impl LockClient {
    /// Watches all locks whose names begin with `prefix`. An empty prefix matches all locks.
    ///
    /// The watch reports the current state, followed by each change in order, with its op number. If it
    /// misses changes, it reports the state again.
    ///
    /// ```no_run
    /// # async fn example(client: lock_client::LockClient) -> Result<(), lock_client::QueryError> {
    /// use lock_client::WatchEvent;
    ///
    /// let mut watch = client.watch("leaders/");
    /// let mut leader = None;
    /// loop {
    ///     let state = match watch.next().await? {
    ///         WatchEvent::State(state) => leader.insert(state),
    ///         WatchEvent::Change(event) => {
    ///             let state = leader.get_or_insert_default();
    ///             state.apply(&event);
    ///             state
    ///         }
    ///         WatchEvent::Silent => {
    ///             println!("the leader is unknown: no server answers");
    ///             continue;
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
    /// Events describe sessions, so a cached lock appears as held even if its client is not using it.
    ///
    /// The state lists at most 1000 holders and 1000 waiters per lock. A lock with more holders can
    /// therefore look free while the unlisted ones still hold it. Use [`LockClient::inspect`] to get the
    /// current holders.
    pub fn watch(&self, prefix: impl AsRef<str>) -> Watch {
        self.operator().watch(prefix)
    }

    /// Like [`LockClient::watch`], but for the lock with exactly this name.
    ///
    /// # Errors
    /// Fails if the name is not a valid lock name.
    pub fn watch_exact(&self, name: impl AsRef<str>) -> Result<Watch, QueryError> {
        self.operator().watch_exact(name)
    }

    /// Like [`LockClient::watch`], but for semaphores. The state includes all holders and waiters.
    pub fn watch_semaphores(&self, prefix: impl AsRef<str>) -> SemaphoreWatch {
        self.operator().watch_semaphores(prefix)
    }
}
