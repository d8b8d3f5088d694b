//! The listening sockets, which read each connection's hello and then accept or reject it.
//!
//! Connections count towards the limit from the moment they are accepted. A caller has [`HELLO_TIMEOUT`] to send its
//! hello, and each of its two messages in a TLS handshake. With TLS, nothing is read until the certificate has been
//! verified. Some connections are reserved for members, so clients cannot use them all up. A panic in a connection's
//! task closes only that connection, which matters because tarpc, for example, panics on a deadline that overflows. All
//! connections close when the replica stops.
//!
//! **Spare connections give way to all others.** A member declines and closes them well before any limit causes a
//! connection to be rejected. Dialling one never displaces another connection, so clients do not take turns evicting
//! each other.
//!
//! The *hello* is the caller's first frame, which states its role and its cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::future::OptionFuture;
use parking_lot::Mutex;
use rsm::{Handle, PeerError};
use rustix::process::{Resource, getrlimit};
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use wire::{Connection, HELLO_TIMEOUT, HandshakeQueue, Hello, HelloError, Listener, Role, Tls, Wanted, Welcome};

use crate::forwarding::{Primary, forwarded_max};
use crate::status::MemberWatch;
use crate::telemetry::metrics::{ConnectionGuard, Peer};
use crate::{ConnectionCounters, Member, NetworkThreads, TurnedAway};

/// Maximum number of client connections, if the open file limit allows that many. Each uses about 20 KiB of memory.
const CLIENT_CONNECTIONS_MAX: usize = 250_000;
/// Extra connections beyond that limit, for members and for telling clients that the member is full.
const EXTRA_CONNECTIONS: usize = 256;
/// File descriptors reserved for everything but accepted connections: the store, listener, runtime, and links to other
/// members.
const DESCRIPTORS_RESERVED: usize = 64;
/// A member accepts spare connections up to this many sixteenths of its client connection limit.
const SPARE_ACCEPT_SIXTEENTHS: usize = 12;
/// Above this many sixteenths, it closes spare connections until it is back at [`SPARE_ACCEPT_SIXTEENTHS`]. The lowest
/// limit at which other connections are rejected is [`forwarded_max`], at 14.
const SPARE_EVICT_SIXTEENTHS: usize = 13;
/// The same threshold for a caller that has not presented a certificate yet, and so may be untrusted.
const SPARE_EVICT_UNTRUSTED_SIXTEENTHS: usize = 14;
/// How long a member with a stuck replica thread may hold back a welcome. A client keeps dialling while it waits for
/// one, but pauses after a rejection. No client waits longer than this.
pub const WELCOME_DELAY_MAX: Duration = Duration::from_secs(10);
/// Maximum number of connections accepted before yielding to other tasks. When all clients reconnect, the requests from
/// one group can share a flush, but a larger group would delay messages from other members.
const ACCEPT_BATCH_MAX: u64 = 8;
/// The same with TLS. Clients then wait in the handshake queue, and a member must not be stuck behind them in the
/// kernel's accept queue.
const TLS_ACCEPT_BATCH_MAX: u64 = 64;
/// How long to pause after failing to accept a connection, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Minimum interval between log lines about rejected connections, so that untrusted callers cannot fill the disk.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// How an application handles its clients' connections.
pub trait Clients: Send + Sync + 'static {
    /// Decides whether to accept a connection. It is called after the checks that are common to all applications.
    ///
    /// # Errors
    /// Returns the reason for the metrics, and a one-line message for the client.
    fn check(&self, _connection: &Connection) -> Result<(), (TurnedAway, String)> {
        Ok(())
    }

    /// Serves an accepted connection until it ends. [`serve_calls`](crate::serve_calls) does this
    /// for a tarpc service.
    fn serve(self: &Arc<Self>, connection: Connection) -> impl Future<Output = ()> + Send;

    /// Whether clients may keep spare connections at the forwarding port. Only the operator knows whether the load
    /// balancer in front of it has room for them.
    fn allows_forwarded_spares(&self) -> bool {
        false
    }

    /// Closes up to this many connections that clients keep only for a failover, because the member is getting full.
    /// Returns how many it closed.
    fn close_spares(&self, _most: usize) -> usize {
        0
    }

    /// Reloads the application's own credentials, either all of them or only the files that changed. It is called every
    /// two seconds, and with `all` on SIGHUP.
    fn refresh(&self, _all: bool) {}
}

/// State shared by all connections.
pub(crate) struct ServerState<C> {
    handle: Handle,
    watch: Arc<MemberWatch>,
    counters: Arc<ConnectionCounters>,
    tls: Option<Tls>,
    clients: Arc<C>,
    /// Open connections.
    open_count: AtomicUsize,
    /// When a rejection was last logged.
    last_rejection_at: Mutex<Option<Instant>>,
    /// See [`clients_max`].
    clients_max: usize,
    network: NetworkThreads,
}

/// Counts as one of the open connections until it is dropped.
struct CountedConnection<C>(Arc<ServerState<C>>);

impl<C> Drop for CountedConnection<C> {
    fn drop(&mut self) {
        self.0.open_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The maximum number of client connections that a member in this process accepts. It depends on the open file limit.
pub fn connections_max() -> usize {
    clients_max(getrlimit(Resource::Nofile).current)
}

/// The client connection limit for a process with this file descriptor limit (`None` means unlimited). It leaves enough
/// descriptors for connections to and from other members, and for telling clients that the member is full.
fn clients_max(descriptors: Option<u64>) -> usize {
    let descriptors = descriptors.and_then(|descriptors| usize::try_from(descriptors).ok()).unwrap_or(usize::MAX);
    let left = descriptors.saturating_sub(EXTRA_CONNECTIONS + DESCRIPTORS_RESERVED);
    left.max(descriptors / 2).min(CLIENT_CONNECTIONS_MAX)
}

/// The socket on which a connection arrived.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Own,
    /// See [`crate::forwarding`].
    Forwarding,
}

/// Accepts connections until the replica stops or the task is dropped. Either one also closes the connections.
pub(crate) async fn accept_all<C: Clients>(own: Listener, forwarding: Option<Listener>, edge: Arc<ServerState<C>>) {
    tokio::select! {
        () = edge.watch.follow(&edge.handle) => {}
        () = accept(&own, Port::Own, &edge) => {}
        Some(()) = OptionFuture::from(forwarding.as_ref().map(|it| accept(it, Port::Forwarding, &edge))) => {}
        () = edge.handle.ended() => {}
    }
}

/// Accepts connections on one socket, and spawns a task for each. Dropping the future aborts these tasks.
async fn accept<C: Clients>(listener: &Listener, port: Port, edge: &Arc<ServerState<C>>) {
    let mut connections = JoinSet::new();
    // Members connect only to the main port, so only that port may use their reserved connections.
    let open_max = match port {
        Port::Own => edge.clients_max + EXTRA_CONNECTIONS,
        Port::Forwarding => edge.clients_max,
    };
    let accepts_at_once = if edge.tls.is_some() { TLS_ACCEPT_BATCH_MAX } else { ACCEPT_BATCH_MAX };

    for number in 1..=u64::MAX {
        let connection = match listener.accept().await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot accept a connection; retrying (if this persists, raise the limit on open files)"
                );
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        // The set keeps each finished task until it is joined.
        while connections.try_join_next().is_some() {}

        match edge.count_connection(open_max) {
            Some(counted) => {
                let runtime = edge.network.choose();
                connections.spawn_on(serve(connection, port, counted, Arc::clone(&runtime)), &runtime);
            }
            None => edge.counters.turned_away(TurnedAway::Full),
        }
        if number.is_multiple_of(accepts_at_once) {
            tokio::task::yield_now().await;
        }
    }
}

/// Serves one connection until it closes. On the forwarding port, it relays the connection to the primary if it can.
/// Otherwise, it performs the TLS handshake and reads the hello, and then serves a member or client, or rejects the
/// caller.
///
/// `runtime` is the network thread of this task. The connection counts towards that thread's load until `runtime` is
/// dropped.
async fn serve<C: Clients>(
    connection: Connection,
    port: Port,
    counted: CountedConnection<C>,
    runtime: Arc<tokio::runtime::Handle>,
) {
    let edge = &counted.0;
    let peer = connection.peer();
    // The socket is registered with the home runtime, in which the member was started. Any other network thread must
    // register it with its own runtime.
    let moved = if edge.network.is_home(&runtime) { Ok(connection) } else { connection.into_this_runtime() };
    let mut connection = match moved {
        Ok(connection) => connection,
        Err(error) => {
            return tracing::warn!(%peer, %error, "cannot set up a new connection; closing it so that the peer retries");
        }
    };
    let wanted = match wait_for_first_message(&mut connection).await {
        Ok(wanted) => wanted,
        Err(error) => return edge.on_no_first_message(&peer, &error),
    };
    if let Some(reason) = edge.reason_to_decline(wanted, port) {
        return Box::pin(connection.decline(edge.tls.is_some(), &reason)).await;
    }
    edge.make_room(SPARE_EVICT_UNTRUSTED_SIXTEENTHS).await;

    if let Some(problem) = connection.balancer_mistake() {
        // A misconfigured load balancer sends HTTP or the PROXY protocol, so log that mistake. Such a connection always
        // fails, either here, in the TLS handshake, or at the hello.
        if edge.may_log_refusal() {
            tracing::warn!(
                peer,
                error = problem,
                "refused a connection that uses the wrong protocol; check the settings of the client or load balancer"
            );
        }
        // Behind a PROXY header is a real client, so send it a rejection, which an HTTP caller could not read. With
        // TLS, the client gets the handshake alert instead.
        let sends_proxy_protocol = problem == wire::balancer::NO_PROXY;
        if sends_proxy_protocol && edge.tls.is_none() {
            edge.counters.turned_away(TurnedAway::Malformed);
            return Box::pin(connection.reject_unread(problem)).await;
        }
    } else if port == Port::Forwarding && !connection.is_forwarded() {
        // A connection is forwarded at most once, and not at all if it asks for this member.
        if wanted.is_none() {
            edge.make_room(SPARE_EVICT_SIXTEENTHS).await;
            // `None` means that the relay has finished, or that there was no room for it. The future is boxed so that
            // other connections' tasks do not pay for a relay's memory.
            let Some(unsent) = Box::pin(edge.forward(connection)).await else { return };
            connection = unsent;
        }
        // This member answers the caller itself, but still treats the connection as forwarded. As a result, a member is
        // rejected below, and a client is not given member addresses that it may be unable to reach.
        connection.set_forwarded();
    }

    let queue = edge.handshake_queue();
    if let Some(tls) = &edge.tls {
        // Boxed, so that the task does not hold on to the handshake's memory.
        connection = match Box::pin(connection.secured_in_turn(tls, queue)).await {
            Ok(Some(connection)) => connection,
            Ok(None) => return tracing::debug!(%peer, "a client abandoned its handshake"),
            Err(problem) => return edge.refused_by_tls(&peer, &problem),
        };
    }

    let hello = match connection.read_hello().await {
        Ok(hello) => hello,
        Err(error) => return edge.on_hello_error(&mut connection, &peer, error).await,
    };
    if hello.role != Role::Peer {
        if wanted.is_none() {
            edge.make_room(SPARE_EVICT_SIXTEENTHS).await;
        }
        return edge.serve_client(connection, &peer, &hello).await;
    }
    // The forwarding port leads to the primary, which need not be the member that the caller wants.
    if connection.is_forwarded() {
        let line = "this is a forward-listen port, which forwards clients to the primary; use each member's own \
            address in the member list";
        return edge.reject(&mut connection, &peer, TurnedAway::Member, line.into()).await;
    }

    // The home runtime serves the members, so that a reconnect storm does not delay their messages.
    drop(runtime);
    // Dropping a `JoinSet` aborts its task, so that task cannot outlive this one. Its result is ignored, because a
    // panic must affect only this connection.
    let mut at_home = JoinSet::new();
    let shared = Arc::clone(edge);
    at_home.spawn_on(async move { shared.serve_member(connection, hello).await }, edge.network.home());
    drop(at_home.join_next().await);
}

/// Reads the marker that another member sends at the start of a forwarded connection, and returns the members that the
/// caller wants. The message itself is left unread.
async fn wait_for_first_message(connection: &mut Connection) -> Result<Option<Wanted>, HelloError> {
    connection.read_mark().await?;
    connection.peek_wanted().await
}

impl<C: Clients> ServerState<C> {
    pub(crate) fn new(member: &Member, tls: Option<Tls>, clients: Arc<C>) -> Self {
        ServerState {
            handle: member.handle().clone(),
            watch: Arc::clone(member.watch()),
            counters: Arc::clone(member.counters()),
            tls,
            clients,
            open_count: AtomicUsize::new(0),
            last_rejection_at: Mutex::new(None),
            clients_max: connections_max(),
            network: member.network.clone(),
        }
    }

    /// Counts another connection, unless `open_max` are already open.
    fn count_connection(self: &Arc<Self>, open_max: usize) -> Option<CountedConnection<C>> {
        let open_before = self.open_count.fetch_add(1, Ordering::Relaxed);
        // If the limit is exceeded, dropping this value undoes the increment.
        let counted = CountedConnection(Arc::clone(self));
        if open_before < open_max { Some(counted) } else { None }
    }

    /// Records a caller that stayed silent or disconnected.
    fn on_no_first_message(&self, peer: &str, error: &HelloError) {
        match error {
            HelloError::Timeout if self.tls.is_some() => {
                self.refused_by_tls(peer, &format!("no TLS handshake within {}", wire::readable(HELLO_TIMEOUT)));
            }
            HelloError::Timeout => self.counters.turned_away(TurnedAway::Silent),
            // This is how load balancers probe a port.
            error => tracing::debug!(%peer, %error, "no hello"),
        }
    }

    /// Why this member declines a spare connection (one that asks for particular members).
    fn reason_to_decline(&self, wanted: Option<Wanted>, port: Port) -> Option<String> {
        let wanted = wanted?;
        let member = self.handle.member();
        if port == Port::Forwarding && !self.clients.allows_forwarded_spares() {
            return Some(format!("member {member} takes spare connections at this port only with forward-spares"));
        }
        if !wanted.contains(member.0) {
            return Some(format!("member {member} is not one of the requested members"));
        }
        if self.open_count.load(Ordering::Relaxed) > self.sixteenths(SPARE_ACCEPT_SIXTEENTHS) {
            self.on_spares_rejected(1);
            return Some(format!("member {member} has no room for a spare connection"));
        }
        None
    }

    /// Closes spare connections if the member's connections exceed this fraction of its limit.
    async fn make_room(&self, kept_sixteenths: usize) {
        let open = self.open_count.load(Ordering::Relaxed);
        if open <= self.sixteenths(kept_sixteenths) {
            return;
        }
        let closed = self.clients.close_spares(open - self.sixteenths(SPARE_ACCEPT_SIXTEENTHS));
        if closed > 0 {
            self.on_spares_rejected(closed);
        }
        // A connection counts until its own task has run.
        tokio::task::yield_now().await;
    }

    /// A fraction of the client connection limit.
    fn sixteenths(&self, count: usize) -> usize {
        self.clients_max * count / 16
    }

    fn on_spares_rejected(&self, count: usize) {
        for _ in 0..count {
            self.counters.turned_away(TurnedAway::Spare);
        }
        if self.may_log_refusal() {
            let most = self.sixteenths(SPARE_ACCEPT_SIXTEENTHS);
            tracing::warn!(
                most,
                "failover may be slower, because there are too many connections for every client to keep a spare \
                 one; raise the limit on open files"
            );
        }
    }

    /// The queue in which a new client waits for its TLS handshake. A client over the limit skips the queue and is
    /// rejected right away, because it is using one of the connections reserved for members.
    fn handshake_queue(&self) -> Option<&HandshakeQueue> {
        if self.open_count.load(Ordering::Relaxed) <= self.clients_max { Some(&self.counters.handshakes) } else { None }
    }

    /// Handles a caller without a valid hello. A rejection is sent only if the caller speaks this protocol.
    async fn on_hello_error(&self, connection: &mut Connection, peer: &str, error: HelloError) {
        match error {
            HelloError::Version { theirs } => {
                let own = self.handle.member();
                let version = wire::VERSION;
                let advice = "upgrade the older of the two";
                let line =
                    format!("member {own} uses protocol version {version}, but the peer uses {theirs}; {advice}");
                return self.reject(connection, peer, TurnedAway::Version, line).await;
            }
            HelloError::OutdatedClient => {
                if self.may_log_refusal() {
                    tracing::warn!(peer, "refused a client older than version 0.1.2; upgrade the client");
                }
                return self.reject(connection, peer, TurnedAway::Version, error.to_string()).await;
            }
            HelloError::Malformed => {
                return self.reject(connection, peer, TurnedAway::Malformed, error.to_string()).await;
            }
            HelloError::Timeout => self.counters.turned_away(TurnedAway::Silent),
            HelloError::SpeaksTls => self.counters.turned_away(TurnedAway::Tls),
            HelloError::NotPlumeria => self.counters.turned_away(TurnedAway::Malformed),
            _ => {}
        }
        tracing::debug!(%peer, %error, "no hello");
    }

    /// Counts and logs a rejection, and sends the message `refused` to the caller.
    async fn reject(&self, connection: &mut Connection, peer: &str, reason: TurnedAway, refused: String) {
        self.counters.turned_away(reason);
        // On a backup, this is the only sign that it could not take over the primary's clients.
        if matches!(reason, TurnedAway::Full) && self.may_log_refusal() {
            tracing::warn!(%peer, connections_max = self.clients_max, "refused a client, because the \
                connection limit has been reached; raise the limit on open files, and max-connections if it is set");
        } else {
            tracing::debug!(%peer, %refused, "a connection was refused");
        }
        drop(connection.welcome(&Welcome::Refused(refused)).await);
    }

    /// Forwards a connection until it closes, or hands it back if this member must answer it.
    async fn forward(self: &Arc<Self>, connection: Connection) -> Option<Connection> {
        let Some(primary) = Primary::of(&self.handle) else { return Some(connection) };
        // A forwarded connection has two sockets, and the second one is counted here.
        let open_max = 2 * forwarded_max(self.clients_max);
        let Some(_counted) = self.count_connection(open_max) else {
            self.counters.turned_away(TurnedAway::Full);
            if self.may_log_refusal() {
                tracing::warn!(
                    most = open_max / 2,
                    "cannot forward a client to the primary, because too many connections are open; raise the limit \
                     on open files"
                );
            }
            return None;
        };
        let _connected = ConnectionGuard::new(&self.counters, Peer::Forwarded);
        let report = |problem: &str| {
            if self.may_log_refusal() {
                tracing::warn!(
                    error = problem,
                    "cannot forward a client to the primary; if this persists, check the primary"
                );
            }
        };
        primary.forward(connection, &self.handle, report).await
    }

    /// This member's cluster, or 0 if it does not know it yet.
    fn cluster(&self) -> u128 {
        self.handle.status().view.as_ref().map_or(0, |view| view.cluster.0)
    }

    fn refused_by_tls(&self, peer: &str, problem: &str) {
        self.counters.turned_away(TurnedAway::Tls);
        if self.may_log_refusal() {
            tracing::warn!(peer, error = problem, "a TLS handshake failed, so the peer was refused");
        }
    }

    fn may_log_refusal(&self) -> bool {
        let mut last = self.last_rejection_at.lock();
        let now = Instant::now();
        let is_due = last.is_none_or(|last| now - last >= REFUSAL_LOG_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }

    async fn serve_member(&self, mut connection: Connection, hello: Hello) {
        // This also makes the current runtime poll the socket.
        connection.close_first();
        let _connected = ConnectionGuard::new(&self.counters, Peer::Member);
        let _reachable = self.watch.track_connection(&hello);
        let peer = connection.peer();
        match self.handle.accept_peer(connection, hello).await {
            Ok(()) => {}
            Err(error @ PeerError::Io(_)) => tracing::debug!(%peer, %error, "a member's connection ended"),
            Err(error) => {
                self.counters.turned_away(TurnedAway::Member);
                if self.may_log_refusal() {
                    tracing::warn!(%peer, %error, "closed a connection from another member");
                }
            }
        }
    }

    /// Whether to accept a client's connection. If not, returns a one-line reason for the client.
    fn check(&self, connection: &Connection, hello: &Hello) -> Result<(), (TurnedAway, String)> {
        let member = self.handle.member();
        let cluster = self.cluster();
        if self.open_count.load(Ordering::Relaxed) > self.clients_max {
            let full = format!(
                "member {member} has reached its limit of {} client connections; try again later",
                self.clients_max
            );
            return Err((TurnedAway::Full, full));
        }
        if hello.cluster != 0 && cluster != 0 && hello.cluster != cluster {
            let theirs = rsm::ClusterId(hello.cluster);
            let ours = rsm::ClusterId(cluster);
            let other = format!(
                "member {member} belongs to cluster {ours}, not {theirs}; check that all the addresses belong to the \
                 same cluster"
            );
            return Err((TurnedAway::OtherCluster, other));
        }
        self.clients.check(connection)
    }

    /// Welcomes a client and serves it until the connection closes, or rejects it.
    async fn serve_client(&self, mut connection: Connection, peer: &str, hello: &Hello) {
        let running = tokio::select! {
            biased;
            running = self.watch.check_not_stuck(&self.handle, WELCOME_DELAY_MAX) => running,
            // A client sends nothing before the welcome, so it has given up.
            _ = connection.read_u8() => return,
        };
        if let Err(line) = running {
            return self.reject(&mut connection, peer, TurnedAway::Stuck, line).await;
        }
        if let Err((reason, line)) = self.check(&connection, hello) {
            return self.reject(&mut connection, peer, reason, line).await;
        }
        if connection.is_forwarded() && self.clients.allows_forwarded_spares() {
            connection.allow_spares();
        }
        let welcome = Welcome::Accepted { cluster: self.cluster(), member: self.handle.member().0 };
        if connection.welcome(&welcome).await.is_ok() {
            let _connected = ConnectionGuard::new(&self.counters, Peer::Client);
            self.clients.serve(connection).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_on_clients_leaves_file_descriptors_for_members_and_the_store() {
        assert_eq!(clients_max(None), CLIENT_CONNECTIONS_MAX);
        assert_eq!(clients_max(Some(u64::MAX)), CLIENT_CONNECTIONS_MAX);
        assert_eq!(clients_max(Some(1024)), 704);
        assert_eq!(clients_max(Some(256)), 128, "a small limit still admits clients");
    }
}
