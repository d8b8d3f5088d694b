//! The service's connection to the cluster. The service's own session is only used for reading, and the callers'
//! sessions all share its connection. As long as the cluster rejects that session, the service reads without one.

mod callers;
mod grants;
mod session;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_client::{LockClient, Operator, QueryError, SessionId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;

pub(crate) use self::callers::{CallerGuard, Callers};
pub(crate) use self::grants::{Failure, Held, acquire, permit};
pub(crate) use self::session::{ClusterSession, SessionLink};
use crate::Backend;

/// Delay between attempts to open a session.
const OPEN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of sessions that are opened concurrently. The rest wait in the service, where they cost nothing if
/// their caller disconnects.
const CONCURRENT_OPENS_MAX: usize = 128;
/// Error message for when there is no session with the cluster.
pub(crate) const NOT_CONNECTED: &str = "the service is not connected to the cluster";
/// Error message for a response that does not match its query.
pub(crate) const UNEXPECTED_RESPONSE: &str =
    "the cluster sent an unexpected response; check that lock-server and lockctl are the same version";

/// The shared connection to the cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// Used for listing and watching.
    reader: watch::Sender<Option<Operator>>,
    /// The service's own session, or the reason why there is none. If it is lost, the service opens another.
    session: watch::Sender<Result<LockClient, String>>,
    /// Whether that session's lease is still valid.
    is_responsive: AtomicBool,
    /// The lease of the service's own session, which is also the minimum lease of the cluster session behind an HTTP
    /// session.
    pub(crate) lease: Duration,
    open_permits: Semaphore,
    /// The callers' cluster sessions.
    callers: Mutex<BTreeSet<SessionId>>,
}

impl Cluster {
    /// Connects in the background, and reconnects whenever the session is lost.
    pub(crate) fn start(backend: impl Backend) -> Arc<Self> {
        let cluster = Arc::new(Cluster {
            reader: watch::Sender::new(None),
            session: watch::Sender::new(Err(NOT_CONNECTED.to_owned())),
            is_responsive: AtomicBool::new(false),
            lease: backend.lease(),
            open_permits: Semaphore::new(CONCURRENT_OPENS_MAX),
            callers: Mutex::default(),
        });
        drop(tokio::spawn(Arc::clone(&cluster).stay_connected(backend)));
        cluster
    }

    /// The service's own session, or the reason why there is none.
    pub(crate) fn session(&self) -> Result<LockClient, String> {
        self.session.borrow().clone()
    }

    /// Waits for the service's own session.
    async fn wait_for_session(&self) -> LockClient {
        let mut changes = self.session.subscribe();
        loop {
            if let Ok(session) = self.session() {
                return session;
            }
            // The channel cannot close, because `self` owns its sender.
            drop(changes.changed().await);
        }
    }

    /// The connection used for reads.
    pub(crate) fn reader(&self) -> Result<Operator, QueryError> {
        self.reader.borrow().clone().ok_or(QueryError::Closed)
    }

    /// Waits until the connection used for reads is available.
    pub(crate) async fn wait_for_reader(&self) -> Operator {
        let mut changes = self.reader.subscribe();
        loop {
            if let Ok(reader) = self.reader() {
                return reader;
            }
            // The channel cannot close, because `self` owns its sender.
            drop(changes.changed().await);
        }
    }

    /// Whether a primary has responded within the last lease.
    pub(crate) fn is_responsive(&self) -> bool {
        self.is_responsive.load(Ordering::Relaxed)
    }

    /// Whether this session belongs to a caller of this service.
    pub(crate) fn is_caller(&self, session: SessionId) -> bool {
        self.callers.lock().contains(&session)
    }

    /// Whether any caller's cluster session is still open.
    pub(crate) fn has_callers(&self) -> bool {
        !self.callers.lock().is_empty()
    }

    async fn stay_connected(self: Arc<Self>, backend: impl Backend) {
        loop {
            let session = tokio::select! {
                session = self.open(&backend) => session,
                never = self.read_without_session(&backend) => match never {},
            };
            self.use_until_lost(session).await;
            backend.say(
                "the service lost its cluster session and is reconnecting; HTTP clients may have lost their locks",
            );
            sleep(OPEN_RETRY_DELAY).await;
        }
    }

    async fn open(&self, backend: &impl Backend) -> LockClient {
        let mut is_reported = false;
        loop {
            match backend.connect().await {
                Ok(session) => {
                    if is_reported {
                        backend.say("connected to the cluster");
                    }
                    return session;
                }
                Err(reason) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        backend.say(&reason);
                    }
                    drop(self.session.send_replace(Err(format!("{NOT_CONNECTED}: {reason}"))));
                }
            }
            sleep(OPEN_RETRY_DELAY).await;
        }
    }

    /// Sleeps before the first attempt, to avoid an extra connection if the session opens right away.
    async fn read_without_session(&self, backend: &impl Backend) -> ! {
        while self.reader().is_err() {
            sleep(OPEN_RETRY_DELAY).await;
            self.reader.send_replace(backend.operator().await);
        }
        std::future::pending().await
    }

    async fn use_until_lost(self: &Arc<Self>, reader: LockClient) {
        let set_answers = |answers| {
            let cluster = Arc::downgrade(self);
            move || {
                if let Some(cluster) = cluster.upgrade() {
                    cluster.is_responsive.store(answers, Ordering::Relaxed);
                }
            }
        };
        let lost = Arc::new(Notify::new());
        let in_hook = Arc::clone(&lost);
        self.is_responsive.store(true, Ordering::Relaxed);
        reader.on_suspend(set_answers(false));
        reader.on_resume(set_answers(true));
        reader.on_lost(move || in_hook.notify_one());
        self.reader.send_replace(Some(reader.operator()));
        drop(self.session.send_replace(Ok(reader)));
        lost.notified().await;
        self.is_responsive.store(false, Ordering::Relaxed);
        self.reader.send_replace(None);
        drop(self.session.send_replace(Err(NOT_CONNECTED.to_owned())));
    }
}
