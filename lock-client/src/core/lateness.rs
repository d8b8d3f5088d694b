//! When an answer on the current connection is *late*.
//!
//! A process that hangs keeps its connections open, so a late answer is the only sign of it. A client that waits for a
//! lock or caches one has no request that could be late. So it sends a *probe*, a status call, if nothing was answered
//! for some time.

use std::time::Duration;

use crate::core::clock::after;
use crate::core::pace::Pace;

/// An answer is late after it has been due for this many usual answer times, or for the minimum.
const SUSPICION_FACTOR: u64 = 4;
const SUSPICION_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The usual time of an answer is a moving average. Each new answer has a weight of one divided by this number.
const AVERAGED_ANSWERS: u64 = 8;
/// A longer time counts as this one, ns. One stall must not hide the next hang.
const SAMPLE_MAX_NS: u64 = 1_000_000_000;

/// What the answers on one connection usually take.
#[derive(Debug, Default)]
pub(crate) struct Lateness {
    /// Usual time until the server answers a submission, ns.
    answer_time_ns: u64,
    /// The same for a status call, which needs no commit.
    status_time_ns: u64,
    /// Boot time before which no answer is late, ns.
    pub(crate) quiet_until_ns: u64,
}

impl Lateness {
    /// The server answered a submission after this time.
    pub(crate) fn on_answered(&mut self, time_ns: u64) {
        self.answer_time_ns = averaged(self.answer_time_ns, time_ns);
    }

    /// The server answered a status call after this time.
    pub(crate) fn on_status(&mut self, time_ns: u64) {
        self.status_time_ns = averaged(self.status_time_ns, time_ns);
    }

    pub(crate) fn suspicion_timeout(&self) -> Duration {
        let usual_ns = self.answer_time_ns.max(self.status_time_ns);
        Duration::from_nanos(usual_ns.saturating_mul(SUSPICION_FACTOR)).max(SUSPICION_TIMEOUT_MIN)
    }

    /// Boot time from which an answer that is due at `due_ns` is late, ns.
    pub(crate) fn late_ns(&self, due_ns: u64, pace: &Pace) -> u64 {
        after(after(due_ns, self.suspicion_timeout()).max(self.quiet_until_ns), pace.search_delay())
    }
}

fn averaged(average_ns: u64, time_ns: u64) -> u64 {
    (average_ns * (AVERAGED_ANSWERS - 1) + time_ns.min(SAMPLE_MAX_NS)) / AVERAGED_ANSWERS
}
