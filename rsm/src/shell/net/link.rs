//! Links, each of which sends this member's messages to one other member.
//!
//! The protocol tolerates lost messages, so a link drops what it cannot send and never blocks. It
//! reports a member as unreachable only if that member's host says that the process is gone. A slow
//! member is never reported.
//!
//! Each member connects to every other, and uses the connection only for its own messages. Messages are one-way; see
//! `outbox.rs`.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tarpc::context;
use tokio::time::Instant;
use wire::{DialError, Endpoint, Expected, Hello, Role, Tls};

use crate::shell::break_point::{BreakPoint, BreakPoints};
use crate::shell::inbox::{Inbox, Request};
use crate::shell::net::clocks::Clocks;
use crate::shell::net::outbox::{Outbox, StreamEnd};
use crate::shell::net::peers::{Peer, Peers};
use crate::shell::net::revisions::Revisions;
use crate::shell::storage::mirror_copy::{CopyAnswer, CopyRequest};
use crate::{ClusterId, Envelope, Identity, Incarnation, MemberId, Message, View};

/// The connection is closed if the other member accepts no messages for this long, because after a partition, a new
/// connection recovers sooner than retransmission on the old one. On a slow link, the timeout is twice as long as the
/// dial took.
const SEND_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// Timeout for each round trip of the first dial. It doubles after each dial that times out.
const DIAL_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// Maximum timeout for messages, and for each round trip of a dial.
const TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// Delay before the next connection attempt. It doubles up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// If a connection lasted at least this long, the link reconnects immediately.
const STABLE_AFTER: Duration = Duration::from_millis(200);
/// Minimum interval between reports that no process is listening.
const REFUSED_REPORT_INTERVAL: Duration = Duration::from_millis(100);
const NEW_INCARNATION: &str = "this member is starting over with no data";
/// The deadline for tarpc; see [`far_deadline`].
const FAR_DEADLINE: Duration = Duration::from_secs(3600);

/// The calls between members.
#[tarpc::service]
pub trait MemberService {
    /// Does nothing. Calls are numbered by position, so this one keeps the others in place.
    async fn retired();
    /// Returns part of a copy of the log and state for the calling member.
    async fn copy(request: CopyRequest) -> CopyAnswer;
    /// Returns the last view in which this member has served. See `replaced.rs`.
    async fn serving_view() -> Option<View>;
}

/// What the links share with the replica thread.
pub(crate) struct LinkContext {
    /// This member's store. It changes if a damaged store is replaced by an empty one.
    pub(crate) identity: Mutex<Identity>,
    /// The cluster's id, or 0 if it is not known.
    pub(crate) cluster: Mutex<ClusterId>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) break_points: Arc<BreakPoints>,
    pub(crate) peers: Peers,
    pub(crate) revisions: Revisions,
    pub(crate) clocks: Clocks,
    /// The last view in which this member has served. A majority has stored it.
    pub(crate) serving_view: Mutex<Option<View>>,
    pub(crate) tls: Option<Tls>,
}

impl LinkContext {
    pub(crate) fn identity(&self) -> Identity {
        *self.identity.lock()
    }

    /// Opens a connection that is separate from the member's link. Returns `None` on failure, which the link logs.
    pub(crate) async fn dial_separately(&self, member: MemberId, endpoint: &Endpoint) -> Option<wire::Connection> {
        let cluster = self.cluster.lock().0;
        // With no incarnation in the hello, closing this connection does not signal that the process has exited.
        let hello = Hello { role: Role::Peer, cluster, sender: self.identity().member.0, secret: Incarnation::NONE.0 };
        let tls = self.tls.as_ref().map(|tls| (tls, Expected::Member(member.0)));
        let (connection, _, found) = wire::dial(tls, endpoint, &hello, TIMEOUT_MAX).await.ok()?;
        (found == member.0).then_some(connection)
    }

    /// Queues a message from another member for the replica thread.
    pub(crate) fn deliver(&self, cluster: ClusterId, from: Identity, message: Message) {
        if !self.break_points.is_armed(BreakPoint::Partition) {
            self.inbox.message(cluster, from, message);
        }
    }
}

/// Spawns a new link's task.
pub(crate) type Spawn = Box<dyn Fn(Link) + Send>;

/// The links to all other members.
pub(crate) struct Links {
    context: Arc<LinkContext>,
    outboxes: Vec<(MemberId, Arc<Outbox>)>,
    spawn: Spawn,
    /// The last view whose members have links.
    followed_view: u64,
    /// This member's address in its configuration.
    own_address: Option<Endpoint>,
}

/// One link. [`Link::run`] is its task.
pub(crate) struct Link {
    context: Arc<LinkContext>,
    to: MemberId,
    peer: Arc<Peer>,
    /// Number of connection attempts.
    attempt: usize,
    /// The last attempt that the member answered.
    answered_attempt: usize,
    /// Number of consecutive addresses at which no process was listening.
    refused_count: usize,
    dial_timeout: Duration,
    /// Timeout for the messages on the current connection.
    send_timeout: Duration,
    outbox: Arc<Outbox>,
    refusal_logged_at: Option<Instant>,
    /// The problem that was last logged for each address.
    last_problems: BTreeMap<Endpoint, String>,
}

/// Why a connection ended.
enum CloseReason {
    /// The other side closed it or its process died.
    ByPeer,
    /// This member closed it.
    ByUs(&'static str),
    /// This member closed it, because the other one now answers at its listed address.
    FormerAddress,
    /// This member is stopping.
    Stopping,
}

impl Links {
    pub(crate) fn new(context: Arc<LinkContext>, spawn: Spawn) -> Self {
        Links { context, outboxes: Vec::new(), spawn, followed_view: 0, own_address: None }
    }

    /// Adds an address for a member, and starts a link to it unless it is this member or already has one.
    pub(crate) fn add(&mut self, to: MemberId, endpoint: Endpoint) {
        if to == self.context.identity().member {
            self.own_address = Some(endpoint);
            return;
        }
        let Some(peer) = self.context.peers.add(to, endpoint) else { return };
        let outbox = Arc::<Outbox>::default();
        self.outboxes.push((to, Arc::clone(&outbox)));
        (self.spawn)(Link {
            context: Arc::clone(&self.context),
            to,
            peer,
            attempt: 0,
            answered_attempt: 0,
            refused_count: 0,
            dial_timeout: DIAL_TIMEOUT_MIN,
            send_timeout: SEND_TIMEOUT_MIN,
            outbox,
            refusal_logged_at: None,
            last_problems: BTreeMap::new(),
        });
    }

    /// Adds the members of a view.
    pub(crate) fn follow(&mut self, view: &View) {
        if view.number <= self.followed_view {
            return;
        }
        let me = self.context.identity().member;
        if self.followed_view == 0 && self.own_address.as_ref().is_some_and(|own| view.has_moved(me, &own.to_string()))
        {
            self.context.peers.presume_moved();
        }
        self.followed_view = view.number;
        for slot in view.slots.iter().filter(|slot| slot.member != me) {
            match slot.address.parse() {
                Ok(endpoint) => self.add(slot.member, endpoint),
                Err(problem) => {
                    tracing::warn!(
                        member = %slot.member,
                        address = slot.address,
                        error = %problem,
                        "cannot connect to a member, because its address is invalid; correct it with 'members replace'"
                    )
                }
            }
        }
        self.context.peers.follow(view);
    }

    /// See [`Peers::is_stray`].
    pub(crate) fn is_stray(&self, store: Identity) -> bool {
        self.context.peers.is_stray(store)
    }

    /// Sends a message, or drops it.
    pub(crate) fn send(&self, to: MemberId, message: Message) {
        if self.context.break_points.is_armed(BreakPoint::Partition) || self.revisions().why_outdated(to).is_some() {
            return;
        }
        let Some((_, outbox)) = self.outboxes.iter().find(|(member, _)| *member == to) else {
            tracing::debug!(%to, "no link to this member");
            return;
        };
        let Identity { member, incarnation } = self.context.identity();
        let cluster = *self.context.cluster.lock();
        outbox.send(Envelope { cluster, from: member, incarnation, message });
    }

    pub(crate) fn revisions(&self) -> &Revisions {
        &self.context.revisions
    }

    pub(crate) fn majority_time_us(&self, view: &View) -> u64 {
        self.context.clocks.majority_time_us(view, self.context.identity().member)
    }

    pub(crate) fn set_serving_view(&self, view: &View) {
        let mut known = self.context.serving_view.lock();
        if known.as_ref().is_none_or(|known| known.number != view.number) {
            *known = Some(view.clone());
        }
    }

    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        *self.context.cluster.lock() = cluster;
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        for (_, outbox) in &self.outboxes {
            outbox.end();
        }
    }
}

impl Link {
    /// The waiting messages, for tests without a connection.
    #[cfg(test)]
    pub(crate) fn waiting(&self) -> Vec<Message> {
        self.outbox.take_all()
    }

    /// Connects and sends until the member stops.
    pub(crate) async fn run(mut self) {
        let mut backoff = BACKOFF_MIN;
        loop {
            let (endpoint, address_count) = self.peer.endpoint(self.attempt);
            match self.dial(&endpoint, address_count).await {
                Ok((connection, incarnation)) => {
                    let since = Instant::now();
                    let broken = self.use_connection(connection, &endpoint, incarnation).await;
                    match broken {
                        CloseReason::Stopping => return,
                        CloseReason::ByPeer => {
                            tracing::info!(to = %self.to, "the connection broke");
                            self.report_unreachable();
                        }
                        CloseReason::ByUs(why) => tracing::info!(to = %self.to, reason = why, "connection closed"),
                        CloseReason::FormerAddress => {
                            tracing::info!(to = %self.to, %endpoint, "disconnecting from a member's old address");
                            self.attempt += 1;
                        }
                    }
                    if since.elapsed() >= STABLE_AFTER {
                        backoff = BACKOFF_MIN;
                        continue;
                    }
                }
                Err(problem) => {
                    self.attempt += 1;
                    // Stop reporting a member's version as too old once the member is gone, which is known when every
                    // address has been tried since it last answered.
                    if self.attempt > self.answered_attempt + address_count {
                        self.context.revisions.on_gone(self.to);
                    }
                    self.log_problem_once(&endpoint, problem);
                }
            }

            // Messages that were queued without a connection are stale.
            self.outbox.clear();
            if self.outbox.has_ended() {
                return;
            }
            // A connection from the other member shows that it is back, and cuts the delay short.
            let woken = tokio::time::timeout(backoff, self.peer.wake.notified()).await.is_ok();
            backoff = if woken { BACKOFF_MIN } else { BACKOFF_MAX.min(backoff * 2) };
        }
    }

    /// Sends messages on a new connection until it breaks or must be closed, and returns the reason.
    async fn use_connection(
        &self,
        connection: wire::Connection,
        endpoint: &Endpoint,
        incarnation: Incarnation,
    ) -> CloseReason {
        self.peer.set_connection(Some(endpoint.clone()));
        self.outbox.drop_heartbeats();
        let outdated = self.context.revisions.wait_until_outdated(connection.revision());
        let broken = tokio::select! {
            broken = self.serve(connection, incarnation) => broken,
            () = outdated => CloseReason::ByUs("the member's version is too old"),
            () = self.peer.reconnect.notified() => CloseReason::ByUs("the wait for the mirror has ended"),
            () = Box::pin(self.until_superseded(endpoint)) => CloseReason::FormerAddress,
        };
        self.outbox.disconnect();
        self.context.clocks.of(self.to).forget_sent();
        self.peer.set_connection(None);
        self.context.revisions.on_gone(self.to);
        broken
    }

    /// Waits until `endpoint` is not a current address of the member, and the member answers at the listed one. A
    /// retired host could otherwise keep this link, and the real member would get no messages.
    async fn until_superseded(&self, endpoint: &Endpoint) {
        loop {
            tokio::time::sleep(BACKOFF_MAX).await;
            if let Some(listed) = self.peer.instead_of(endpoint)
                && self.context.dial_separately(self.to, &listed).await.is_some()
            {
                return;
            }
        }
    }

    /// Connects to one of the member's addresses, and adapts the timeouts to how long that takes. Returns the
    /// connection, along with the incarnation that this member gave in its hello.
    async fn dial(
        &mut self,
        endpoint: &Endpoint,
        address_count: usize,
    ) -> Result<(wire::Connection, Incarnation), String> {
        let Identity { member, incarnation } = self.context.identity();
        let cluster = self.context.cluster.lock().0;
        let hello = Hello { role: Role::Peer, cluster, sender: member.0, secret: incarnation.0 };
        let tls = self.context.tls.as_ref().map(|tls| (tls, Expected::Member(self.to.0)));
        let began = Instant::now();
        match wire::dial(tls, endpoint, &hello, self.dial_timeout).await {
            Ok((_, _, found)) | Err(DialError::Outdated { member: found, .. }) if found != self.to.0 => Err(format!(
                "member {found} is listening at that address instead of member {}; correct the addresses in the \
                 member list",
                self.to
            )),
            Ok((mut connection, their_cluster, _)) => {
                // An empty store that learned the view would ask to join, and a primary before 0.1.9 would accept it.
                if their_cluster == 0
                    && let Some(listed) = self.peer.instead_of(endpoint)
                {
                    return Err(format!(
                        "member {0} is running at that address with no data, but the cluster lists it at {listed}; \
                         stop that process if its host is retired, or run 'members replace {0} {endpoint}' if the \
                         member has moved",
                        self.to
                    ));
                }
                // If this process is killed, the other member must notice before the system has closed all client
                // connections.
                connection.close_first();
                self.answered_attempt = self.attempt;
                self.context.revisions.on_answered(self.to, connection.revision());
                if let Some(problem) = self.context.revisions.why_outdated(self.to) {
                    return Err(problem);
                }
                tracing::info!(to = %self.to, %endpoint, "connected");
                self.refused_count = 0;
                self.dial_timeout = began.elapsed().clamp(DIAL_TIMEOUT_MIN, TIMEOUT_MAX);
                self.send_timeout = (2 * began.elapsed()).clamp(SEND_TIMEOUT_MIN, TIMEOUT_MAX);
                self.last_problems.clear();
                Ok((connection, incarnation))
            }
            Err(error) => {
                // A hello carries no revision, so this note is the only thing that makes this member reject the other
                // one's connection too.
                if let DialError::Outdated { revision, .. } = error {
                    self.answered_attempt = self.attempt;
                    self.context.revisions.on_answered(self.to, revision);
                }
                if matches!(error, DialError::Timeout(_)) {
                    self.dial_timeout = TIMEOUT_MAX.min(2 * self.dial_timeout);
                }
                self.refused_count = if error.is_connection_refused() { self.refused_count + 1 } else { 0 };
                // One of several addresses may be stale, so the process is gone only if none of them answers.
                if self.refused_count >= address_count {
                    self.report_refused();
                }
                Err(error.to_string())
            }
        }
    }

    /// Sends messages until the connection closes. They must all come from the incarnation that it was opened for.
    async fn serve(&self, connection: wire::Connection, incarnation: Incarnation) -> CloseReason {
        if let Err(error) = connection.limit_unacknowledged(self.send_timeout) {
            tracing::warn!(
                %error,
                "cannot set TCP_USER_TIMEOUT; continuing, but a broken connection may take longer to detect"
            );
        }
        match self.outbox.stream(connection, incarnation, self.context.clocks.of(self.to)).await {
            StreamEnd::Broken(error) if error.kind() == ErrorKind::TimedOut => {
                CloseReason::ByUs("the member did not read messages in time")
            }
            StreamEnd::Broken(_) => CloseReason::ByPeer,
            StreamEnd::OtherIncarnation => CloseReason::ByUs(NEW_INCARNATION),
            StreamEnd::Stopping => CloseReason::Stopping,
        }
    }

    fn report_refused(&mut self) {
        let now = Instant::now();
        if self.refusal_logged_at.is_none_or(|last| now - last >= REFUSED_REPORT_INTERVAL) {
            self.refusal_logged_at = Some(now);
            self.report_unreachable();
        }
    }

    fn report_unreachable(&self) {
        if !self.context.break_points.is_armed(BreakPoint::Partition) {
            self.context.inbox.request(Request::Unreachable(self.to, None));
        }
    }

    /// Logs a problem once, rather than on every attempt.
    fn log_problem_once(&mut self, endpoint: &Endpoint, problem: String) {
        if self.last_problems.get(endpoint) != Some(&problem) {
            tracing::warn!(to = %self.to, %endpoint, error = problem, "cannot connect to another member; retrying");
            self.last_problems.insert(endpoint.clone(), problem);
        }
    }
}

/// The context for every call to a member. The caller needs its own timeout. tarpc logs a missed deadline as an error,
/// and a member that was paused would miss a near deadline along with that timeout.
pub(crate) fn far_deadline() -> context::Context {
    let mut context = context::current();
    context.deadline = std::time::Instant::now() + FAR_DEADLINE;
    context
}
