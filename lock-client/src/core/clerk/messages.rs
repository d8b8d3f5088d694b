//! What the shell reports to the clerk, and what the clerk asks the shell to do.

use std::time::Duration;

use lock_protocol::{
    KeepAlive, Outcome, RecoveryAnswer, RecoveryReport, Refusal, RenewedWaits, RequestNumber, SessionEnd, SessionId,
    SessionNotices, SessionProof, SessionWaits, Submission, TicketUse, ViewSummary,
};
use wire::Endpoint;

use crate::core::outbox::BatchId;
use crate::core::pool::{PoolEffect, PoolEvent};

/// A time that each client chooses at random, so that clients do not act together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pause {
    /// Shortest time.
    pub least: Duration,
    /// Longest time.
    pub most: Duration,
}

impl Pause {
    /// Between a half and the whole of `pause`, and up to `spread` in addition.
    pub fn new(pause: Duration, spread: Duration) -> Self {
        Pause { least: pause / 2, most: pause + spread }
    }

    /// The time for a client whose random number, from 0 to 1, is `lot`.
    pub(crate) fn at(self, lot: f64) -> Duration {
        self.least + self.most.saturating_sub(self.least).mul_f64(lot)
    }
}

/// What the shell reports. After [`ClerkEffect::Disconnect`] it reports nothing about the
/// connection before it.
#[derive(Debug)]
pub enum ClerkEvent {
    /// Something has happened to the pool's dial or connection with this address.
    Pool(Endpoint, PoolEvent),
    /// Like [`PoolEvent::Welcomed`], but the server belongs to a cluster that has replaced that of the sessions.
    Replaced(Endpoint),
    /// The answer to [`ClerkEffect::AttachAt`].
    AttachedAt {
        /// The server.
        endpoint: Endpoint,
        /// Whether each of the sessions may still exist.
        answer: Result<Vec<bool>, Refusal>,
    },
    /// These releases were written to the socket.
    Written(Vec<(SessionId, RequestNumber)>),
    /// The connection of the sessions has ended for this reason.
    Disconnected(String),
    /// The answer to [`ClerkEffect::Attach`]: whether each of its sessions may still exist.
    Attached(Result<Vec<bool>, Refusal>),
    /// Notices have come, or the server has stopped sending them.
    Notices(Result<Vec<SessionNotices>, Refusal>),
    /// The answer to a submission.
    Submitted {
        /// The session of the submission.
        session: SessionId,
        /// The batch of the [`ClerkEffect::Submit`].
        batch: BatchId,
        /// One outcome for each request.
        answer: Result<Vec<Outcome>, Refusal>,
    },
    /// The answer to [`ClerkEffect::Renew`].
    Renewed(Result<RenewedWaits, Refusal>),
    /// The answer to [`ClerkEffect::ListWaits`].
    Waits(SessionId, Result<SessionWaits, Refusal>),
    /// The answer to a report about a recovery.
    Reported {
        /// The report of the [`ClerkEffect::Report`].
        report: RecoveryReport,
        /// Whether this session still has the right to recover.
        answer: Result<RecoveryAnswer, Refusal>,
    },
    /// The answer to [`ClerkEffect::Close`].
    Closed(SessionId, Result<(), Refusal>),
    /// The answer to [`ClerkEffect::AskMembers`]: the server's member id and its view, if it knows
    /// one.
    Members(Option<(u64, ViewSummary)>),
    /// The answer to [`ClerkEffect::AskOther`].
    OtherView {
        /// The member.
        endpoint: Endpoint,
        /// Its view, if it knows one.
        view: Option<ViewSummary>,
        /// Whether it is a primary that serves, or a backup that hears from one.
        is_serving: bool,
    },
}

impl ClerkEvent {
    /// Whether this has arrived on the connection of the sessions.
    pub(super) fn is_from_server(&self) -> bool {
        use ClerkEvent::{AttachedAt, Disconnected, OtherView, Pool, Replaced, Written};
        !matches!(self, Pool(..) | Replaced(_) | AttachedAt { .. } | OtherView { .. } | Written(_) | Disconnected(_))
    }
}

/// What the shell has to do, in this order.
#[derive(Debug)]
pub enum ClerkEffect {
    /// Close the connection of the sessions, and drop every request under way on it.
    Disconnect,
    /// Dial or close another connection.
    Pool(PoolEffect),
    /// Like `Attach`, on the pool's connection to this address.
    AttachAt(Endpoint, Vec<SessionProof>),
    /// Take the connection to this address out of the pool. It carries the sessions from now on.
    Adopt(Endpoint),
    /// Ask the server to send the notices of these sessions on this connection. One such request is
    /// under way at a time.
    Attach(Vec<SessionProof>),
    /// The server is the primary and knows all sessions. Receive notices from now on, and let the
    /// program use the connection. This is repeated when a silent connection has answered again.
    Serve,
    /// Send these requests.
    Submit {
        /// Identifies the answer among those of its session.
        batch: BatchId,
        /// The message.
        submission: Submission,
    },
    /// Like `Submit`, for requests of which some are transfers or claims.
    SubmitTickets {
        /// Identifies the answer among those of its session.
        batch: BatchId,
        /// The message.
        submission: Submission,
        /// The transfers and claims.
        tickets: Vec<(RequestNumber, TicketUse)>,
    },
    /// Send these keep-alives in one message.
    Renew(Vec<KeepAlive>),
    /// Ask for the queued acquires of this session.
    ListWaits(SessionId),
    /// Send this report.
    Report(RecoveryReport),
    /// Ask the server to end the session. With a message, send the request `end`, which also says
    /// whether everything is flushed. Without one, send the request `close`.
    Close(SessionId, Option<SessionEnd>),
    /// Ask the server who the members are. The answer also shows that it does not hang.
    AskMembers,
    /// Ask another member for its view, on the pool's connection to this address.
    AskOther(Endpoint),
}
