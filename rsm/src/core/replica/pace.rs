//! Timeouts that follow the speed of disks and links.
//!
//! **A cluster that can commit can also elect a primary.** Each step of a view change takes about as
//! long as a commit: a flush, a message, another flush and the answer. So the values in
//! [`crate::Timing`] are only the shortest timeouts. A timeout for such a step is also
//!
//! - at least [`MARGIN`] times as long as this member's recent flushes and commits,
//! - at least as long as this member's successful proposal took, and
//! - twice as long after each failed attempt, until a primary serves.
//!
//! The first two rules make the first attempt succeed. The last one works without any measurement.
//! A successful attempt never waits for these timeouts, so they do not slow down a failover.
//!
//! The timeout for a primary that falls silent does not follow these rules, because heartbeats wait
//! for no flush and no answer. `election_timeout.rs` chooses it.

use crate::Micros;

/// Ratio of a timeout to the measured time. A step has two flushes, and each may wait for an
/// earlier one.
const MARGIN: u64 = 4;
/// Longest timeout for one step, in µs. It limits how long a member waits for a dead one after a
/// slow period.
const STEP_MAX: Micros = 12_000_000;
/// Each faster measurement lowers an estimate by the difference divided by this number.
const DECAY: u64 = 4;
/// Most doublings of the interval between two transmissions.
const BACKOFF_MAX_DOUBLINGS: u32 = 4;

/// What a member knows about the speed of its cluster.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace {
    /// Time until a record is durable.
    pub(super) flushes: Stopwatch,
    /// Time until an entry is committed.
    pub(super) commits: Stopwatch,
    /// Timeout that the attempts since the last serving primary call for, in µs.
    assumed: Micros,
    /// Number of failed attempts since a primary last began to serve.
    failures: u32,
    /// Last failed attempt, until the shell takes it.
    unreported: Option<Setback>,
}

/// Why an attempt failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Setback {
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

/// A failed attempt, for the log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailedAttempt {
    pub(crate) setback: Setback,
    /// Number of failed attempts since a primary last began to serve.
    pub(crate) failures: u32,
    /// Timeout for each step of the next attempt, in µs.
    pub(crate) timeout: Micros,
    /// Duration of this member's recent flushes, in µs.
    pub(crate) flush: Micros,
}

impl Pace {
    /// The timeout for one step, in µs. It is at least `shortest`.
    pub(super) fn timeout(&self, shortest: Micros) -> Micros {
        let measured = self.flushes.estimate.max(self.commits.estimate);
        (MARGIN * measured).max(self.assumed).min(STEP_MAX).max(shortest)
    }

    /// By how much [`Pace::timeout`] exceeds `shortest`.
    pub(super) fn extension(&self, shortest: Micros) -> Micros {
        self.timeout(shortest) - shortest
    }

    /// Makes the timeout at least this long, until a primary serves.
    pub(super) fn allow(&mut self, time: Micros) {
        self.assumed = self.assumed.max(time);
    }

    /// Notes a failed attempt, and doubles the timeout whose shortest value is `shortest`.
    pub(super) fn fail(&mut self, setback: Setback, shortest: Micros) {
        self.allow(2 * self.timeout(shortest));
        self.note(setback);
    }

    /// Notes a failed attempt that a longer timeout would not have saved.
    pub(super) fn note(&mut self, setback: Setback) {
        self.failures = self.failures.saturating_add(1);
        self.unreported = Some(setback);
    }

    /// Notes that a primary has begun to serve. The commit of its barrier was measured.
    pub(super) fn succeed(&mut self) {
        self.assumed = 0;
        self.failures = 0;
    }

    /// Returns the last failed attempt once.
    pub(super) fn take_failed_attempt(&mut self, shortest: Micros) -> Option<FailedAttempt> {
        let setback = self.unreported.take()?;
        let failures = self.failures;
        let timeout = self.timeout(shortest);
        let flush = self.flushes.estimate;
        Some(FailedAttempt { setback, failures, timeout, flush })
    }
}

/// Measures how long numbered tasks take that end in their order. It times one task at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Stopwatch {
    /// Number and start of the task that is timed.
    running: Option<(u64, Micros)>,
    /// Duration of recent tasks in µs. It rises at once and falls slowly.
    estimate: Micros,
}

impl Stopwatch {
    /// Notes the last task that has begun and the last one that has ended. The end may have been
    /// noticed up to `lag` µs late.
    pub(super) fn observe(&mut self, now: Micros, begun: u64, ended: u64, lag: Micros) {
        if let Some((_, since)) = self.running.take_if(|(task, _)| *task <= ended) {
            let took = now.saturating_sub(since + lag).min(STEP_MAX / MARGIN);
            self.estimate = took + self.estimate.saturating_sub(took) * (DECAY - 1) / DECAY;
        }
        if begun > ended {
            self.running.get_or_insert((begun, now));
        }
    }

    /// Forgets the task that is timed.
    pub(super) fn cancel(&mut self) {
        self.running = None;
    }
}

/// Measures in time how far another member's log is behind the primary's.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    /// The op that the member has to reach next, and a time at which it was the primary's last one.
    target: Option<(u64, Micros)>,
    /// The member holds all ops that the primary had at this time.
    complete_at: Option<Micros>,
}

impl Lag {
    /// Notes the last op that the member has acknowledged, and the primary's last op.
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

/// The interval after which a large message is sent again. It doubles with each repetition, so that
/// copies do not fill a slow link.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Backoff {
    doublings: u32,
    /// The message was repeated since the last answer.
    is_repeated: bool,
}

impl Backoff {
    /// The interval in µs. It is at least `shortest`.
    pub(super) fn interval(self, shortest: Micros) -> Micros {
        shortest << self.doublings
    }

    pub(super) fn on_repeated(&mut self) {
        *self = Backoff { doublings: BACKOFF_MAX_DOUBLINGS.min(self.doublings + 1), is_repeated: true };
    }

    /// Halves the interval if the answer came before a repetition.
    pub(super) fn on_answered(&mut self) {
        if !std::mem::take(&mut self.is_repeated) {
            self.doublings = self.doublings.saturating_sub(1);
        }
    }
}
