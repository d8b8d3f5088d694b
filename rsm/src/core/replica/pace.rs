//! Timeouts that adapt to the speed of disks and links.
//!
//! **A cluster that can commit can also elect a primary.** Each step of a view change takes about as long as a commit:
//! a flush, a message, another flush and the answer. The values in [`crate::Timing`] are therefore only minimums, and
//! the timeout for such a step is also
//!
//! - at least [`MARGIN`] times as long as this member's recent flushes and commits,
//! - at least as long as this member's successful proposal took, and
//! - doubled after each failed attempt, until a primary is serving.
//!
//! The first two rules make the first attempt succeed, and the last one works without any measurement. A successful
//! attempt never waits for these timeouts, so they do not slow down a failover.
//!
//! The timeout for a primary that falls silent does not follow these rules, because heartbeats do not wait for a flush
//! or an answer. `election_timeout.rs` chooses it.

use crate::Micros;

/// Ratio of a timeout to the measured time. A step has two flushes, and each may wait for an
/// earlier one.
const MARGIN: u64 = 4;
/// Longest timeout for one step, in µs. It limits how long a member waits for a dead one after a
/// slow period.
const STEP_MAX: Micros = 12_000_000;
/// Each faster measurement lowers an estimate by the difference divided by this number.
const DECAY: u64 = 4;
/// Maximum number of times that the retransmission interval doubles.
const BACKOFF_MAX_DOUBLINGS: u32 = 4;

/// What a member knows about the speed of its cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// Time until a record is durable.
    pub(super) flushes: Stopwatch,
    /// Time until an entry is committed.
    pub(super) commits: Stopwatch,
    /// The timeout called for by the attempts since the last active primary, in µs.
    raised_timeout: Micros,
    /// Number of failed attempts since a primary last began to serve.
    failures: u32,
    /// Last failed attempt, until the shell takes it.
    unreported: Option<FailureCause>,
}

/// Why an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FailureCause {
    #[error("the members did not store the first view in time")]
    BootstrapOverdue,
    #[error("the proposed view was not decided in time")]
    ProposalOverdue,
    #[error("no majority responded to the proposed view")]
    ProposalUnanswered,
    #[error("another member's proposal came first, and it was not decided in time")]
    ProposalRefused,
    #[error("the view ended before its primary became active")]
    ViewNotStarted,
    #[error("this primary stepped down, because no majority responded in time")]
    MajoritySilent,
    #[error("this primary stepped down, because a flush or a commit took too long")]
    Stalled,
}

/// A failed attempt, for logging.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedAttempt {
    pub(crate) cause: FailureCause,
    /// Number of failed attempts since a primary last began to serve.
    pub(crate) failures: u32,
    /// Timeout for each step of the next attempt, in µs.
    pub(crate) timeout: Micros,
    /// Duration of this member's recent flushes, in µs.
    pub(crate) flush_duration: Micros,
}

impl Pace {
    /// The timeout for one step, in µs. It is at least `shortest`.
    pub(super) fn timeout(&self, shortest: Micros) -> Micros {
        let measured = self.flushes.estimate.max(self.commits.estimate);
        (MARGIN * measured).max(self.raised_timeout).min(STEP_MAX).max(shortest)
    }

    /// How much [`Pace::timeout`] exceeds `shortest`.
    pub(super) fn extension(&self, shortest: Micros) -> Micros {
        self.timeout(shortest) - shortest
    }

    /// Makes the timeout at least this long until a primary is serving.
    pub(super) fn raise_timeout_to(&mut self, time: Micros) {
        self.raised_timeout = self.raised_timeout.max(time);
    }

    /// Records a failed attempt, and doubles the timeout, whose minimum is `shortest`.
    pub(super) fn fail(&mut self, setback: FailureCause, shortest: Micros) {
        self.raise_timeout_to(2 * self.timeout(shortest));
        self.note_failure(setback);
    }

    /// Records a failed attempt that a longer timeout would not have saved.
    pub(super) fn note_failure(&mut self, setback: FailureCause) {
        self.failures = self.failures.saturating_add(1);
        self.unreported = Some(setback);
    }

    /// Records that a primary has started serving. The commit of its barrier has already been measured.
    pub(super) fn note_success(&mut self) {
        self.raised_timeout = 0;
        self.failures = 0;
    }

    /// Takes the last failed attempt, so that it is reported only once.
    pub(super) fn take_failed_attempt(&mut self, shortest: Micros) -> Option<FailedAttempt> {
        let setback = self.unreported.take()?;
        let failures = self.failures;
        let timeout = self.timeout(shortest);
        let flush = self.flushes.estimate;
        Some(FailedAttempt { cause: setback, failures, timeout, flush_duration: flush })
    }
}

/// Measures the duration of numbered tasks that finish in order, timing one task at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Stopwatch {
    /// Number and start time of the task being timed.
    running: Option<(u64, Micros)>,
    /// Duration of recent tasks in µs. It rises immediately and decays slowly.
    estimate: Micros,
}

impl Stopwatch {
    /// Records the last task that has started and the last one that has finished. The finish may have been noticed up
    /// to `lag` µs late.
    pub(super) fn observe(&mut self, now: Micros, begun: u64, ended: u64, lag: Micros) {
        if let Some((_, since)) = self.running.take_if(|(task, _)| *task <= ended) {
            let took = now.saturating_sub(since + lag).min(STEP_MAX / MARGIN);
            self.estimate = took + self.estimate.saturating_sub(took) * (DECAY - 1) / DECAY;
        }
        if begun > ended {
            self.running.get_or_insert((begun, now));
        }
    }

    /// Forgets the task being timed.
    pub(super) fn cancel(&mut self) {
        self.running = None;
    }
}

/// Measures how far another member's log lags behind the primary's, as a duration.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    /// The op that the member has to reach next, and a time at which it was the primary's last one.
    target: Option<(u64, Micros)>,
    /// The member holds all ops that the primary had at this time.
    complete_at: Option<Micros>,
}

impl Lag {
    /// Records the member's last acknowledged op and the primary's last op.
    pub(super) fn observe(&mut self, now: Micros, acked_op: u64, last_op: u64) {
        if let Some((_, at)) = self.target.take_if(|(op, _)| *op <= acked_op) {
            self.complete_at = Some(at);
        }
        self.target.get_or_insert((last_op, now));
    }

    /// Whether the member is known to hold all ops that are older than `limit` µs.
    pub(super) fn is_below(self, now: Micros, limit: Micros) -> bool {
        self.complete_at.is_some_and(|at| now < at + limit)
    }
}

/// The interval after which a large message is resent. It doubles with each retransmission, so that duplicates do not
/// saturate a slow link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    doublings: u32,
    /// The message has been resent since the last answer.
    is_repeated: bool,
}

impl Backoff {
    /// The interval in µs. It is at least `shortest`.
    pub(super) fn interval(self, shortest: Micros) -> Micros {
        shortest << self.doublings
    }

    pub(super) fn on_retransmitted(&mut self) {
        *self = Backoff { doublings: BACKOFF_MAX_DOUBLINGS.min(self.doublings + 1), is_repeated: true };
    }

    /// Halves the interval if the answer arrived before a retransmission.
    pub(super) fn on_answered(&mut self) {
        if !std::mem::take(&mut self.is_repeated) {
            self.doublings = self.doublings.saturating_sub(1);
        }
    }
}
