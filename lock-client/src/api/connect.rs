//! The settings of a client, and the start of its threads.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use lock_protocol::{
    ClientIdentity, DeadSession, GroupName, LEASE_MAX, LEASE_MIN, LOCK_DELAY_MAX, NameError, RecoveryGroup,
    SessionOptions,
};
use tokio::sync::{oneshot, watch};
use wire::Tls;

use crate::api::client::LockClient;
use crate::api::operator::{Operator, Via};
use crate::core::cache::reuse::Caching;
use crate::core::opening::Opening;
use crate::core::session::{DEFAULT_LEASE, nanoseconds};
use crate::core::session_events::CacheLimits;
use crate::error::{ConnectError, RecoveryError};
use crate::shell::clerk::{ClerkThread, Join, Link, Served, Start};
use crate::shell::clock::Clock;
use crate::shell::connection::cluster::{Cluster, ClusterIdentity};
use crate::shell::connection::search::Search;
use crate::shell::connection::sessionless::Sessionless;
use crate::shell::hooks::recoverer::{RECOVERY_LIMIT, Recoverer, RecoveryHook};
use crate::shell::hooks::releaser::Releaser;
use crate::shell::parts::SessionParts;
use crate::shell::platform::host_name;
use crate::shell::shared::Shared;
use crate::shell::state::{Observer, StateChange};

/// Longest name of a client or host in the protocol.
const IDENTITY_MAX_BYTES: usize = 255;
/// How often a session that has opened late looks for its first renewal.
const RENEWAL_CHECK: Duration = Duration::from_millis(2);
/// How often [`LockClient::until_lease_is_fresh`] looks at the lease.
const FRESH_CHECK: Duration = Duration::from_millis(20);

/// The recovery group and its hook, or why the group's name is not valid.
type Recovery = Result<RecoveryHook, NameError>;

/// Settings of a client; see [`LockClient::builder`] and [`crate::blocking::LockClient::builder`].
#[derive(Clone, Debug)]
pub struct Builder {
    endpoints: Vec<String>,
    name: String,
    lease: Duration,
    lock_delay: Duration,
    recovery: Option<Recovery>,
    recovery_limit: Duration,
    connect_timeout: Duration,
    flush_limit: Duration,
    limits: CacheLimits,
    tls: Option<Tls>,
    cluster: Option<ClusterIdentity>,
    observer: Option<Observer>,
    answers: Option<watch::Sender<String>>,
    link: Option<Arc<Link>>,
    pub(crate) thread: Option<ClerkThread>,
}

impl Builder {
    pub(crate) fn new(endpoints: Vec<String>) -> Self {
        let program = std::env::args_os().next().unwrap_or_default();
        Builder {
            endpoints,
            name: program.to_string_lossy().rsplit('/').next().unwrap_or_default().to_owned(),
            lease: DEFAULT_LEASE,
            lock_delay: Duration::ZERO,
            recovery: None,
            recovery_limit: RECOVERY_LIMIT,
            connect_timeout: Duration::from_secs(10),
            flush_limit: Duration::from_secs(10),
            limits: CacheLimits {
                locks: 100_000,
                idle_ns: nanoseconds(Duration::from_secs(3600)),
                caching: Caching::Adaptive,
            },
            tls: None,
            cluster: None,
            observer: None,
            answers: None,
            link: None,
            thread: None,
        }
    }

    /// Name that operators see as the holder of a lock, for example "indexer-7". Default: the
    /// program's name.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Requested lease, between [`LEASE_MIN`] and [`LEASE_MAX`]. Default: 15 s.
    ///
    /// A guard is sure to survive an outage of 65 % of the lease, and a longer one with an
    /// [outage grace](crate::LockGuard::set_outage_grace). If the client crashes,
    /// its locks stay taken until the lease ends.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease.clamp(LEASE_MIN, LEASE_MAX);
        self
    }

    /// Time for which this client's exclusive locks stay taken after its session expired or was
    /// abandoned, at most [`LOCK_DELAY_MAX`]. Default: none. It does not apply to locks that the
    /// client released, or if the client closed its session.
    ///
    /// Use it for resources that cannot check fencing tokens. Late writes of this client then have
    /// time to arrive.
    #[must_use]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay.min(LOCK_DELAY_MAX);
        self
    }

    /// Makes this client a member of a recovery group. If its session expires or is abandoned, its
    /// exclusive locks become free only after the hook of another member has recovered its
    /// unfinished work, for example from its log. This client's hook is called for dead sessions of
    /// the group, on a thread of its own. Several can run at the same time.
    ///
    /// The server assigns each recovery to one member. If the server later assigns the recovery to
    /// another member, the first one can learn of this late. So the hook must first make the store
    /// refuse the dead session and all smaller values of [`DeadSession::token`]. If the hook fails,
    /// the server asks another member. The client drops the hook's future when the recovery is
    /// assigned to another member, and after [`Builder::recovery_limit`]. The hook must not acquire
    /// locks of the dead session, because these locks stay closed until the recovery is done.
    #[must_use]
    pub fn recovery_group<F, Fut>(self, name: impl AsRef<str>, hook: F) -> Self
    where
        F: Fn(DeadSession) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), RecoveryError>> + Send + 'static,
    {
        self.with_recovery(name.as_ref(), true, hook)
    }

    /// Like [`Builder::recovery_group`], but this client leaves no work that needs recovery.
    #[must_use]
    pub fn recovery_helper<F, Fut>(self, name: impl AsRef<str>, hook: F) -> Self
    where
        F: Fn(DeadSession) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), RecoveryError>> + Send + 'static,
    {
        self.with_recovery(name.as_ref(), false, hook)
    }

    fn with_recovery<F, Fut>(mut self, name: &str, required: bool, hook: F) -> Self
    where
        F: Fn(DeadSession) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), RecoveryError>> + Send + 'static,
    {
        let named = |name| RecoveryHook {
            group: RecoveryGroup { name, required },
            hook: Arc::new(move |dead| hook(dead).boxed()),
        };
        self.recovery = Some(GroupName::new(name).map(named));
        self
    }

    /// Longest run of the recovery hook. After it the server asks another member of the group.
    /// Default: 10 min.
    #[must_use]
    pub fn recovery_limit(mut self, limit: Duration) -> Self {
        self.recovery_limit = limit;
        self
    }

    /// Longest search for a primary by `connect`. Default: 10 s.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Longest run of the revoke hook. After it the client drops the hook's future and calls the
    /// hook again. Default: 10 s.
    #[must_use]
    pub fn flush_limit(mut self, limit: Duration) -> Self {
        self.flush_limit = limit;
        self
    }

    /// Most locks that are cached (default: 100,000), and longest time that an unused lock is
    /// cached (default: 1 h). The client can hold more locks than the limit while they are in use.
    ///
    /// After this call, the client keeps every lock after its use. By default, a client without a
    /// revoke hook or a recovery group does that only where it has paid recently.
    #[must_use]
    pub fn cache(mut self, locks: usize, idle: Duration) -> Self {
        self.limits = CacheLimits { locks: locks.max(1), idle_ns: nanoseconds(idle), caching: Caching::Always };
        self
    }

    /// Releases each lock when its last local user has stopped, also if the client has hooks.
    #[must_use]
    pub fn no_cache(mut self) -> Self {
        self.limits.caching = Caching::Never;
        self
    }

    /// Uses mutual TLS with this certificate. Without it, connections are not encrypted. New
    /// connections use renewed certificate files.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Keeps the session in the same cluster as the other sessions with this identity. Use it for the
    /// session that follows a lost one, and in a child of `fork()`. By default, each session belongs to
    /// the cluster that opened it.
    ///
    /// A client believes no server of another cluster. It moves only if its leases have ended, no known
    /// address answers for its cluster, and more than half of its endpoints belong to one new cluster.
    /// Its sessions are then lost. It opens no session in a cluster whose tokens are below one that it has seen.
    #[must_use]
    pub fn cluster(mut self, identity: &ClusterIdentity) -> Self {
        self.cluster = Some(identity.clone());
        self
    }

    /// Sets a function that is called when the session is open, and at each change of its
    /// [`state`](LockClient::state). It runs on the thread that renews the lease, so it must not block.
    #[must_use]
    pub fn on_state_change(mut self, observer: impl Fn(&StateChange) + Send + Sync + 'static) -> Self {
        self.observer = Some(Observer::new(observer));
        self
    }

    /// Keeps the last answer of each server in `answers` while the client searches for a primary.
    #[doc(hidden)]
    #[must_use]
    pub fn report_answers(mut self, answers: watch::Sender<String>) -> Self {
        self.answers = Some(answers);
        self
    }

    /// Uses the connection and the thread of `client`, with its endpoints, cluster and certificate. The
    /// new client has a session of its own, with its own name, lease, cache and places in queues. It
    /// does not keep `client` alive, and does not end with it.
    ///
    /// Use it if one process needs many sessions. Their renewals share messages. While the primary
    /// has version 0.1.1 or an earlier one, and in a forked process, the new client gets a connection
    /// of its own.
    #[must_use]
    pub fn share_connection(mut self, client: &LockClient) -> Self {
        self.link = Some(Arc::clone(client.link()));
        self
    }

    /// Opens a session. Works under any executor, because the client has its own thread. Programs
    /// without async call [`Builder::connect_blocking`].
    ///
    /// # Errors
    /// See [`ConnectError`], which contains the answer of each server that was tried.
    pub async fn connect(self) -> Result<LockClient, ConnectError> {
        let (link, started) = (self.link()?, Instant::now());
        if let Some(Err(error)) = &self.recovery {
            return Err(ConnectError::Group(error.clone()));
        }
        let connect = async {
            loop {
                let (answer, connected) = oneshot::channel();
                let (opening, options, answers) = (self.opening(), self.options(), self.answers.clone());
                let search = Search { opening, options, started, limit: self.connect_timeout, answers };
                let is_first = link.join(Join { search, start: self.start(Arc::clone(&link), answer) })?;
                match connected.await {
                    Ok(connected) => return Ok(with_fresh_lease(connected?).await),
                    // The thread of the shared connection has ended with its last session.
                    Err(_) if !is_first && started.elapsed() < self.connect_timeout => {}
                    Err(_) => return Err(ConnectError::ThreadEnded),
                }
            }
        };
        let forked = ConnectError::Thread(std::io::Error::other("it belongs to the parent of this forked process"));
        link.origin.confine(forked, connect).await
    }

    /// Finds the primary without opening a session, so it also succeeds in a full cluster. Only the
    /// endpoints, [`Builder::tls`], [`Builder::cluster`] and [`Builder::connect_timeout`] apply.
    ///
    /// It needs a tokio runtime, on which a task keeps the connection. A child of `fork()` cannot use
    /// the result.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub async fn connect_operator(self) -> Result<Operator, ConnectError> {
        let connection = Sessionless::connect(Arc::clone(&self.link()?.cluster), self.connect_timeout);
        Ok(Operator(Via::Sessionless(Arc::new(Box::pin(connection).await?))))
    }

    fn link(&self) -> Result<Arc<Link>, ConnectError> {
        if let Some(link) = &self.link {
            return Ok(link.in_this_process()?);
        }
        let endpoints = self.endpoints.iter().map(|endpoint| endpoint.trim().parse()).collect::<Result<_, _>>()?;
        let cluster = Cluster::new(endpoints, self.tls.clone(), self.cluster.clone().unwrap_or_default());
        Ok(Arc::new(Link::new(cluster, self.thread.clone())?))
    }

    /// Returns the function that the clerk's thread calls when the session is open or has failed. That function sends
    /// the client or the error to `answer`, and returns the session that the clerk has to serve.
    fn start(&self, link: Arc<Link>, answer: oneshot::Sender<Result<LockClient, ConnectError>>) -> Start {
        let releaser = Releaser::on_demand(self.flush_limit);
        let (recoverer, limits) = (Recoverer::new(self.recovery_hook(), self.recovery_limit), self.limits);
        let (mut observer, cluster) = (self.observer.clone(), Arc::clone(&link.cluster));
        let (seen, started) = (cluster.identity.greatest_number(), Instant::now());
        Box::new(move |opened| {
            // The clerk drops `in_use` when it has let go of the session. The client notices that through `served`.
            let (in_use, served) = watch::channel(());
            let client = opened.map(|(session, context, runtime)| {
                tracing::debug!(session = %session.id(), "opened a session");
                let shared = Shared::new(session, context, Clock::default());
                shared.identity.get_or_init(|| cluster.identity.clone());
                LockClient::new(SessionParts::new(shared, releaser, recoverer, limits), runtime, link, served)
            });

            // The clerk serves the session even if the check below refuses it, because the clerk has to close it.
            let parts = client.as_ref().ok().map(|client| Arc::clone(client.parts()));
            // Session ids and tokens only grow. An id that is not above `seen` shows that the cluster has lost data.
            let client = client.and_then(|client| match cluster.check_session(client.session(), seen) {
                Ok(()) => Ok(client),
                // The drop of the client ends the session.
                Err(tried) => Err(ConnectError::NoPrimary { waited: started.elapsed(), tried }),
            });
            // The program never gets a refused session, so its observer gets no reports about it.
            if client.is_err() {
                observer = None;
            }

            // If the caller has dropped the future, this drops the client, which ends the session.
            drop(answer.send(client));
            parts.map(|parts| Served { parts, observer, in_use })
        })
    }

    fn options(&self) -> SessionOptions {
        let lock_delay_ms = u64::try_from(self.lock_delay.as_millis()).unwrap_or(u64::MAX);
        SessionOptions { lock_delay_ms, recovery: self.recovery_hook().map(|hook| hook.group) }
    }

    fn recovery_hook(&self) -> Option<RecoveryHook> {
        self.recovery.as_ref().and_then(|recovery| recovery.as_ref().ok()).cloned()
    }

    /// The clerk's thread chooses the nonce. This thread's random generator may be a copy from before a
    /// fork, so two processes could get the same nonce, and with it the same session (L3).
    fn opening(&self) -> Opening {
        let identity = ClientIdentity { client: cut(&self.name), host: cut(&host_name()), pid: std::process::id() };
        Opening::without_nonce(u64::try_from(self.lease.as_millis()).unwrap_or(u64::MAX), identity)
    }
}

/// The lease counts from the first attempt to open the session (L3). If much of it is gone, this waits for the first
/// renewal, which the clerk sends at once. The wait ends with the lease.
async fn with_fresh_lease(client: LockClient) -> LockClient {
    let shared = client.shared();
    let (left, first_ns) = shared.lease.left_and_deadline();
    if left < shared.lease_length() / 10 * 7 {
        while matches!(shared.lease.left_and_deadline(), (left, until_ns) if until_ns == first_ns && !left.is_zero()) {
            shared.sleep(RENEWAL_CHECK).await;
        }
    }
    client
}

impl LockClient {
    /// Waits until three fifths of the lease are left, or the session has ended.
    ///
    /// Directly after an outage, a grant can arrive before the renewal. A slow cluster never leaves
    /// three fifths, so the wait also ends when the lease has been in force for its whole length.
    #[doc(hidden)]
    pub async fn until_lease_is_fresh(&self) {
        let (shared, mut in_force_for) = (self.shared(), Duration::ZERO);
        let lease = shared.lease_length();
        while shared.lease.left() < lease / 5 * 3 && in_force_for < lease && !shared.is_over() && !self.is_inherited() {
            shared.sleep(FRESH_CHECK).await;
            in_force_for = if shared.lease.left().is_zero() { Duration::ZERO } else { in_force_for + FRESH_CHECK };
        }
    }
}

fn cut(text: &str) -> String {
    text[..text.floor_char_boundary(IDENTITY_MAX_BYTES)].to_owned()
}
