//! Client connections: their requests, and the notices for their sessions.

pub(crate) mod access;
mod auxiliary;
mod bootstrap;
mod eviction;
mod history;
mod jobs;
pub(crate) mod limits;
mod listings;
mod next_primary;
mod owners;
mod permits;
pub(crate) mod refusals;
mod requests;
mod reservations;
pub(crate) mod rounds;
mod service;
mod sessions;
mod tries;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::Abortable;
use lock_protocol::{
    About, AuxiliaryCall, Extended, FETCHES_MAX, LockService, LockServiceRequest, LockServiceResponse, Refusal,
    SessionId,
};
use rsm::Handle;
use rsm_service::{Arrival, Clients, ConnectionCounters, LongPolls, MemberWatch, Shortcut, TurnedAway, serve_calls};
use tarpc::server::Serve;
use tokio::sync::{Semaphore, watch};
use tracing::Span;
use wire::Connection;

use crate::core::primary::{RawTime, RetryerEvent, RevokerEvent};
use crate::shell::application::{LockApplication, StateSummary};
use crate::shell::backup::Backups;
use crate::shell::bindings::Bindings;
use crate::shell::callbacks::Callbacks;
use crate::shell::edge::access::{Access, Caller};
use crate::shell::edge::limits::seats::{RECONNECT_WINDOW, Seat, Seats};
use crate::shell::edge::limits::shares::ConnectionShare;
use crate::shell::edge::limits::usage::Resources;
use crate::shell::edge::owners::CertificateNames;
use crate::shell::edge::refusals::{RefusalLog, Refusals};
use crate::shell::edge::rounds::{AllRounds, Rounds};
use crate::shell::edge::service::Service;
use crate::shell::history::History;
use crate::shell::mailbox::Mailbox;
use crate::shell::metrics::Counters;
use crate::shell::old_members::OldMemberWatch;
use crate::shell::options::preferred::PreferredPrimaries;
use crate::shell::outlet::Outlet;
use crate::shell::tick::{KeepAlives, not_serving};
use crate::shell::watches::{Watcher, Watches};
pub(crate) use sessions::ATTACHES_MAX;

/// Maximum number of queries in flight in the log, across all connections.
pub(crate) const QUERIES_MAX: usize = 16;

/// State shared by all connections.
pub(crate) struct Edge {
    pub(crate) handle: Handle,
    pub(crate) callbacks: Arc<Callbacks>,
    pub(crate) about: About,
    pub(crate) backups: Arc<Backups>,
    pub(crate) old_members: Arc<OldMemberWatch>,
    pub(crate) history: Arc<History>,
    pub(crate) keep_alives: Arc<KeepAlives>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) connections: Arc<ConnectionCounters>,
    pub(crate) members: Arc<MemberWatch>,
    /// Limits queries to [`QUERIES_MAX`], so that the replica thread has time left for other requests.
    pub(crate) queries: Semaphore,
    pub(crate) state_summary: watch::Receiver<StateSummary>,
    pub(crate) watches: Arc<Watches>,
    pub(crate) revoker: Outlet<RevokerEvent>,
    pub(crate) retryer: Outlet<RetryerEvent>,
    /// Set if clients have certificates.
    pub(crate) tls: Option<wire::Tls>,
    pub(crate) access: Option<Access>,
    /// See `owners.rs`.
    pub(crate) owners: Bindings<CertificateNames>,
    pub(crate) seats: Arc<Seats>,
    pub(crate) resources: Arc<Resources>,
    /// Limits attach requests to [`ATTACHES_MAX`].
    pub(crate) attaches: Semaphore,
    pub(crate) rounds: AllRounds,
    pub(crate) refusal_log: Arc<RefusalLog>,
    pub(crate) preferred: PreferredPrimaries,
    /// Whether `forward-listen` is set on this member.
    pub(crate) forwards: bool,
    /// The `forward-spares` setting.
    pub(crate) allows_forwarded_spares: bool,
}

/// State shared by the calls on one connection.
struct ConnectionState {
    edge: Arc<Edge>,
    caller: Caller,
    /// The names in the client's certificate. `None` without TLS.
    names: Option<CertificateNames>,
    refusals: Arc<Refusals>,
    rounds: Rounds,
    seat: Arc<Seat>,
    mailbox: Arc<Mailbox>,
    share: ConnectionShare,
    watcher: Watcher,
    /// Closed when the client disconnects.
    presence: watch::Receiver<()>,
}

impl ConnectionState {
    /// Aborts a wait when the client disconnects. Otherwise the connection would keep its seat and its watches.
    async fn while_connected<T>(&self, wait: impl Future<Output = Result<T, Refusal>>) -> Result<T, Refusal> {
        let mut presence = self.presence.clone();
        tokio::select! {
            biased;
            result = wait => result,
            _ = presence.changed() => Err(Refusal::Invalid("the client has closed the connection".into())),
        }
    }

    /// Makes a member with a stuck replica thread look like a hung process. A client takes any answer as a sign of
    /// life, and would otherwise stay with a primary that the others have replaced. Closing the connection instead
    /// would cost a handshake if the member is merely slow.
    async fn hold_answer_while_stuck(&self) {
        let Edge { members, handle, .. } = &*self.edge;
        drop(self.while_connected(members.wait_while_stuck(handle).map(Ok)).await);
    }
}

impl Drop for Edge {
    fn drop(&mut self) {
        // Only tell the threads to stop. Do not wait for them, because the revoker may be waiting for the replica
        // thread.
        self.revoker.end();
        self.retryer.end();
    }
}

impl Clients for Edge {
    fn check(&self, connection: &Connection) -> Result<(), (TurnedAway, String)> {
        if self.tls.is_some() {
            let identity = self.caller(self.names(connection)).identity();
            let is_path_full = connection.forwarder().is_some_and(|it| self.resources.forwarders.has_only_reserve(it));
            self.resources.shares.admit(&identity, is_path_full).map_err(|reason| (TurnedAway::Full, reason))?;
        }
        Ok(())
    }

    /// Serves one connection's calls until it closes.
    async fn serve(self: &Arc<Self>, connection: Connection) {
        let names = self.names(&connection);
        let caller = self.caller(names.clone());
        // While these two values are alive, the connection counts towards the limits of its identity and its forwarding
        // member.
        let share = self.resources.shares.join(self.tls.is_some().then(|| caller.identity().into()));
        let _forwarded = connection.forwarder().map(|host| self.resources.forwarders.join(host));

        let refusals = Arc::new(Refusals {
            counters: Arc::clone(&self.counters),
            log: Arc::clone(&self.refusal_log),
            caller: caller.clone(),
            is_forwarded: connection.is_forwarded(),
        });
        // With TLS, all of an identity's connections share a limit on the bytes that they read before yielding to other
        // tasks, so a client gains nothing from more connections. Without TLS, each connection has its own limit.
        let connection = connection.with_read_share(share.reads());
        let watcher = Watcher::new(&self.watches);
        // `present` is dropped when the client disconnects, which aborts the waits in `Visitor::while_connected`.
        let (present, presence) = watch::channel(());
        // Once the connection has a session, `seat` counts it towards the limit on such connections. `rounds` passes
        // its ops to the replica in batches, and `mailbox` keeps its notices until the client fetches them.
        let edge = Arc::clone(self);
        let seat = Arc::new(self.seats.seat());
        let rounds = self.rounds.for_current_thread(&self.handle);
        let (listed, closed_as_spare) = self.resources.spares.register(Arc::clone(&seat));
        let mailbox = Arc::default();
        let visitor = Arc::new(ConnectionState {
            edge,
            caller,
            names,
            refusals,
            rounds,
            presence,
            seat,
            mailbox,
            share,
            watcher,
        });

        // Fast path: a submission whose checks do not have to wait is submitted as soon as it is read, without a
        // handler. It does not count as a call in flight, so it needs a seat, which keeps the connection from being
        // closed.
        let shortcut = |request, arrival: Arrival<'_, _>, span: &Span| match request {
            Extended::Base(LockServiceRequest::Submit { submission })
                if visitor.seat.is_taken() && visitor.is_ready_for(&submission) =>
            {
                // The span stays open until the answer is sent.
                let responder = arrival.responder();
                let open_span = span.clone();
                Shortcut::Taken(visitor.submit_now(submission, span, |outcomes| {
                    drop(open_span);
                    responder.send(Extended::Base(LockServiceResponse::Submit(outcomes)));
                }))
            }
            request => Shortcut::NotTaken(request),
        };

        // Every other call gets a handler. `Added` holds the calls that are not part of the `LockService` trait. The
        // first `serve` creates tarpc's dispatcher for that trait, and the second one executes the request.
        let answer = |context, request, call| {
            let service = Service { connection_state: Arc::clone(&visitor), call };
            let visitor = &visitor;
            let under_way = listed.begin_call();
            async move {
                let answer = match request {
                    Extended::Base(request) => Extended::Base(service.serve().serve(context, request).await?),
                    Extended::Auxiliary(call) => Extended::Auxiliary(Box::pin(service.on_auxiliary(call)).await),
                };
                visitor.hold_answer_while_stuck().await;
                drop(under_way);
                Ok(answer)
            }
        };
        let fetches = LongPolls { includes: is_fetch, max: FETCHES_MAX };
        let calls = serve_calls(connection, wire::transport, &self.connections, present, fetches, shortcut, answer);
        if Abortable::new(calls, closed_as_spare).await.is_err() {
            tracing::debug!("a spare connection was closed");
        }
    }

    fn allows_forwarded_spares(&self) -> bool {
        self.allows_forwarded_spares
    }

    fn close_spares(&self, most: usize) -> usize {
        self.resources.spares.close(most)
    }

    fn refresh(&self, all: bool) {
        self.watches.remove_idle();
        match &self.access {
            Some(access) if all => access.force_reload(),
            Some(access) => access.refresh(),
            None => {}
        }
    }
}

fn is_fetch(request: &Extended<LockServiceRequest, AuxiliaryCall>) -> bool {
    use LockServiceRequest::{FetchChanges, FetchPermitChanges};
    matches!(request, Extended::Base(FetchChanges { .. } | FetchPermitChanges { .. }))
}

impl Edge {
    /// Number of the view that this member is in; 0 before the first.
    fn view(&self) -> u64 {
        self.handle.status().view.as_ref().map_or(0, |view| view.number)
    }

    /// The names in a client's certificate; `None` without TLS.
    fn names(&self, connection: &Connection) -> Option<CertificateNames> {
        self.tls.is_some().then(|| CertificateNames::new(&[connection.names(), connection.uris()].concat()))
    }

    fn caller(&self, names: Option<CertificateNames>) -> Caller {
        Caller::new(names, self.access.clone(), &self.about.cluster_name)
    }

    /// Binds the names of a client to a session, after the client has proved that the session is
    /// its own.
    fn bind(&self, session: SessionId, names: CertificateNames) {
        self.owners.lock().insert(session, names);
        self.owners.prune_if_due(&self.handle);
    }

    /// Number of sessions that existed when this member became the active primary, for as long as they may still
    /// reconnect.
    fn inherited_sessions(&self) -> usize {
        let serving = self.state_summary.borrow().serving;
        serving
            .filter(|serving| RawTime::now().since(serving.since) < RECONNECT_WINDOW)
            .map_or(0, |serving| serving.sessions)
    }

    /// Whether a client with these names is known to own the session. Without TLS, every client does.
    fn is_owner(&self, session: SessionId, names: Option<&CertificateNames>) -> bool {
        names.is_none() || self.owners.lock().get(&session) == names
    }

    /// Rejects a request for another client's session; see `owners.rs`.
    async fn check_owner(&self, session: SessionId, names: Option<&CertificateNames>) -> Result<(), Refusal> {
        if self.is_owner(session, names) {
            return Ok(());
        }
        if let Some(refusal) = self.not_serving_refusal() {
            return Err(refusal);
        }
        let look = move |application: &mut LockApplication| application.machine().has_ended(session);
        match self.handle.visit(look).await {
            Some(true) => Ok(()),
            Some(false) => Err(Refusal::Denied(format!(
                "session {session} belongs to a client with another certificate, or has not been authenticated on \
                 this connection"
            ))),
            None => Err(Refusal::Busy("this member is overloaded".into())),
        }
    }

    /// Changes when the access rules change.
    fn rules_generation(&self) -> u64 {
        self.access.as_ref().map_or(0, Access::generation)
    }

    /// Rejects a request unless this member is the active primary.
    fn check_serving(&self) -> Result<(), Refusal> {
        match self.not_serving_refusal() {
            Some(refusal) => Err(refusal),
            None => Ok(()),
        }
    }

    /// The refusal for a request that needs an active primary, or `None` if this member is one.
    fn not_serving_refusal(&self) -> Option<Refusal> {
        self.state_summary.borrow().serving.is_none().then(|| not_serving(&self.handle))
    }
}
