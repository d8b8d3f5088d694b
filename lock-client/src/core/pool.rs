//! The *spare connections*, which carry no session, and the dials that open them.
//!
//! Two activities use the pool: the [upkeep](crate::core::upkeep) while the primary is responsive, and the
//! [search](crate::core::search) otherwise.
//!
//! # Invariants (L32)
//!
//! - **A member has at most one spare connection, with at most one unanswered call.** The member is identified by the
//!   id in its welcome, because one address can lead to any of them.
//! - **A late answer never closes a connection**, because a new handshake would only add to a slow member's load.

use std::time::Duration;

use wire::Endpoint;
use wire::route::{Cause, Tried};

use crate::core::addresses::{Addresses, Peer};
use crate::core::pace::Pace;

/// Identifies a dial and the spare connection that it opens. A pool never reuses a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SocketId(u64);

/// What the shell has to do with the spare connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolEffect {
    /// Dial an address.
    Dial {
        /// Identifies the dial and its connection.
        socket: SocketId,
        /// The address.
        endpoint: Endpoint,
        /// The members that may answer. If this is empty, the client needs the connection now, and any member may
        /// answer. Otherwise the dial must fail while the process is short of file descriptors.
        wanted: Vec<u64>,
        /// The TCP connect timeout.
        timeout: Duration,
        /// How long to wait for the welcome.
        limit: Duration,
    },
    /// Abandon this dial or close this connection, and report nothing more about it.
    Close(SocketId),
    /// Ask for the member's status.
    AskStatus(SocketId),
    /// Close this spare connection if the process is short of file descriptors.
    OfferDescriptor(SocketId),
    /// Log why the search failed at a server.
    Report(Tried),
}

/// What has happened to a dial or a spare connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PoolEvent {
    /// The dial has succeeded.
    Welcomed {
        /// The member's id.
        member: u64,
        /// See [`Peer::allows_spares`].
        allows_spares: bool,
    },
    /// The dial has failed.
    DialFailed {
        /// The reason, in human-readable form.
        answer: String,
        /// Whether waiting can help.
        cause: Cause,
        /// Whether the address failed to respond in time.
        is_timeout: bool,
    },
    /// The answer to [`PoolEffect::AskStatus`].
    Status {
        /// The primary's id, if the member is in contact with one.
        primary: Option<u64>,
    },
    /// The connection has closed for this reason.
    Ended(String),
}

/// The pool. All times in this file are boot times, in ns.
#[derive(Debug)]
pub(crate) struct Pool {
    pub(crate) addresses: Addresses,
    pub(crate) pace: Pace,
    pub(crate) spares: Vec<Spare>,
    /// The dials in progress, oldest first.
    pub(crate) dials: Vec<Dial>,
    pub(crate) effects: Vec<PoolEffect>,
    sockets_made: u64,
}

#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) socket: SocketId,
    pub(crate) peer: Peer,
    /// The addresses that have led to its member.
    pub(crate) endpoints: Vec<Endpoint>,
    /// The unanswered call, and when it was sent.
    pub(crate) call: Option<(Call, u64)>,
    pub(crate) progress: Progress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Call {
    /// A search's call, which succeeds only at the primary.
    Greeting,
    /// The status call after a rejection without a hint.
    Inquiry,
    /// The status call that distinguishes the reported primary from a replaced host with the same id.
    Verification,
    /// The upkeep's status call.
    Check,
}

/// What the current search knows about a spare connection.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    /// When this search opened it, or `None` if it is older than the search.
    pub(crate) opened_ns: Option<u64>,
    pub(crate) rejections: u32,
    pub(crate) next_greeting_ns: u64,
}

#[derive(Debug)]
pub(crate) struct Dial {
    pub(crate) socket: SocketId,
    pub(crate) endpoint: Endpoint,
    /// Whether it specifies which members it wants. Any member may decline such a dial.
    pub(crate) is_selective: bool,
    began_ns: u64,
    timeout: Duration,
}

impl Pool {
    pub(crate) fn new(addresses: Addresses) -> Self {
        let pace = Pace::default();
        Pool { addresses, pace, spares: Vec::new(), dials: Vec::new(), effects: Vec::new(), sockets_made: 0 }
    }

    pub(crate) fn new_socket(&mut self) -> SocketId {
        self.sockets_made += 1;
        SocketId(self.sockets_made)
    }

    /// The dial timeout after this many dials have timed out.
    pub(crate) fn dial_timeout(&self, silences: usize) -> Duration {
        let servers = self.addresses.all().len();
        let least = 2 * self.addresses.last_dial_duration;
        wire::route::dial_timeout(self.pace.lease, servers, silences, least) + self.pace.spread()
    }

    pub(crate) fn dial(&mut self, now_ns: u64, endpoint: Endpoint, wanted: Vec<u64>, timeout: Duration) -> SocketId {
        let socket = self.new_socket();
        let is_selective = !wanted.is_empty();
        self.dials.push(Dial { socket, endpoint: endpoint.clone(), is_selective, began_ns: now_ns, timeout });
        let limit = self.pace.welcome_timeout().max(timeout);
        self.effects.push(PoolEffect::Dial { socket, endpoint, wanted, timeout, limit });
        socket
    }

    pub(crate) fn dials_of<'a>(&'a self, endpoint: &'a Endpoint) -> impl Iterator<Item = &'a Dial> {
        self.dials.iter().filter(move |dial| dial.endpoint == *endpoint)
    }

    /// Forgets a dial that has finished.
    pub(crate) fn take_dial(&mut self, socket: SocketId) -> Option<Dial> {
        self.dials.extract_if(.., |dial| dial.socket == socket).next()
    }

    pub(crate) fn cancel_dials(&mut self, is_unwanted: impl Fn(&Dial) -> bool) {
        let cancelled = self.dials.extract_if(.., |dial| is_unwanted(dial));
        self.effects.extend(cancelled.map(|dial| PoolEffect::Close(dial.socket)));
    }

    /// Completes a successful dial. Pass its connection to [`Pool::add`] or [`Pool::close`].
    pub(crate) fn on_welcome(
        &mut self,
        now_ns: u64,
        socket: SocketId,
        member: u64,
        allows_spares: bool,
    ) -> Option<Peer> {
        let Dial { endpoint, began_ns, timeout, .. } = self.take_dial(socket)?;
        // A late welcome measures the member's queue, not the network.
        self.addresses.last_dial_duration = Duration::from_nanos(now_ns.saturating_sub(began_ns)).min(timeout);
        Some(Peer { endpoint, member, allows_spares })
    }

    /// Makes a connection the spare one for its member.
    pub(crate) fn add(&mut self, socket: SocketId, peer: Peer) {
        self.close_member(peer.member);
        let endpoints = vec![peer.endpoint.clone()];
        self.spares.push(Spare { socket, peer, endpoints, call: None, progress: Progress::default() });
    }

    pub(crate) fn spare(&mut self, socket: SocketId) -> Option<&mut Spare> {
        self.spares.iter_mut().find(|spare| spare.socket == socket)
    }

    /// The address of a dial or a spare connection.
    pub(crate) fn endpoint_of(&self, socket: SocketId) -> Option<&Endpoint> {
        let dial = self.dials.iter().find(|dial| dial.socket == socket);
        let spare = self.spares.iter().find(|spare| spare.socket == socket);
        dial.map(|dial| &dial.endpoint).or(spare.map(|spare| &spare.peer.endpoint))
    }

    pub(crate) fn spare_to(&self, member: u64) -> Option<&Spare> {
        self.spares.iter().find(|spare| spare.peer.member == member)
    }

    /// Sends a status call on a connection that has no unanswered call.
    pub(crate) fn send_status_call(&mut self, now_ns: u64, socket: SocketId, purpose: Call) {
        let Some(spare) = self.spare(socket) else { return };
        debug_assert!(spare.call.is_none(), "a spare connection has one call at a time");
        spare.call = Some((purpose, now_ns));
        self.effects.push(PoolEffect::AskStatus(socket));
    }

    /// Frees a connection whose call was answered, and returns that call.
    pub(crate) fn on_answer(&mut self, socket: SocketId) -> Option<Call> {
        self.spare(socket)?.call.take().map(|(call, _)| call)
    }

    /// Forgets a connection that has closed, or that now carries the sessions.
    pub(crate) fn take(&mut self, socket: SocketId) -> Option<Spare> {
        self.spares.extract_if(.., |spare| spare.socket == socket).next()
    }

    pub(crate) fn close(&mut self, socket: SocketId) {
        self.take(socket);
        self.effects.push(PoolEffect::Close(socket));
    }

    pub(crate) fn close_member(&mut self, member: u64) {
        self.close_spares(|spare| spare.peer.member == member);
    }

    pub(crate) fn close_spares(&mut self, is_unwanted: impl Fn(&Spare) -> bool) {
        let closed = self.spares.extract_if(.., |spare| is_unwanted(spare));
        self.effects.extend(closed.map(|spare| PoolEffect::Close(spare.socket)));
    }
}
