//! What the shell reports to the clerk, and what the clerk asks the shell to do.

use lock_protocol::{
    KeepAlive, Mail, Outcome, RecoveryAnswer, RecoveryReport, Refusal, RenewedWaits, RequestNumber, SessionEnd,
    SessionId, SessionProof, SessionWaits, Submission, TicketUse, ViewSummary,
};
use wire::route::Tried;

use crate::core::outbox::BatchId;
use crate::core::pool::{PoolEffect, PoolEvent, SocketId};

/// What the shell reports. After [`ClerkEffect::Leave`], it reports nothing about earlier calls.
#[derive(Debug)]
pub enum ClerkEvent {
    /// Something has happened to a dial or a spare connection.
    Pool(SocketId, PoolEvent),
    /// Like `Pool`, for a welcome from a cluster that has replaced the sessions' cluster.
    Replaced(SocketId, PoolEvent),
    /// The answer to [`ClerkEffect::AttachAt`].
    AttachedAt {
        /// The spare connection.
        socket: SocketId,
        /// Whether each of the sessions may still exist.
        answer: Result<Vec<bool>, Refusal>,
    },
    /// These releases were written to the socket.
    Written(Vec<(SessionId, RequestNumber)>),
    /// The sessions' connection has closed for this reason.
    Disconnected(String),
    /// The answer to [`ClerkEffect::Attach`]: whether each of its sessions may still exist.
    Attached(Result<Vec<bool>, Refusal>),
    /// Notices or questions have arrived, or the server has stopped sending them.
    Mail(Result<Mail, Refusal>),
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
    /// The answer to [`ClerkEffect::AskMembers`]: the server's view, if it knows one.
    Members(Option<ViewSummary>),
}

impl ClerkEvent {
    /// Whether this arrived on the sessions' connection.
    pub(super) fn is_from_server(&self) -> bool {
        use ClerkEvent::{AttachedAt, Disconnected, Pool, Replaced, Written};
        !matches!(self, Pool(..) | Replaced(..) | AttachedAt { .. } | Written(_) | Disconnected(_))
    }
}

/// What the shell has to do, in this order.
#[derive(Debug)]
pub enum ClerkEffect {
    /// Report that the sessions have no primary, and what happened with the last one. This lasts until `Serve`.
    Searching(Tried),
    /// Cancel every call on the sessions' connection, and turn it into a spare connection with this id.
    Leave(SocketId),
    /// Do something with the spare connections.
    Pool(PoolEffect),
    /// Like `Attach`, on a spare connection.
    AttachAt(SocketId, Vec<SessionProof>),
    /// This spare connection carries the sessions from now on.
    Adopt(SocketId),
    /// Ask the server to send these sessions' notices on this connection. Only one such request is in flight at a time.
    Attach(Vec<SessionProof>),
    /// The server is the primary and knows all sessions. Receive notices from now on, and let the application use the
    /// connection. This is repeated when a silent connection responds again.
    Serve,
    /// Fetch the next mail, and report that the locks in the questions with these numbers are in use.
    FetchMail(Vec<u64>),
    /// Send these requests.
    Submit {
        /// Identifies the answer among those of its session.
        batch: BatchId,
        /// The message.
        submission: Submission,
    },
    /// Like `Submit`, for requests that include transfers or claims.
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
    /// Ask for this session's queued acquires.
    ListWaits(SessionId),
    /// Send this report.
    Report(RecoveryReport),
    /// Ask the server to end the session. With a message, send an `end` request, which also says whether everything has
    /// been flushed. Without one, send a `close` request.
    Close(SessionId, Option<SessionEnd>),
    /// Ask the server who the members are. The answer also shows that the server is not hung.
    AskMembers,
}
