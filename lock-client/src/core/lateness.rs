//! Decides when an answer on the current connection is *late*.
//!
//! A hung process keeps its connections open, so a late answer is the only sign of it. A client that is waiting for a
//! lock or caching one has no request that could be late, so it sends a *probe*, a status call, if nothing has been
//! answered for a while.

use std::time::Duration;

use crate::core::clock::after;
use crate::core::pace::Pace;

/// An answer is late once it is overdue by this many typical response times, or by the minimum.
const SUSPICION_FACTOR: u64 = 4;
const SUSPICION_TIMEOUT_MIN: Duration = Duration::from_millis(100);
/// The typical response time is a moving average, in which each new answer has a weight of one divided by this number.
const AVERAGED_ANSWERS: u64 = 8;
/// Longer samples are capped at this value, in ns, so that one stall cannot hide the next hang.
const SAMPLE_MAX_NS: u64 = 1_000_000_000;

/// How long answers on one connection typically take.
#[derive(Debug, Default)]
pub(crate) struct ResponseTimes {
    /// The server's typical response time for a submission, in ns.
    answer_time_ns: u64,
    /// The same for a status call, which needs no commit.
    status_time_ns: u64,
    /// The boot time before which no answer is late, in ns.
    pub(crate) quiet_until_ns: u64,
}

impl ResponseTimes {
    /// Records how long the server took to answer a submission.
    pub(crate) fn on_answered(&mut self, time_ns: u64) {
        self.answer_time_ns = moving_average(self.answer_time_ns, time_ns);
    }

    /// Records how long the server took to answer a status call.
    pub(crate) fn on_status(&mut self, time_ns: u64) {
        self.status_time_ns = moving_average(self.status_time_ns, time_ns);
    }

    pub(crate) fn suspicion_timeout(&self) -> Duration {
        let usual_ns = self.answer_time_ns.max(self.status_time_ns);
        Duration::from_nanos(usual_ns.saturating_mul(SUSPICION_FACTOR)).max(SUSPICION_TIMEOUT_MIN)
    }

    /// The boot time at which an answer that is due at `due_ns` becomes late, in ns.
    pub(crate) fn late_at_ns(&self, due_ns: u64, pace: &Pace) -> u64 {
        after(after(due_ns, self.suspicion_timeout()).max(self.quiet_until_ns), pace.search_delay())
    }
}

fn moving_average(average_ns: u64, time_ns: u64) -> u64 {
    (average_ns * (AVERAGED_ANSWERS - 1) + time_ns.min(SAMPLE_MAX_NS)) / AVERAGED_ANSWERS
}
