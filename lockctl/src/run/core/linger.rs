//! Decides how long a command's other processes may keep running after its first process has exited (P2, P7). Times are
//! measured from the start of the command.
//!
//! A compressor that is finishing a backup looks the same as a forgotten server, so a successful run waits for both. A
//! needless wait shows up on stderr, whereas a truncated backup would go unnoticed.

use std::time::Duration;

/// Default time to wait for processes that are finishing a successful command's work, such as a compressor behind
/// `tee`. It is limited because a forgotten server would keep the lock forever.
const LINGER_AFTER_SUCCESS: Duration = Duration::from_secs(3600);
/// Default time to wait after a failure or a stop signal. With the default grace period, it fits into the 10 s that
/// containers get to stop. It is also the delay before a wait for work is reported.
const LINGER_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// The wait for the processes that outlive the first one.
#[derive(Debug)]
pub(super) struct Linger {
    /// The value of `--linger`, which replaces both defaults.
    explicit_length: Option<Duration>,
    has_stop_signal: bool,
    has_succeeded: bool,
    /// When the leftovers get SIGTERM. `None` while the first process is running.
    end: Option<Duration>,
    /// When to tell the user about the wait, unless that is already done or not needed.
    report_at: Option<Duration>,
}

impl Linger {
    pub(super) fn new(explicit: Option<Duration>) -> Self {
        Linger { explicit_length: explicit, has_stop_signal: false, has_succeeded: false, end: None, report_at: None }
    }

    pub(super) fn end(&self) -> Option<Duration> {
        self.end
    }

    /// Whether the first process exited successfully.
    pub(super) fn has_succeeded(&self) -> bool {
        self.has_succeeded
    }

    /// Whether the run succeeds only if the lingering processes finish undisturbed (P7).
    pub(super) fn awaits_work(&self) -> bool {
        self.has_succeeded && self.explicit_length.is_none()
    }

    fn length(&self) -> Duration {
        let default =
            if self.has_succeeded && !self.has_stop_signal { LINGER_AFTER_SUCCESS } else { LINGER_AFTER_FAILURE };
        self.explicit_length.unwrap_or(default)
    }

    /// Starts the wait, once the first process has exited.
    pub(super) fn begin(&mut self, now: Duration, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
        self.end = Some(now + self.length());
        if self.awaits_work() && !self.has_stop_signal {
            self.report_at = Some(now + LINGER_AFTER_FAILURE);
        }
    }

    /// Handles a signal that asks the command to stop, whose sender will not wait for long.
    pub(super) fn on_stop_signal(&mut self, now: Duration) {
        self.has_stop_signal = true;
        self.end_by(now + self.length());
    }

    /// A pause does not count towards the linger time. If the first process exited during the pause, the linger time
    /// starts now.
    pub(super) fn after_pause(&mut self, paused_at: Duration, now: Duration) {
        let latest = now + self.length();
        self.end = self.end.map(|end| (end + (now - paused_at)).min(latest));
    }

    /// Shortens a wait that has already started.
    pub(super) fn end_by(&mut self, latest: Duration) {
        self.end = self.end.map(|end| end.min(latest));
        self.report_at = None;
    }

    /// Returns true once, when it is time to tell the user about the wait.
    pub(super) fn take_report(&mut self, now: Duration) -> bool {
        self.report_at.take_if(|at| now >= *at).is_some()
    }
}
