//! Pins a client to its cluster (C4). Every connection that carries sessions comes from [`Cluster::dial`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use futures::future::{join, join_all};
use lock_protocol::{OpenWith, SessionId, ViewSummary};
use wire::route::{Cause, Tried};
use wire::{DialError, Endpoint, Expected, Hello, Tls};

use crate::core::addresses::Addresses;
use crate::core::cluster::{Fingerprint, replacement};
use crate::shell::connection::dial::{Connected, SLOW_DIAL_TIMEOUT, context, dial_service};
use crate::shell::connection::line::Line;
use crate::shell::platform;
use crate::shell::sync::unpoisoned;

/// How many times to try locking a mutex in [`KnownState`]. Another thread holds it only long enough to copy its value.
const LOCK_ATTEMPTS: usize = 1000;

/// Identifies a client's cluster; see [`crate::Builder::cluster`]. It is unknown until the first session opens. Clones
/// share it, and a forked child inherits what its parent knew.
#[derive(Clone, Debug, Default)]
pub struct ClusterIdentity(Arc<KnownState>);

#[derive(Debug, Default)]
struct KnownState {
    /// The cluster's [`Fingerprint`], or 0.
    id: AtomicU64,
    /// The boot time at which the last lease in this cluster expires, in ns.
    lease_end_ns: AtomicU64,
    /// The highest token or session id seen so far, including in earlier clusters. Both come from the same counter.
    highest_token_or_id: AtomicU64,
    /// The last view that a primary has reported.
    view: Mutex<Option<ViewSummary>>,
    /// See [`ClusterIdentity::last_refusal`].
    refusal: Mutex<Option<String>>,
}

impl ClusterIdentity {
    /// Returns a number that distinguishes this cluster from others, or `None` until the first session opens.
    pub fn fingerprint(&self) -> Option<u64> {
        self.id().map(|id| id.0)
    }

    /// Extra text for the report of a lost lease, if TLS between a member and this client has been rejected by either
    /// side since the last renewal. It follows the advice on the grace period, because the cause can also be an outage
    /// combined with one outdated endpoint.
    pub fn last_refusal(&self) -> Option<String> {
        lock_unless_forked(&self.0.refusal)?.clone()
    }

    fn set_refusal(&self, refusal: Option<String>) {
        if let Some(mut last) = lock_unless_forked(&self.0.refusal) {
            *last = refusal;
        }
    }

    pub(crate) fn highest_token_or_id(&self) -> u64 {
        self.0.highest_token_or_id.load(Ordering::SeqCst)
    }

    /// Records that the client has received this token or session id.
    pub(crate) fn on_token_or_id(&self, number: u64) {
        self.0.highest_token_or_id.fetch_max(number, Ordering::SeqCst);
    }

    fn id(&self) -> Option<Fingerprint> {
        Some(Fingerprint(self.0.id.load(Ordering::SeqCst))).filter(|id| id.0 != 0)
    }

    /// Replaces the id if it equals `old`. Returns whether this call replaced it.
    fn replace(&self, old: Option<Fingerprint>, new: Fingerprint) -> bool {
        self.0.id.compare_exchange(old.map_or(0, |old| old.0), new.0, Ordering::SeqCst, Ordering::SeqCst).is_ok()
    }

    fn has_lease(&self) -> bool {
        platform::boot_ns() < self.0.lease_end_ns.load(Ordering::SeqCst)
    }

    fn view(&self) -> Option<ViewSummary> {
        lock_unless_forked(&self.0.view)?.clone()
    }

    fn set_view(&self, view: Option<ViewSummary>) {
        if let Some(mut last) = lock_unless_forked(&self.0.view) {
            *last = view;
        }
    }
}

/// `None` in a forked child if one of the parent's threads held the mutex during the fork.
fn lock_unless_forked<T>(mutex: &Mutex<T>) -> Option<MutexGuard<'_, T>> {
    (0..LOCK_ATTEMPTS).find_map(|_| mutex.try_lock().inspect_err(|_| std::thread::yield_now()).ok())
}

/// Returns the session request that a dial sends along with its hello. The lease is measured from this call (L3).
pub(crate) type EarlyOpen = Arc<dyn Fn() -> OpenWith + Send + Sync>;

/// How a client reaches its cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    endpoints: Vec<Endpoint>,
    pub(crate) tls: Option<Tls>,
    pub(crate) identity: ClusterIdentity,
    /// Describes a move to another cluster, until it is reported.
    unreported_move: Mutex<Option<String>>,
    /// The members whose TLS failure has been logged. Each stays here until a dial to it succeeds.
    logged_tls_failures: Mutex<Vec<Endpoint>>,
}

impl Cluster {
    pub(crate) fn new(endpoints: Vec<Endpoint>, tls: Option<Tls>, identity: ClusterIdentity) -> Arc<Self> {
        Arc::new(Cluster {
            endpoints,
            tls,
            identity,
            unreported_move: Mutex::new(None),
            logged_tls_failures: Mutex::default(),
        })
    }

    /// The same cluster, for a forked child.
    pub(crate) fn copy(&self) -> Arc<Self> {
        Cluster::new(self.endpoints.clone(), self.tls.clone(), self.identity.clone())
    }

    /// All known addresses. `None` if no endpoint is configured.
    pub(crate) fn addresses(&self) -> Option<Addresses> {
        let mut addresses = Addresses::new(self.endpoints.clone())?;
        if let Some(view) = self.identity.view() {
            addresses.on_view(&view);
        }
        Some(addresses)
    }

    /// Carries out a [`PoolEffect::Dial`](crate::core::pool::PoolEffect::Dial). It fails if the server belongs to no
    /// cluster or to a different one. If that cluster has replaced the client's, the client moves to it.
    pub(crate) async fn dial(
        &self,
        endpoint: &Endpoint,
        wanted: Vec<u64>,
        early_open: Option<EarlyOpen>,
        timeout: Duration,
        limit: Duration,
    ) -> Result<Connected, DialError> {
        let tls = self.tls.as_ref().map(|tls| (tls, Expected::AnyMember));
        // A client that already has a cluster must see the welcome first, so that it does not open a session in a
        // different one (C4).
        let early_open = if self.identity.id().is_none() { early_open } else { None };
        // All of the endpoint's addresses get the same request, because any of them may be the one that answers.
        let sent = OnceLock::new();
        let frames =
            || early_open.as_deref().map_or_else(Vec::new, |open| Line::first_frame(context(), sent.get_or_init(open)));
        let dialled =
            wire::dial_with_handshake_limit(tls, endpoint, &Hello::wanting(0, wanted), &frames, timeout, limit).await;
        // If the lease runs out later, the report mentions this failure as a possible cause.
        if let Err(error) = &dialled
            && Cause::from(error) == Cause::TlsMismatch
        {
            let caveat = "check the TLS settings, since a grace period will not help if all members reject this client";
            self.identity.set_refusal(Some(format!("{caveat} (last rejection: {endpoint}: {error})")));
        }
        let connected = Connected::new(endpoint, dialled?, sent.get().map(|sent| sent.open.nonce));

        self.move_if_replaced(endpoint, connected.cluster).await;
        self.check(connected.cluster).map_err(DialError::Refused)?;
        Ok(connected)
    }

    /// Moves the client to the cluster with this id, found at `endpoint`, if that cluster has replaced its own (C4).
    /// This requires that most configured endpoints lead there, and that no known address leads to its own cluster.
    async fn move_if_replaced(&self, endpoint: &Endpoint, cluster: u128) {
        let (Some(own), Some(other)) = (self.identity.id(), Fingerprint::of(cluster)) else { return };
        // While a lease lasts, users may be relying on locks in the client's own cluster.
        if own == other || self.identity.has_lease() {
            return;
        }

        let replacement = Box::pin(self.replacement(own)).await;
        // A session may have renewed its lease while the client was querying the other addresses.
        if replacement != Some(other) || self.identity.has_lease() {
            return;
        }

        // Several dials can get here at the same time. Only one of them makes and reports the move.
        let has_moved = self.identity.replace(Some(own), other);
        if !has_moved {
            return;
        }
        self.identity.set_view(None);
        let moved = format!("the client has switched to cluster {cluster:032x}, which replaced its previous cluster");
        tracing::warn!(%endpoint, "{moved}");
        *unpoisoned(self.unreported_move.lock()) = Some(moved);
    }

    /// Checks the result of a dial to a member other than the primary, whose failure would otherwise go unnoticed until
    /// the next failover.
    pub(super) fn warn_on_tls_error(&self, endpoint: &Endpoint, error: Option<&DialError>) {
        let mut warned_of = unpoisoned(self.logged_tls_failures.lock());
        match error {
            None => warned_of.retain(|failed| failed != endpoint),
            Some(error @ DialError::Tls(_)) if !warned_of.contains(endpoint) => {
                warned_of.push(endpoint.clone());
                tracing::warn!(
                    %endpoint, %error,
                    "TLS failed on the connection to another member, so a failover would fail too; check the \
                     certificates of this client and of that member"
                );
            }
            Some(_) => {}
        }
    }

    /// Returns an error if the client must not trust a server with this cluster id.
    pub(crate) fn check(&self, cluster: u128) -> Result<(), String> {
        match (Fingerprint::of(cluster), self.identity.id()) {
            (None, _) => Err("the member has not joined a cluster yet (run 'lockctl init' for a new cluster, or \
                restore one that lost its data)"
                .to_owned()),
            (Some(other), Some(own)) if other != own => {
                Err(format!("the member belongs to a different cluster ({cluster:032x}); check the endpoints"))
            }
            (Some(_), _) => Ok(()),
        }
    }

    /// Records that a server with this cluster id has opened a session. The first such cluster becomes the client's.
    pub(crate) fn on_opened(&self, cluster: u128, lease_end_ns: u64) -> Result<(), String> {
        if let Some(id) = Fingerprint::of(cluster) {
            self.identity.replace(None, id);
        }
        self.check(cluster).map(|()| self.on_lease(lease_end_ns))
    }

    /// Rejects a new session whose id is not above `seen`, the highest number seen before it was requested.
    pub(crate) fn check_session(&self, session: SessionId, seen: u64) -> Result<(), Vec<Tried>> {
        if session.0 > seen {
            self.identity.on_token_or_id(session.0);
            return Ok(());
        }
        let answer = format!(
            "the cluster has lost data: its latest fencing token is {session}, but this client has seen {seen}; \
             restore the cluster with 'lock-server restore --token-floor {seen}', or restart this program"
        );
        Err(self
            .endpoints
            .iter()
            .map(|endpoint| Tried { endpoint: endpoint.clone(), answer: answer.clone(), cause: Cause::DataLost })
            .collect())
    }

    /// Records that a session has a lease until this boot time, in ns.
    pub(crate) fn on_lease(&self, end_ns: u64) {
        let is_renewed = self.identity.0.lease_end_ns.fetch_max(end_ns, Ordering::SeqCst) < end_ns;
        if is_renewed {
            self.identity.set_refusal(None);
        }
    }

    /// Records the view that the primary has reported.
    pub(crate) fn on_view(&self, view: &ViewSummary) {
        self.identity.set_view(Some(view.clone()));
    }

    /// Describes the last move to another cluster. A second call returns `None`.
    pub(crate) fn take_move(&self) -> Option<String> {
        unpoisoned(self.unreported_move.lock()).take()
    }

    /// Asks all known addresses whether another cluster has replaced `own`.
    async fn replacement(&self, own: Fingerprint) -> Option<Fingerprint> {
        let mut configured: Vec<&Endpoint> = Vec::new();
        for endpoint in &self.endpoints {
            if !configured.contains(&endpoint) {
                configured.push(endpoint);
            }
        }
        let mut members = self.addresses()?.all();
        members.retain(|member| !configured.contains(&member));
        let (configured, members) = join(self.ids(configured), self.ids(members.iter().collect())).await;
        replacement(own, &configured, &members)
    }

    async fn ids(&self, endpoints: Vec<&Endpoint>) -> Vec<Option<Fingerprint>> {
        let mut dials = Vec::new();
        for endpoint in endpoints {
            dials.push(dial_service(endpoint, self.tls.as_ref(), SLOW_DIAL_TIMEOUT));
        }
        let id = |dialled| match dialled {
            Ok(Connected { cluster, .. }) | Err(DialError::Outdated { cluster, .. }) => Fingerprint::of(cluster),
            Err(_) => None,
        };
        join_all(dials).await.into_iter().map(id).collect()
    }
}
