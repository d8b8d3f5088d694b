//! Connections from other members.
//!
//! A connection belongs to the member and incarnation given in its hello. With TLS, the certificate must identify the
//! same member. A connection that sends invalid messages is closed and counted. The message queue is bounded, so a
//! member that sends too much loses messages instead of making this one run out of memory.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::StreamExt;
use parking_lot::Mutex;
use tarpc::server::{BaseChannel, Channel, Config};
use tarpc::{ChannelError, context};
use tokio::io::AsyncReadExt;
use tokio::sync::oneshot;
use wire::{Connection, Hello, Role, Welcome};

use crate::shell::break_point::BreakPoint;
use crate::shell::handle::Handle;
use crate::shell::inbox::Request;
use crate::shell::net::link::{LinkContext, MemberService};
use crate::shell::net::outbox::MESSAGES_FOLLOW;
use crate::shell::storage::mirror_copy::{CopyAnswer, CopyRequest, OutgoingCopy};
use crate::{ClusterId, Identity, Incarnation, MemberId, View};

/// Maximum number of unanswered calls per connection. Any more are rejected.
const CALLS_MAX: usize = 32;
/// Maximum number of answers waiting to be written. It exceeds [`CALLS_MAX`], so adding one never blocks.
const ANSWERS_MAX: usize = 2 * CALLS_MAX;

/// Why a connection was rejected or closed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    /// The connection does not belong here. The other side was told the reason.
    #[error("{0}")]
    Refused(String),
    /// The other side sent invalid messages.
    #[error("member {member} sent an invalid message; if that peer is a Plumeria server, please report this bug")]
    Garbage {
        /// The member that the connection claimed to be from.
        member: MemberId,
    },
    /// The connection broke before it was accepted.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
}

/// The connections from the other members.
pub(crate) struct Incoming {
    pub(crate) context: Arc<LinkContext>,
    /// The number of each store's newest connection.
    newest: Mutex<BTreeMap<(MemberId, Incarnation), u64>>,
    /// Number of connections so far. It distinguishes a new connection from an old one that closes late.
    count: AtomicU64,
    protocol_errors: AtomicU64,
}

impl Incoming {
    pub(crate) fn new(context: Arc<LinkContext>) -> Self {
        Incoming { context, newest: Mutex::default(), count: AtomicU64::new(0), protocol_errors: AtomicU64::new(0) }
    }

    /// Number of connections that were closed because of invalid messages.
    pub(crate) fn protocol_error_count(&self) -> u64 {
        self.protocol_errors.load(Ordering::Relaxed)
    }

    /// Whether this store's process is connected.
    pub(crate) fn is_connected(&self, store: Identity) -> bool {
        self.newest.lock().contains_key(&(store.member, store.incarnation))
    }

    /// Checks a new connection. The error is a one-line message for the other side.
    fn check(&self, connection: &Connection, hello: &Hello) -> Result<(), String> {
        let own = self.context.identity().member;
        let cluster = self.context.cluster.lock().0;
        if hello.role != Role::Peer {
            return Err(format!("this is member {own}'s peer address; connect to its client address instead"));
        }
        if hello.sender == own.0 {
            return Err(format!("two members have the same id ({own}); give each member its own --id"));
        }

        // The member number in the hello is only a claim. With TLS, the certificate must prove it.
        if let Some(needed) = self.context.tls.as_ref().map(|tls| tls.member_name(hello.sender))
            && !connection.has_certificate_for(&needed)
        {
            let names = connection.names_line();
            return Err(format!(
                "a certificate for {names} is not valid for {needed}; use that member's own certificate"
            ));
        }
        if !self.context.peers.knows(MemberId(hello.sender)) {
            return Err(format!(
                "member {own} does not recognize member {}; add it with 'members add', or compare the members' \
                 --cluster settings",
                hello.sender
            ));
        }

        // A store without a view has cluster id 0. It must be able to connect in order to create or join a cluster.
        if hello.cluster != 0 && cluster != 0 && hello.cluster != cluster {
            let theirs = ClusterId(hello.cluster);
            let ours = ClusterId(cluster);
            return Err(format!(
                "member {own} belongs to cluster {ours}, not {theirs}; check the members' addresses and data \
                 directories"
            ));
        }

        // A member is outdated if its version does not know all ops of this cluster. It must count as down.
        match self.context.revisions.why_outdated(MemberId(hello.sender)) {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }

    /// Whether a connection must be closed because its member is outdated. That member then reconnects, and logs why it
    /// was rejected.
    fn is_outdated(&self, from: Identity) -> bool {
        self.context.revisions.why_outdated(from.member).is_some()
    }

    /// Serves a connection until it closes.
    pub(crate) async fn serve(&self, mut connection: Connection, hello: &Hello) -> Result<(), PeerError> {
        if let Err(reason) = self.check(&connection, hello) {
            connection.welcome(&Welcome::Refused(reason.clone())).await?;
            return Err(PeerError::Refused(reason));
        }
        let from = Identity { member: MemberId(hello.sender), incarnation: Incarnation(hello.secret) };
        let cluster = self.context.cluster.lock().0;
        connection.welcome(&Welcome::Accepted { cluster, member: self.context.identity().member.0 }).await?;
        let number = self.register(from);
        let result = self.deliver_all(connection, from).await;
        let was_newest = self.unregister(from, number) && from.incarnation != Incarnation::NONE;
        match &result {
            Err(_) => drop(self.protocol_errors.fetch_add(1, Ordering::Relaxed)),
            // If the member has a newer connection, it means nothing that this one closed.
            Ok(()) if was_newest && !self.context.break_points.is_armed(BreakPoint::Partition) => {
                self.context.inbox.request(Request::Unreachable(from.member, Some(from.incarnation)));
            }
            Ok(()) => {}
        }
        result
    }

    /// Receives messages until the connection closes or violates the protocol.
    pub(super) async fn deliver_all(&self, mut connection: Connection, from: Identity) -> Result<(), PeerError> {
        let mut start = [0; MESSAGES_FOLLOW.len()];
        match connection.read_exact(&mut start).await {
            Ok(_) if start == MESSAGES_FOLLOW => self.deliver_messages(connection, from).await,
            Ok(_) => self.answer_calls(connection, &start, from).await,
            Err(_) => Ok(()),
        }
    }

    async fn deliver_messages(&self, connection: Connection, from: Identity) -> Result<(), PeerError> {
        let mut messages = wire::messages(connection);
        let clock = self.context.clocks.of(from.member);
        let peer = self.context.peers.get(from.member);
        while let Some(message) = messages.next().await {
            match message {
                Ok(_) if self.is_outdated(from) => break,
                Ok((cluster, message, readings)) => {
                    clock.note(&readings);
                    if let Some(peer) = &peer
                        && clock.is_echoed_by(&readings)
                    {
                        peer.on_reached(from.incarnation);
                    }
                    self.context.deliver(cluster, from, message);
                }
                Err(error) if is_gone(&error) => return Ok(()),
                Err(error) => return Err(invalid_message_error(from.member, &error)),
            }
        }
        Ok(())
    }

    /// Answers calls, one at a time, until the connection closes. `start` holds the bytes that were already read.
    async fn answer_calls(&self, connection: Connection, start: &[u8], from: Identity) -> Result<(), PeerError> {
        let config = Config { pending_response_buffer: ANSWERS_MAX };
        let transport = wire::transport_after(connection, start);
        let channel = BaseChannel::new(config, transport).max_concurrent_requests(CALLS_MAX);
        let mut requests = Box::pin(channel.requests());
        // A member that has lost its memory fetches a copy of this log in several calls, which share this value.
        let lent = OutgoingCopy::default();

        while let Some(request) = requests.next().await {
            let request = match request {
                Ok(_) if self.is_outdated(from) => break,
                Ok(request) => request,
                Err(error) if is_gone(cause(&error)) => return Ok(()),
                Err(error) => return Err(invalid_message_error(from.member, &error)),
            };
            request.execute(Calls { context: &self.context, from, outgoing_copy: &lent }.serve()).await;
        }
        Ok(())
    }

    fn register(&self, from: Identity) -> u64 {
        self.context.peers.wake(from.member);
        let mut newest = self.newest.lock();
        let number = self.count.fetch_add(1, Ordering::Relaxed);
        newest.insert((from.member, from.incarnation), number);
        number
    }

    /// Records that a connection has closed. Returns whether it was that store's newest one.
    fn unregister(&self, from: Identity, number: u64) -> bool {
        let key = (from.member, from.incarnation);
        let mut newest = self.newest.lock();
        let was_newest = newest.get(&key) == Some(&number);
        if was_newest {
            newest.remove(&key);
        }
        was_newest
    }
}

impl Handle {
    /// Serves a connection from another member, whose hello has been read but not answered, until it closes. Spawn this
    /// as a task. Returns without an error if the other side closed the connection or this member stopped.
    ///
    /// # Errors
    /// See [`PeerError`]. The connection is closed.
    pub async fn accept_peer(&self, connection: Connection, hello: Hello) -> Result<(), PeerError> {
        let mut ended = self.shared.ended.clone();
        tokio::select! {
            result = self.shared.incoming.serve(connection, &hello) => result,
            _ = ended.wait_for(Option::is_some) => Ok(()),
        }
    }
}

#[derive(Clone)]
struct Calls<'a> {
    context: &'a LinkContext,
    from: Identity,
    outgoing_copy: &'a OutgoingCopy,
}

impl MemberService for Calls<'_> {
    async fn retired(self, _: context::Context) {}

    async fn serving_view(self, _: context::Context) -> Option<View> {
        self.context.serving_view.lock().clone()
    }

    async fn copy(self, _: context::Context, request: CopyRequest) -> CopyAnswer {
        let CopyRequest::Begin(memory) = request else {
            let lent = self.outgoing_copy.lock();
            return lent.as_ref().map_or(CopyAnswer::Later, |copy| copy.piece(request));
        };
        let (reply, answer) = oneshot::channel();
        if !self.context.inbox.request(Request::Copy(self.from, memory, reply)) {
            return CopyAnswer::Later;
        }
        match answer.await {
            Ok(Ok(copy)) => self.outgoing_copy.lock().insert(copy).describe(),
            Ok(Err(reason)) => CopyAnswer::Refused(reason),
            Err(_) => CopyAnswer::Later,
        }
    }
}

fn cause(error: &ChannelError<io::Error>) -> &io::Error {
    match error {
        ChannelError::Read(error)
        | ChannelError::Ready(error)
        | ChannelError::Write(error)
        | ChannelError::Flush(error)
        | ChannelError::Close(error) => error,
    }
}

/// Whether the connection broke, as it does when the other process dies, possibly in the middle of a frame.
fn is_gone(error: &io::Error) -> bool {
    wire::innermost(error).kind() != io::ErrorKind::InvalidData
}

/// The decoder's own wording means nothing to an operator, so it goes only to the debug log.
fn invalid_message_error(member: MemberId, error: &dyn std::error::Error) -> PeerError {
    tracing::debug!(%member, error = format_error_chain(error), "cannot decode a member's message");
    PeerError::Garbage { member }
}

/// The error and its causes in one line.
fn format_error_chain(error: &dyn std::error::Error) -> String {
    let mut line = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        line = format!("{line}: {error}");
        cause = error.source();
    }
    line
}
