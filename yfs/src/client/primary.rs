//! The connection to the store's primary.
//!
//! Every request is idempotent, so the client resends it, to another member if necessary, until it gets a response or
//! [`OPERATION_TIMEOUT`] has passed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::Mutex;
use wire::route::{Route, Tried};
use wire::{DialError, Endpoint, Tls};

use super::member::{Member, context, describe, no_response};
use super::reader::Reader;
use super::slow_traffic::SlowTraffic;
use crate::model::change::{Command, Denial, Done, ExtentId, MountId};
use crate::model::limits::OPERATION_TIMEOUT;
use crate::model::service::{Fetch, MemberChange, Refusal, StoreAnswer, StoreServiceClient};

/// How long to wait without progress before trying another member. This doubles each time a request times out, because
/// the store's disks may be slow.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StoreError {
    /// No primary responded in time.
    #[error("cannot reach the store's primary within {timeout} ({0}); check that a majority of its members are \
             running", timeout = wire::readable(OPERATION_TIMEOUT))]
    NoPrimary(String),
    /// All members are running a version that is too old.
    #[error("{0}")]
    Outdated(Tried),
    /// The store rejected the request itself.
    #[error("{0}")]
    Rejected(Refusal),
    #[error("unexpected response from the store's primary; try again, and report this as a bug if it persists")]
    WrongAnswer,
}

/// What happens to unused extents while a reader is reading the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extents {
    /// No extents are deleted until the reader finishes.
    Pinned,
    /// The store keeps deleting them.
    Unpinned,
}

/// Finds the primary, and sends requests to it.
#[derive(Debug)]
pub(crate) struct StoreClient {
    tls: Option<Tls>,
    /// Progress on the link to the store.
    pub(crate) link: SlowTraffic,
    search: Mutex<Search>,
    /// The addresses to try in the next search for the primary.
    members: parking_lot::Mutex<Vec<Endpoint>>,
    /// Time of the first failed attempt since the last response.
    silent_since: parking_lot::Mutex<Option<Instant>>,
}

#[derive(Debug)]
struct Search {
    route: Route,
    /// The addresses that the route was built from.
    members: Vec<Endpoint>,
    member: Option<Arc<Member>>,
    has_connected: bool,
}

/// The response to a single attempt at a request.
type ResponseFuture<T> = BoxFuture<'static, Result<Result<T, Refusal>, RpcError>>;

impl StoreClient {
    /// Returns `None` if there are no endpoints.
    pub(crate) fn new(endpoints: Vec<Endpoint>, tls: Option<Tls>) -> Option<Self> {
        let search = Search {
            route: Route::new(endpoints.clone())?,
            members: endpoints.clone(),
            member: None,
            has_connected: false,
        };
        Some(StoreClient {
            tls,
            link: SlowTraffic::default(),
            search: Mutex::new(search),
            members: endpoints.into(),
            silent_since: parking_lot::Mutex::default(),
        })
    }

    /// Replaces the members' addresses.
    pub(crate) fn set_members(&self, members: Vec<Endpoint>) {
        *self.members.lock() = members;
    }

    /// How long all attempts have been failing, or zero if the last one got a response.
    pub(crate) fn silent_for(&self) -> Duration {
        self.silent_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// The id of the store's cluster, which identifies the file system.
    pub(crate) async fn cluster(&self) -> Result<u128, StoreError> {
        let began = Instant::now();
        loop {
            let member = self.member(began).await?;
            if member.cluster != 0 {
                return Ok(member.cluster);
            }
            self.try_next_member(
                &member,
                "the store has not been created yet; run 'yfs init' if it is new".into(),
                None,
            )
            .await;
        }
    }

    /// Executes one command.
    pub(crate) async fn execute(&self, command: &Command) -> Result<Done, StoreError> {
        let command = Bytes::from(postcard::to_vec(command).map_err(|_| StoreError::Rejected(Refusal::TooLarge))?);
        let done = self.execute_all(vec![command]).await?.pop().unwrap_or(Err(Denial::Fenced));
        done.map_err(|denial| StoreError::Rejected(Refusal::Denied(denial)))
    }

    /// Executes encoded commands in order.
    pub(crate) async fn execute_all(&self, commands: Vec<Bytes>) -> Result<Vec<Result<Done, Denial>>, StoreError> {
        self.call(|client, context| {
            let commands = commands.clone();
            async move { client.execute(context, commands).await }.boxed()
        })
        .await
    }

    /// Returns the number of a removed mount's last executed record, or `None` if the mount must not replay its log.
    /// Fails if the store does not support replays.
    pub(crate) async fn count_executed(&self, mount: MountId) -> Result<Option<u64>, StoreError> {
        let command = Bytes::from(postcard::to_vec(&Command::CountExecuted(mount)).expect("a command can be encoded"));
        let ask = |client: StoreServiceClient, context| {
            let commands = vec![command.clone()];
            async move { client.execute(context, commands).await }.boxed()
        };
        match self.call_with_responder(ANSWER_TIMEOUT, ask).await?.0.pop() {
            Some(Ok(Done::Executed(count))) => Ok(count),
            Some(Err(denial @ Denial::Impossible(_))) => Err(StoreError::Rejected(Refusal::Denied(denial))),
            _ => Err(StoreError::WrongAnswer),
        }
    }

    /// Queries the file system. The answers reflect all changes that were executed before the request.
    pub(crate) async fn fetch(&self, fetch: &Fetch) -> Result<Vec<StoreAnswer>, StoreError> {
        self.call(|client, context| {
            let fetch = fetch.clone();
            async move { client.fetch(context, fetch).await }.boxed()
        })
        .await
    }

    /// Upgrades the store to use a database. The inner error says why that is not possible.
    pub(crate) async fn upgrade(&self) -> Result<Result<(), String>, StoreError> {
        let upgrade = |client: StoreServiceClient, context| async move { client.upgrade(context).await }.boxed();
        Ok(self.call_with_responder(ANSWER_TIMEOUT, upgrade).await?.0)
    }

    /// Changes the membership. The inner error says why that is not possible.
    pub(crate) async fn change_members(&self, change: &MemberChange) -> Result<Result<(), String>, StoreError> {
        let ask = |client: StoreServiceClient, context| {
            let change = change.clone();
            async move { client.change_members(context, change).await }.boxed()
        };
        Ok(self.call_with_responder(OPERATION_TIMEOUT, ask).await?.0)
    }

    /// Returns those of the given extents that will never be needed again.
    pub(crate) async fn unneeded(&self, extents: &[ExtentId]) -> Result<Vec<ExtentId>, StoreError> {
        let ask = |client: StoreServiceClient, context| {
            let extents = extents.to_vec();
            async move { client.unneeded(context, extents).await }.boxed()
        };
        Ok(self.call_with_responder(ANSWER_TIMEOUT, ask).await?.0)
    }

    /// Starts reading a state that includes all changes that were executed before the request.
    pub(crate) async fn read_state(&self, extents: Extents) -> Result<Reader, StoreError> {
        let pins = extents == Extents::Pinned;
        let begin =
            move |client: StoreServiceClient, context| async move { client.read_state(context, pins).await }.boxed();
        let (id, member) = self.call_with_responder(ANSWER_TIMEOUT, begin).await?;
        Ok(Reader { member, id })
    }

    /// Sends a request, retrying until it gets a response.
    async fn call<T: Send + 'static>(
        &self,
        request: impl Fn(StoreServiceClient, Context) -> ResponseFuture<T> + Send,
    ) -> Result<T, StoreError> {
        Ok(self.call_with_responder(ANSWER_TIMEOUT, request).await?.0)
    }

    /// Sends a request, retrying until the primary responds. Returns the response and the member that sent it.
    ///
    /// `answer_timeout` applies to the first attempt. Fails if the primary rejects the request itself, if the members
    /// are outdated, or if no primary responds within [`OPERATION_TIMEOUT`].
    async fn call_with_responder<T: Send + 'static>(
        &self,
        mut answer_timeout: Duration,
        request: impl Fn(StoreServiceClient, Context) -> ResponseFuture<T> + Send,
    ) -> Result<(T, Arc<Member>), StoreError> {
        let began = Instant::now();
        loop {
            let member = self.member(began).await?;
            let sent: ResponseFuture<T> = if self.is_retry_on_slow_link() {
                // Resending a slow request to a member that keeps rejecting it would count as progress, and hide an
                // outage.
                send_after_probe(member.client.clone(), request(member.client.clone(), context()))
            } else {
                request(member.client.clone(), context())
            };

            // From the outside in, the nested results represent a timeout, a broken connection and a rejection.
            let (problem, hint) = match member.await_response(answer_timeout, sent).await {
                Some(Ok(Ok(answer))) => {
                    *self.silent_since.lock() = None;
                    self.search.lock().await.route.on_success();
                    return Ok((answer, member));
                }
                // These rejections are final. After any other failure, the search for the primary continues.
                Some(Ok(Err(refusal @ (Refusal::Denied(_) | Refusal::TooLarge)))) => {
                    *self.silent_since.lock() = None;
                    return Err(StoreError::Rejected(refusal));
                }
                Some(Ok(Err(Refusal::NotPrimary { hint }))) => ("not the primary".into(), hint),
                Some(Ok(Err(refusal))) => (refusal.to_string(), None),
                Some(Err(error)) => (describe(&error), None),
                None => {
                    let problem = no_response(answer_timeout);
                    answer_timeout = (answer_timeout * 2).min(OPERATION_TIMEOUT);
                    (problem, None)
                }
            };
            self.try_next_member(&member, problem, hint).await;
        }
    }

    /// Whether the last attempt failed, and the link has recently carried a slow message.
    fn is_retry_on_slow_link(&self) -> bool {
        !self.silent_for().is_zero() && self.link.idle_for() < OPERATION_TIMEOUT
    }

    /// The member that is believed to be the primary.
    async fn member(&self, began: Instant) -> Result<Arc<Member>, StoreError> {
        let mut search = self.search.lock().await;
        loop {
            if let Some(member) = &search.member {
                return Ok(Arc::clone(member));
            }
            if began.elapsed() >= OPERATION_TIMEOUT {
                let tried: Vec<String> = search.route.tried().iter().map(ToString::to_string).collect();
                return Err(StoreError::NoPrimary(tried.join("; ")));
            }
            // A mount that was connected before may have unsaved changes, so it treats this like any other outage.
            if !search.has_connected
                && search.route.finds_only_outdated()
                && let Some(tried) = search.route.tried().last()
            {
                return Err(StoreError::Outdated(tried.clone()));
            }
            let members = self.members.lock().clone();
            if members != search.members
                && let Some(route) = Route::new(members.clone())
            {
                search.route = route;
                search.members = members;
            }
            let (endpoint, pause) = search.route.next_server();
            tokio::time::sleep(pause).await;
            let timeout = search.route.dial_timeout(OPERATION_TIMEOUT);
            match Member::dial_over(&self.link, &endpoint, self.tls.as_ref(), timeout).await {
                Ok(member) => (search.member, search.has_connected) = (Some(member), true),
                Err(error) => {
                    if matches!(error, DialError::Timeout(_)) {
                        search.route.on_silence();
                    }
                    self.silent_since.lock().get_or_insert_with(Instant::now);
                    search.route.on_tried(Tried { endpoint, answer: error.to_string(), cause: (&error).into() }, None);
                }
            }
        }
    }

    /// Moves on to another member, unless another request has already found one.
    async fn try_next_member(&self, member: &Arc<Member>, answer: String, hint: Option<String>) {
        self.silent_since.lock().get_or_insert_with(Instant::now);
        let mut search = self.search.lock().await;
        if search.member.as_ref().is_some_and(|current| Arc::ptr_eq(current, member)) {
            search.member = None;
            search.route.on_failure(&member.endpoint, answer, hint.as_deref());
        }
    }
}

/// The commands for a probe: a small request that changes nothing, and that only a primary accepts.
fn probe() -> Vec<Bytes> {
    vec![postcard::to_vec(&Command::NOTHING).expect("a command can be encoded").into()]
}

/// Sends a request only if the member accepts a probe. Otherwise, returns the probe's rejection.
fn send_after_probe<T: Send + 'static>(client: StoreServiceClient, request: ResponseFuture<T>) -> ResponseFuture<T> {
    let probe = probe();
    async move {
        match client.execute(context(), probe).await? {
            Ok(_) => request.await,
            Err(refusal) => Ok(Err(refusal)),
        }
    }
    .boxed()
}
