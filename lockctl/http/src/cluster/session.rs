//! The cluster session behind one HTTP session.
//!
//! A task opens it in the background, so a caller gets its HTTP session even while the cluster is unavailable. The
//! client library renews it until the task ends it. If the cluster ends it first, the caller's locks are lost, and its
//! next acquire opens a new one.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use lock_client::{ConnectError, LockClient, NoSession, QueryError, RunOutcome, SessionSource};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::{Cluster, Held, NOT_CONNECTED, OPEN_RETRY_DELAY};
use crate::sessions::{Ending, NewSession, Refusal};

/// How long reporting its lost runs may delay ending an expired session.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The open session, or the reason why there is none.
type State = Result<LockClient, Refusal>;

fn not_connected() -> State {
    Err(Refusal::Unavailable(NOT_CONNECTED.to_owned()))
}

/// Owns the session.
pub(crate) struct ClusterSession {
    link: SessionLink,
    end: oneshot::Sender<(Ending, Vec<Held>)>,
}

impl ClusterSession {
    pub(crate) fn open(cluster: Arc<Cluster>, new: NewSession) -> Self {
        let link = SessionLink { state: watch::Sender::new(not_connected()), reports: watch::Sender::new(()) };
        let (end, ended) = oneshot::channel();
        drop(tokio::spawn(run_session(cluster, new, link.clone(), ended)));
        ClusterSession { link, end }
    }

    pub(crate) fn link(&self) -> SessionLink {
        self.link.clone()
    }

    /// Ends the session, and then drops the grants. An abandoned session has already ended when this returns.
    pub(crate) fn end(self, ending: Ending, grants: Vec<Held>) {
        if ending == Ending::Abandoned
            && let Ok(client) = self.link.current()
        {
            client.abandon();
        }
        drop(self.end.send((ending, grants)));
    }
}

/// A handle to the session.
#[derive(Clone)]
pub(crate) struct SessionLink {
    state: watch::Sender<State>,
    /// Each task that reports a run's outcome holds a receiver. The session is not ended until these tasks have
    /// finished.
    pub(super) reports: watch::Sender<()>,
}

impl SessionLink {
    pub(crate) fn current(&self) -> State {
        self.state.borrow().clone()
    }

    /// Waits until the session is open.
    pub(crate) async fn client(&self) -> LockClient {
        let mut changes = self.state.subscribe();
        loop {
            if let Ok(client) = self.current() {
                return client;
            }
            // The channel cannot close, because `self` is its sender.
            drop(changes.changed().await);
        }
    }

    /// Waits until the session is open, or has been rejected because of a limit.
    pub(crate) async fn client_within_limits(&self) -> State {
        drop(self.state.subscribe().wait_for(|state| matches!(state, Ok(_) | Err(Refusal::Limit(_)))).await);
        self.current()
    }

    async fn lost(&self) {
        self.state.subscribe().wait_for(Result::is_err).await.map(drop).unwrap_or_default();
    }
}

/// The session's task looks for the primary and never gives up, so a call only has to wait for it.
impl SessionSource for SessionLink {
    type Session = LockClient;
    type OpenError = Infallible;
    type Error = Refusal;

    fn current(&self) -> Result<Option<LockClient>, Refusal> {
        Ok(self.state.borrow().as_ref().ok().cloned())
    }

    async fn open(&self) -> Result<LockClient, Infallible> {
        Ok(self.client().await)
    }

    async fn is_outage(&self, error: &Infallible) -> bool {
        match *error {}
    }

    fn forget(&self, ended: &LockClient) {
        if self.current().is_ok_and(|client| client.session() == ended.session()) {
            drop(self.state.send_replace(not_connected()));
        }
    }

    async fn explain(&self, _: NoSession<Infallible>, _: Duration) -> Refusal {
        QueryError::Closed.into()
    }
}

/// A session that is registered as one of the service's callers.
struct RegisteredSession {
    cluster: Arc<Cluster>,
    client: LockClient,
}

impl RegisteredSession {
    async fn connect(cluster: &Arc<Cluster>, reader: &LockClient, new: &NewSession) -> Result<Self, ConnectError> {
        // With caching off, each holder gets a higher token, and a held lock is always in use.
        let builder = LockClient::builder([""; 0]).share_connection(reader).no_cache();
        let client = builder.name(&new.name).lease(new.lease).connect().await?;
        cluster.callers.lock().insert(client.session());
        Ok(RegisteredSession { cluster: Arc::clone(cluster), client })
    }
}

impl Drop for RegisteredSession {
    fn drop(&mut self) {
        // Dropping a client whose session has not ended would block the service's thread.
        self.client.abandon();
        self.cluster.callers.lock().remove(&self.client.session());
    }
}

async fn run_session(
    cluster: Arc<Cluster>,
    new: NewSession,
    link: SessionLink,
    mut ended: oneshot::Receiver<(Ending, Vec<Held>)>,
) {
    let (open, end) = loop {
        let (reader, turn) = tokio::select! {
            biased;
            _ = &mut ended => return,
            ready = async { (cluster.wait_for_session().await, cluster.open_permits.acquire().await) } => ready,
        };
        // This is never cancelled, because that would drop a client. It is boxed so that it only takes up memory while
        // it runs.
        let opened = Box::pin(RegisteredSession::connect(&cluster, &reader, &new)).await;
        drop((reader, turn));
        match opened {
            Ok(open) => {
                drop(link.state.send_replace(Ok(open.client.clone())));
                tokio::select! {
                    end = &mut ended => break (open, end),
                    () = link.lost() => {}
                }
            }
            Err(error) => {
                // The service's own session has the same identity and is open, so a rejection can only be due to a
                // limit.
                let refusal =
                    if matches!(error, ConnectError::Refused(_)) { Refusal::Limit } else { Refusal::Unavailable };
                drop(link.state.send_replace(Err(refusal(error.to_string()))));
                sleep(OPEN_RETRY_DELAY).await;
            }
        }
    };
    link.reports.closed().await;
    // If no primary confirms that the session has ended, it expires with its lease.
    match end {
        Ok((Ending::Expired, grants)) => {
            // This fails immediately for a grant that is not a run. An outcome that the caller has already reported is
            // kept.
            let reports = grants.iter().map(|held| held.report(RunOutcome::Lost));
            drop(timeout(REPORT_TIMEOUT, join_all(reports)).await);
            // The call's first step invalidates the grants, so dropping them releases nothing.
            drop(futures::join!(Box::pin(open.client.abandon_now()), async { drop(grants) }))
        }
        Ok((Ending::Closed, grants)) => {
            drop(grants);
            drop(Box::pin(open.client.close()).await);
        }
        Ok((Ending::Abandoned, _)) | Err(_) => open.client.abandon(),
    }
}
