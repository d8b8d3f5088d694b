//! A connection to the primary that has no session, and so cannot be rejected by any limit on sessions or locks.
//!
//! A session notices a failover because its renewals fail. Here, a task instead sends a *probe* every second: a small
//! query that a member answers only after a commit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lock_protocol::{LockName, Query, Refusal, Role, ViewSummary};
use tarpc::client::RpcError;
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at};

use crate::core::addresses::Peer;
use crate::core::search::{Rejection, ReportedPrimary};
use crate::core::session::nanoseconds;
use crate::error::{ConnectError, QueryError};
use crate::shell::connection::calls::{CallKind, Calls};
use crate::shell::connection::cluster::Cluster;
use crate::shell::connection::dial::{AbortOnDrop, Connected, context, describe_rpc_error};
use crate::shell::connection::finder::Finder;
use crate::shell::connection::line::{Answer, Service};
use crate::shell::platform::boot_ns;
use crate::shell::sync::Mutex;

/// The pause between probes.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for a probe. Twice the previous probe's duration is added, to allow for slow disks and links.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long probes must go unanswered before the cluster counts as silent.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(9);
/// The probe for a client that may list all names.
const DEFAULT_PROBE_QUERY: Query = Query::Kept { after: None, limit: 1 };
const UNANSWERED: &str = "the member did not respond to a query";

/// The connection. Dropping it stops its task.
#[derive(Debug)]
pub(crate) struct Sessionless {
    prober: Arc<Prober>,
    _task: AbortOnDrop,
}

#[derive(Debug)]
struct Prober {
    cluster: Arc<Cluster>,
    calls: Calls,
    /// `None` once the access rules have denied it. Further denials would only fill the member's log.
    query: Mutex<Option<Query>>,
    last_probe: watch::Sender<AnsweredProbe>,
}

/// An active primary's view, or any other server's rejection.
type ProbeResult = Result<Option<ViewSummary>, Refusal>;

/// A probe that the primary has answered.
#[derive(Clone, Copy, Debug)]
struct AnsweredProbe {
    at: Instant,
    round_trip: Duration,
}

impl Sessionless {
    /// Searches for the primary for at most `limit`.
    pub(crate) async fn connect(cluster: Arc<Cluster>, limit: Duration) -> Result<Self, ConnectError> {
        let query = Mutex::new(Some(DEFAULT_PROBE_QUERY));
        let last = watch::Sender::new(AnsweredProbe { at: Instant::now(), round_trip: Duration::ZERO });
        let prober = Arc::new(Prober { cluster, calls: Calls::new(), query, last_probe: last });
        let primary = prober.search(None, limit).await?;
        Ok(Sessionless { _task: AbortOnDrop::spawn(Arc::clone(&prober).follow(primary)), prober })
    }

    pub(crate) fn calls(&self) -> &Calls {
        &self.prober.calls
    }

    /// Like `Shared::call`, but adds the time needed to detect a hung primary to `limit`.
    pub(crate) async fn call<R, Fut: Answer<R>>(
        &self,
        kind: CallKind,
        limit: Duration,
        ask: impl Fn(Service) -> Fut,
    ) -> Result<R, QueryError> {
        let last = Mutex::new(None);
        let waited = limit + self.prober.timeout();
        let answer = timeout(waited, Box::pin(self.calls().retry_until_answered(kind, ask, sleep, &last))).await;
        answer.unwrap_or_else(|_| Err(QueryError::NoPrimary { waited, last: last.lock().take() }))
    }

    /// Records that the client may list this prefix. Probes use it if their own query was denied.
    pub(crate) fn on_allowed(&self, prefix: &str) {
        self.prober
            .query
            .lock()
            .get_or_insert_with(|| LockName::new(prefix).map_or(DEFAULT_PROBE_QUERY, |name| Query::Forced { name }));
    }

    /// Waits until no probe has been answered for [`SILENCE_TIMEOUT`].
    pub(crate) async fn until_silent(&self) {
        let mut last = self.prober.last_probe.subscribe();
        loop {
            let deadline = last.borrow_and_update().at + SILENCE_TIMEOUT;
            if timeout_at(deadline.into(), last.changed()).await.is_err() {
                return;
            }
        }
    }

    /// Waits for the end of a silence.
    pub(crate) async fn until_served(&self) {
        // The channel cannot close, because `self` holds its sender.
        drop(self.prober.last_probe.subscribe().wait_for(|last| last.at.elapsed() < SILENCE_TIMEOUT).await);
    }
}

impl Prober {
    fn timeout(&self) -> Duration {
        PROBE_TIMEOUT + 2 * self.last_probe.borrow().round_trip
    }

    /// Hands each successive primary to the calls, until its connection closes or a probe fails.
    async fn follow(self: Arc<Self>, mut primary: Connected) {
        loop {
            let server = primary.server.clone();
            let reader = primary.reader.take();
            tracing::debug!(endpoint = %server.endpoint, "found the primary");
            self.calls.set_server(Some(server));
            let probes = async {
                sleep(PROBE_PAUSE).await;
                while self.is_still_primary(&primary).await {
                    sleep(PROBE_PAUSE).await;
                }
            };
            tokio::select! {
                () = probes => {}
                _ = async { (&mut reader?.0).await.ok() } => {}
            }
            let left = primary.peer.clone();
            drop(primary);
            self.calls.set_server(None);
            primary = self.search_forever(&left).await;
        }
    }

    /// Keeps searching even while all members are outdated.
    async fn search_forever(self: &Arc<Self>, left: &Peer) -> Connected {
        loop {
            match self.search(Some(left.clone()), Duration::MAX).await {
                Ok(found) => return found,
                Err(error) => tracing::debug!(%error, "looking for the primary"),
            }
        }
    }

    async fn search(self: &Arc<Self>, left: Option<Peer>, limit: Duration) -> Result<Connected, ConnectError> {
        let mut finder = Finder::new(&self.cluster, left, (Instant::now(), limit), UNANSWERED)?;
        let probe = |service: Service| {
            let prober = Arc::clone(self);
            let began = Instant::now();
            async move { Ok((began, prober.send_probe(&service).await.map_err(describe_rpc_error)?)) }
        };
        loop {
            let (socket, (began, answer)) = finder.next_answer(probe).await?;
            match self.on_answer(finder.connected(socket).cluster, began, answer) {
                Ok(()) => return Ok(finder.finish(socket).0),
                Err(rejection) => finder.on_rejection(socket, rejection),
            }
        }
    }

    /// Sends a probe, and returns whether the server is still the primary.
    async fn is_still_primary(&self, Connected { server, cluster, .. }: &Connected) -> bool {
        let began = Instant::now();
        let result = match timeout(self.timeout(), self.send_probe(&server.service)).await {
            Ok(Ok(answer)) => self.on_answer(*cluster, began, answer).map_err(|rejection| rejection.answer),
            Ok(Err(error)) => Err(describe_rpc_error(error)),
            Err(_) => Err(UNANSWERED.to_owned()),
        };
        let Err(answer) = result else { return true };
        tracing::debug!(endpoint = %server.endpoint, %answer, "looking for the primary");
        false
    }

    /// Handles the answer to a probe that was sent at `began`, from a server with this cluster id. Returns an error
    /// unless that server is the client's primary.
    fn on_answer(&self, cluster: u128, began: Instant, answer: ProbeResult) -> Result<(), Rejection> {
        let view = answer?;
        // The client moves to another cluster only after a silence, just as a session does only after its lease has
        // expired.
        let opened = self.cluster.on_opened(cluster, boot_ns() + nanoseconds(SILENCE_TIMEOUT));
        opened.map_err(|answer| Rejection { answer, primary: ReportedPrimary::Nobody })?;
        // The next search can then try members that are not among the configured endpoints.
        if let Some(view) = &view {
            self.cluster.on_view(view);
        }
        self.last_probe.send_replace(AnsweredProbe { at: Instant::now(), round_trip: began.elapsed() });
        Ok(())
    }

    /// Sends one probe together with a status call. An error means that the connection broke.
    async fn send_probe(&self, service: &Service) -> Result<ProbeResult, RpcError> {
        let query = self.query.lock().clone();
        let answer = async {
            // A query that was denied once is not sent again, and counts as denied.
            let Some(query) = query else { return Ok(Err(Refusal::Denied(String::new()))) };
            let answer = service.query(context(), query).await?;
            if matches!(answer, Err(Refusal::Denied(_))) {
                *self.query.lock() = None;
            }
            Ok(answer)
        };
        let (answer, status) = tokio::try_join!(answer, service.status(context()))?;
        match answer {
            Ok(_) => {}
            // A member in any role can give these answers, so its status decides.
            Err(Refusal::Denied(_) | Refusal::Busy(_)) => {
                let is_serving_primary = status.role == Role::Primary && status.serving;
                if !is_serving_primary {
                    return Ok(Err(Refusal::NotPrimary { hint: status.view.and_then(primary_address) }));
                }
            }
            Err(refusal) => return Ok(Err(refusal)),
        }
        Ok(Ok(status.view))
    }
}

fn primary_address(view: ViewSummary) -> Option<String> {
    let primary = view.members.into_iter().find(|member| member.id == view.primary)?;
    Some(primary.address)
}
