//! The service's connection to the cluster. Its first session only reads. The sessions of all callers
//! share its connection.

mod grants;
mod session;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lock_client::{LockClient, QueryError, SessionId};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::sleep;

pub(crate) use self::grants::{Held, acquire};
pub(crate) use self::session::{ClusterSession, SessionLink};
use crate::Backend;

/// Pause between two attempts to open a session.
const PAUSE: Duration = Duration::from_millis(500);
/// Most sessions that are being opened at the same time. Further ones wait in the service, where
/// they cost nothing if their caller leaves.
const OPENS_MAX: usize = 128;
/// Answer while there is no session with the cluster.
pub(crate) const NOT_CONNECTED: &str = "the service is not connected to the cluster";

/// The connection.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// The session that reads. If it is lost, the service opens another.
    reader: watch::Sender<Option<LockClient>>,
    /// Whether the lease of that session is in force.
    answers: AtomicBool,
    /// Shortest lease of a cluster session.
    pub(crate) lease: Duration,
    opens: Semaphore,
    /// Cluster sessions of callers.
    callers: Mutex<BTreeSet<SessionId>>,
}

impl Cluster {
    /// Connects in the background, and again after each loss.
    pub(crate) fn start(backend: impl Backend) -> Arc<Self> {
        let cluster = Arc::new(Cluster {
            reader: watch::Sender::new(None),
            answers: AtomicBool::new(false),
            lease: backend.lease(),
            opens: Semaphore::new(OPENS_MAX),
            callers: Mutex::default(),
        });
        drop(tokio::spawn(Arc::clone(&cluster).stay_connected(backend)));
        cluster
    }

    /// The session that reads.
    pub(crate) fn reader(&self) -> Result<LockClient, QueryError> {
        self.reader.borrow().clone().ok_or(QueryError::Closed)
    }

    /// Waits for the session that reads.
    pub(crate) async fn connected(&self) -> LockClient {
        let mut changes = self.reader.subscribe();
        loop {
            if let Ok(reader) = self.reader() {
                return reader;
            }
            // The channel cannot close before, because `self` has its sender.
            drop(changes.changed().await);
        }
    }

    /// Whether a primary has answered within the last lease.
    pub(crate) fn answers(&self) -> bool {
        self.answers.load(Ordering::Relaxed)
    }

    /// Whether this session belongs to a caller of this service.
    pub(crate) fn is_caller(&self, session: SessionId) -> bool {
        self.callers.lock().contains(&session)
    }

    /// Whether a cluster session of a caller is still open.
    pub(crate) fn has_callers(&self) -> bool {
        !self.callers.lock().is_empty()
    }

    async fn stay_connected(self: Arc<Self>, backend: impl Backend) {
        let mut is_reported = false;
        loop {
            match backend.connect().await {
                Ok(reader) => {
                    if std::mem::take(&mut is_reported) {
                        backend.say("connected to the cluster");
                    }
                    self.use_until_lost(reader).await;
                    backend.say("the cluster has ended the session of the service; callers may have lost their locks");
                }
                Err(reason) if !is_reported => {
                    backend.say(&reason);
                    is_reported = true;
                }
                Err(_) => {}
            }
            sleep(PAUSE).await;
        }
    }

    async fn use_until_lost(self: &Arc<Self>, reader: LockClient) {
        let set_answers = |answers| {
            let cluster = Arc::downgrade(self);
            move || cluster.upgrade().iter().for_each(|cluster| cluster.answers.store(answers, Ordering::Relaxed))
        };
        let lost = Arc::new(Notify::new());
        let in_hook = Arc::clone(&lost);
        self.answers.store(true, Ordering::Relaxed);
        reader.on_suspend(set_answers(false));
        reader.on_resume(set_answers(true));
        reader.on_lost(move || in_hook.notify_one());
        self.reader.send_replace(Some(reader));
        lost.notified().await;
        self.answers.store(false, Ordering::Relaxed);
        self.reader.send_replace(None);
    }
}
