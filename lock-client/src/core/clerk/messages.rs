//! What the shell reports to the clerk, and what the clerk asks the shell to do.

use std::time::Duration;

use lock_protocol::{
    KeepAlive, Outcome, RecoveryAnswer, RecoveryReport, Refusal, Renewed, SessionEnd, Submission, ViewSummary,
};
use wire::Endpoint;

use crate::core::outbox::BatchId;
use crate::core::standby::StandbyEvent;

/// Why a connection was not made, or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The reason, for logs and error messages.
    pub answer: String,
    /// The server did not answer the dial in time.
    pub is_timeout: bool,
}

impl Failure {
    /// The failure of a connection that had been open.
    pub fn broken(answer: impl Into<String>) -> Self {
        Failure { answer: answer.into(), is_timeout: false }
    }
}

/// What the shell reports. After [`ClerkEffect::Disconnect`] it reports nothing about the
/// connections before it.
#[derive(Debug)]
pub enum ClerkEvent {
    /// The connection for requests is open.
    Connected,
    /// The connection for requests was not made, or has ended.
    Disconnected(Failure),
    /// The callback connection is open.
    CallbackConnected,
    /// The callback connection was not made, or has ended.
    CallbackDisconnected(Failure),
    /// Notices came on the callback connection. The locks have taken them in.
    CallbackHeard,
    /// The answer to a submission.
    Submitted {
        /// The batch of the [`ClerkEffect::Submit`].
        batch: BatchId,
        /// One outcome for each request.
        answer: Result<Vec<Outcome>, Refusal>,
    },
    /// The answer to a keep-alive.
    KeptAlive(Result<Renewed, Refusal>),
    /// The answer to a report about a recovery.
    Reported {
        /// The report of the [`ClerkEffect::Report`].
        report: RecoveryReport,
        /// Whether this session still has the right to recover.
        answer: Result<RecoveryAnswer, Refusal>,
    },
    /// The answer to [`ClerkEffect::Close`].
    Closed(Result<(), Refusal>),
    /// The answer to [`ClerkEffect::AskMembers`]: the server's member id and its view, if it knows
    /// one.
    Members(Option<(u64, ViewSummary)>),
    /// The answer to [`ClerkEffect::AskOther`]. `None` if the member could not be asked in time or
    /// knows no view.
    OtherView(Option<ViewSummary>),
    /// News of the connections of [`ClerkEffect::DialStandby`].
    Standby(StandbyEvent),
}

/// What the shell has to do, in this order.
#[derive(Debug)]
pub enum ClerkEffect {
    /// Drop all connections but the standby ones, and every request under way on them.
    /// [`ClerkEffect::Dial`] follows.
    Disconnect {
        /// The server that the client leaves.
        endpoint: Endpoint,
        /// Why, for the log.
        answer: String,
    },
    /// Dial the connection for requests. The shell may begin to dial the callback connection, too.
    /// It reports that result only after [`ClerkEffect::DialCallback`].
    Dial {
        /// The server.
        endpoint: Endpoint,
        /// Pause before the dial. The shell shortens it at random, by up to a half.
        pause: Duration,
        /// Timeout for each round trip of the dial.
        timeout: Duration,
    },
    /// Drop the callback connection if there is one, and dial it unless that dial has begun.
    DialCallback {
        /// The server.
        endpoint: Endpoint,
        /// Pause before the dial.
        pause: Duration,
        /// Timeout for each round trip of the dial.
        timeout: Duration,
    },
    /// Send these requests.
    Submit {
        /// Identifies the answer.
        batch: BatchId,
        /// The message.
        submission: Submission,
    },
    /// Send this keep-alive.
    KeepAlive(KeepAlive),
    /// Send this report.
    Report(RecoveryReport),
    /// Ask the server to end the session. With a message, send the request `end`, which also says
    /// whether everything is flushed. Without one, send the request `close`.
    Close(Option<SessionEnd>),
    /// Ask the server who the members are.
    AskMembers,
    /// Ask another member for its view, on a connection that is kept for further questions.
    AskOther {
        /// The member.
        endpoint: Endpoint,
        /// Pause before the question. The shell shortens it at random, by up to a half.
        pause: Duration,
        /// Longest time until the answer. It includes the time to connect.
        timeout: Duration,
    },
    /// Drop the connection of [`ClerkEffect::AskOther`], and the question under way.
    LeaveOther,
    /// Drop the standby connections if there are any, and dial new ones. The next
    /// [`ClerkEffect::Dial`] uses them if they lead to its server, and drops them otherwise.
    DialStandby {
        /// The member.
        endpoint: Endpoint,
        /// Pause before the dial. The shell shortens it at random, by up to a half.
        pause: Duration,
    },
}
