//! Configuring a client and starting its threads.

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
use crate::shell::clerk::{ClerkThread, JoinRequest, Link, ServedSession, Start};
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

/// Maximum length of a client or host name in the protocol.
const IDENTITY_MAX_BYTES: usize = 255;
/// How often a session that opened late checks for its first renewal.
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How often [`LockClient::until_lease_is_fresh`] checks the lease.
const FRESH_LEASE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The recovery group and its hook, or the reason the group's name is invalid.
type Recovery = Result<RecoveryHook, NameError>;

/// Configures a client; see [`LockClient::builder`].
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

    /// Sets the holder name that operators see, such as "indexer-7". It is truncated to 255 bytes. Default: the
    /// binary's name.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = name.into();
        self
    }

    /// Sets the lease to request, between [`LEASE_MIN`] and [`LEASE_MAX`]. Default: 15 s.
    ///
    /// Guards are guaranteed to survive an outage lasting 65 % of the lease, or longer with a
    /// [grace period](crate::LockGuard::set_outage_grace). If the client crashes, its locks remain held until the lease
    /// expires.
    #[must_use]
    pub fn lease(mut self, lease: Duration) -> Self {
        self.lease = lease.clamp(LEASE_MIN, LEASE_MAX);
        self
    }

    /// Sets how long this client's exclusive locks stay blocked after its session expires or is abandoned, up to
    /// [`LOCK_DELAY_MAX`]. The delay does not apply after a release or a clean close. Default: none.
    ///
    /// Use it for resources that cannot check fencing tokens, to give this client's late writes time to arrive.
    #[must_use]
    pub fn lock_delay(mut self, delay: Duration) -> Self {
        self.lock_delay = delay.min(LOCK_DELAY_MAX);
        self
    }

    /// Joins a recovery group. If this client's session expires or is abandoned, its exclusive locks are freed only
    /// after another member's hook has recovered its unfinished work, for example from its log. This client's hook is
    /// likewise called for the group's dead sessions, on a dedicated thread. Several recoveries can run concurrently.
    ///
    /// The server assigns each recovery to one member, but may reassign it before that member finds out. The hook must
    /// therefore first make the store reject the dead session and all lower values of [`DeadSession::token`]. It must
    /// not acquire the dead session's locks, which stay blocked until the recovery is done.
    ///
    /// If the hook fails, the server asks another member. The hook's future is dropped when the recovery is reassigned,
    /// or after [`Builder::recovery_limit`].
    #[must_use]
    pub fn recovery_group<F, Fut>(self, name: impl AsRef<str>, hook: F) -> Self
    where
        F: Fn(DeadSession) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), RecoveryError>> + Send + 'static,
    {
        self.with_recovery(name.as_ref(), true, hook)
    }

    /// Like [`Builder::recovery_group`], but for a client whose own work never needs recovery.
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

    /// Limits how long the recovery hook may run before the server asks another group member. Default: 10 min.
    #[must_use]
    pub fn recovery_limit(mut self, limit: Duration) -> Self {
        self.recovery_limit = limit;
        self
    }

    /// Limits how long `connect` searches for a primary. Default: 10 s.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Limits how long the revoke hook may run before the client drops its future and retries it. Default: 10 s.
    #[must_use]
    pub fn flush_limit(mut self, limit: Duration) -> Self {
        self.flush_limit = limit;
        self
    }

    /// Limits the number of cached locks (default: 100,000), and how long an unused lock stays cached (default: 1 h).
    /// Locks that are in use can exceed the limit.
    ///
    /// Calling this makes the client cache every lock. By default, a client without a revoke hook or recovery group
    /// caches only where that has recently paid off.
    #[must_use]
    pub fn cache(mut self, locks: usize, idle: Duration) -> Self {
        self.limits = CacheLimits { locks: locks.max(1), idle_ns: nanoseconds(idle), caching: Caching::Always };
        self
    }

    /// Releases each lock as soon as its last local holder finishes, even if the client has hooks.
    #[must_use]
    pub fn no_cache(mut self) -> Self {
        self.limits.caching = Caching::Never;
        self
    }

    /// Enables mutual TLS with this certificate; connections are otherwise unencrypted. New connections pick up renewed
    /// certificate files.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Pins the session to the same cluster as other sessions with this identity. Use it when replacing a lost session,
    /// and in a forked child. By default, each session belongs to the cluster that opened it.
    ///
    /// A client does not trust servers from another cluster. It switches clusters, losing its sessions, only if its
    /// leases have expired, no known address responds for its own cluster, and more than half of its endpoints belong
    /// to the same new one. It never opens a session in a cluster whose tokens are lower than one it has seen.
    #[must_use]
    pub fn cluster(mut self, identity: &ClusterIdentity) -> Self {
        self.cluster = Some(identity.clone());
        self
    }

    /// Sets a callback that runs when the session opens and whenever its [`state`](LockClient::state) changes. It runs
    /// on the lease renewal thread, so it must not block.
    #[must_use]
    pub fn on_state_change(mut self, observer: impl Fn(&StateChange) + Send + Sync + 'static) -> Self {
        self.observer = Some(Observer::new(observer));
        self
    }

    /// Stores each server's latest response in `answers` while the client searches for a primary.
    #[must_use]
    pub fn report_answers(mut self, answers: watch::Sender<String>) -> Self {
        self.answers = Some(answers);
        self
    }

    /// Shares the connection and thread of `client`, including its endpoints, cluster and certificate. The new client
    /// has its own session, name, lease, cache and queue positions. It neither keeps `client` alive nor closes with it.
    ///
    /// Use this if one process needs many sessions, so that their renewals are batched. In a forked process, the
    /// new client gets its own connection.
    #[must_use]
    pub fn share_connection(mut self, client: &LockClient) -> Self {
        self.link = Some(Arc::clone(client.link()));
        self
    }

    /// Opens a session. This works with any executor, because the client has its own thread. In synchronous code, use
    /// [`crate::blocking::block_on`].
    ///
    /// # Errors
    /// See [`ConnectError`], which includes the response from each server tried.
    pub async fn connect(self) -> Result<LockClient, ConnectError> {
        let link = self.link()?;
        let started = Instant::now();
        if let Some(Err(error)) = &self.recovery {
            return Err(ConnectError::Group(error.clone()));
        }
        let connect = async {
            loop {
                let (answer, connected) = oneshot::channel();
                let search = Search {
                    opening: Arc::new(self.opening().into()),
                    options: self.options(),
                    started,
                    limit: self.connect_timeout,
                    answers: self.answers.clone(),
                };
                let is_first = link.join(JoinRequest { search, start: self.start(Arc::clone(&link), answer) })?;
                match connected.await {
                    Ok(connected) => return Ok(with_fresh_lease(connected?).await),
                    // The shared connection's thread exited when its last session ended.
                    Err(_) if !is_first && started.elapsed() < self.connect_timeout => {}
                    Err(_) => return Err(ConnectError::ThreadEnded),
                }
            }
        };
        let forked = ConnectError::Thread(std::io::Error::other(crate::error::FORKED));
        link.origin.run_unless_forked(forked, connect).await
    }

    /// Finds the primary without opening a session, so it works even if the cluster is full. Only the endpoints,
    /// [`Builder::tls`], [`Builder::cluster`] and [`Builder::connect_timeout`] apply.
    ///
    /// Requires a tokio runtime, where a task maintains the connection. A forked child cannot use the result.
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

    /// Returns the function that the clerk thread calls once the session has opened or failed to open. That function
    /// sends the client or the error to `answer`, and returns the session for the clerk to serve.
    fn start(&self, link: Arc<Link>, answer: oneshot::Sender<Result<LockClient, ConnectError>>) -> Start {
        let releaser = Releaser::on_demand(self.flush_limit);
        let recoverer = Recoverer::new(self.recovery_hook(), self.recovery_limit);
        let limits = self.limits;
        let mut observer = self.observer.clone();
        let cluster = Arc::clone(&link.cluster);
        let seen = cluster.identity.highest_token_or_id();
        let started = Instant::now();
        Box::new(move |opened| {
            // The clerk drops `in_use` when it has let go of the session, which the client detects through `served`.
            let (in_use, served) = watch::channel(());
            let client = opened.map(|(session, context, runtime)| {
                tracing::debug!(session = %session.id(), "opened a session");
                let shared = Shared::new(session, context, Clock::default());
                shared.identity.get_or_init(|| cluster.identity.clone());
                LockClient::new(SessionParts::new(shared, releaser, recoverer, limits), runtime, link, served)
            });

            // The clerk serves the session even if the check below rejects it, because the clerk has to close it.
            let parts = client.as_ref().ok().map(|client| Arc::clone(client.parts()));
            // Session ids and tokens only increase, so an id that is not above `seen` shows that the cluster has lost
            // data.
            let client = client.and_then(|client| match cluster.check_session(client.session(), seen) {
                Ok(()) => Ok(client),
                // Dropping the client ends the session.
                Err(tried) => Err(ConnectError::NoPrimary { waited: started.elapsed(), tried }),
            });
            // The application never sees a rejected session, so its observer gets no reports about it.
            if client.is_err() {
                observer = None;
            }

            // If the caller has dropped the future, this drops the client, which ends the session.
            drop(answer.send(client));
            parts.map(|parts| ServedSession { parts, observer, in_use })
        })
    }

    fn options(&self) -> SessionOptions {
        let lock_delay_ms = u64::try_from(self.lock_delay.as_millis()).unwrap_or(u64::MAX);
        SessionOptions { lock_delay_ms, recovery: self.recovery_hook().map(|hook| hook.group) }
    }

    fn recovery_hook(&self) -> Option<RecoveryHook> {
        self.recovery.as_ref().and_then(|recovery| recovery.as_ref().ok()).cloned()
    }

    /// The clerk thread chooses the nonce. This thread's random number generator may be a copy from before a fork, so
    /// two processes could get the same nonce, and with it the same session (L3).
    fn opening(&self) -> Opening {
        let identity = ClientIdentity {
            client: truncate_name(&self.name),
            host: truncate_name(&host_name()),
            pid: std::process::id(),
        };
        Opening::without_nonce(u64::try_from(self.lease.as_millis()).unwrap_or(u64::MAX), identity)
    }
}

/// The lease is measured from the first attempt to open the session (L3). If much of it has already passed, this waits
/// for the first renewal, which the clerk sends immediately. The wait ends when the lease expires.
async fn with_fresh_lease(client: LockClient) -> LockClient {
    let shared = client.shared();
    let (left, first_ns) = shared.lease.left_and_deadline();
    if left < shared.lease_length() / 10 * 7 {
        while matches!(shared.lease.left_and_deadline(), (left, until_ns) if until_ns == first_ns && !left.is_zero()) {
            shared.sleep(RENEWAL_POLL_INTERVAL).await;
        }
    }
    client
}

impl LockClient {
    /// Waits until three fifths of the lease are left, or the session has ended.
    ///
    /// Right after an outage, a grant can arrive before the renewal. With a slow cluster there are never three fifths
    /// left, so the wait also ends once the lease has been in force for its full length.
    pub async fn until_lease_is_fresh(&self) {
        let shared = self.shared();
        let mut in_force_for = Duration::ZERO;
        let lease = shared.lease_length();
        while shared.lease.time_left() < lease / 5 * 3
            && in_force_for < lease
            && !shared.is_over()
            && !self.is_inherited()
        {
            shared.sleep(FRESH_LEASE_POLL_INTERVAL).await;
            in_force_for = if shared.lease.time_left().is_zero() {
                Duration::ZERO
            } else {
                in_force_for + FRESH_LEASE_POLL_INTERVAL
            };
        }
    }
}

fn truncate_name(text: &str) -> String {
    text[..text.floor_char_boundary(IDENTITY_MAX_BYTES)].to_owned()
}
