//! What the replica thread does for the application: its events, its own commands, and its revision.

use std::sync::atomic::Ordering;

use tokio::sync::oneshot;

use super::ReplicaThread;
use crate::shell::net::clocks::wall_clock_us;
use crate::shell::storage::store::RecordStore;
use crate::{Input, Micros, Record};

/// Minimum interval between calls to [`crate::Application::clock_command`], in µs.
const CLOCK_POLL_INTERVAL_US: u64 = 100_000;
/// Minimum change in the majority's time between two clock commands, in µs. While commits are stalled, the application
/// does not see the earlier command, and would repeat it on every call.
const COMMAND_INTERVAL_US: u64 = 2_000_000;
/// Largest jump in the majority's time that causes no warning, in seconds.
const CLOCK_JUMP_WARNING_S: u64 = 60;

/// The clock readings when the application's own command was submitted.
#[derive(Clone, Copy)]
pub(super) struct Times {
    monotonic: Micros,
    majority_us: u64,
}

impl Times {
    fn is_close_to(self, earlier: Times) -> bool {
        self.majority_us.abs_diff(earlier.majority_us) < COMMAND_INTERVAL_US
    }

    /// How many seconds the majority's time has gained on the monotonic clock, if that is enough for a warning.
    fn jump_since(self, earlier: Times) -> Option<u64> {
        let expected_us = earlier.majority_us.saturating_add(self.monotonic.saturating_sub(earlier.monotonic));
        let step_s = self.majority_us.saturating_sub(expected_us) / 1_000_000;
        (step_s > CLOCK_JUMP_WARNING_S).then_some(step_s)
    }
}

impl<S: RecordStore> ReplicaThread<S> {
    pub(super) fn notify_application(&mut self, serving: Option<bool>, executed_ops: u64) {
        let application = self.replica.machine_mut();
        // The stop comes first, even if the replica stopped and started serving in the same round.
        if serving.is_some() && self.state.serving {
            self.state.serving = false;
            application.stopped_serving();
        }
        if executed_ops > 0 && self.state.serving {
            application.executed();
        }
        if serving == Some(true) {
            self.state.serving = true;
            tracing::info!(view = self.state.view, "this member is now the active primary");
            application.serving();
        }
    }

    /// Submits [`crate::Application::first_command`] if this view has had no command yet, and otherwise
    /// [`crate::Application::clock_command`] if it is due. An active primary accepts every urgent command, and logs it
    /// ahead of all later commands.
    ///
    /// The replica thread calls this before it submits client commands, so that the application can first bring its
    /// state up to the wall-clock time that a majority of the members has reached.
    pub(super) fn submit_own_command(&mut self) {
        let Some(number) = self.replica.served_view() else { return };
        let is_first = number > self.state.opened_view;
        // Use wall-clock time, because the monotonic clock stands still while a virtual machine is suspended.
        let now_us = wall_clock_us();
        if !is_first && now_us.abs_diff(self.state.asked_at_us) < CLOCK_POLL_INTERVAL_US {
            return;
        }
        self.state.opened_view = number;
        self.state.asked_at_us = now_us;

        let Some(view) = self.replica.view() else { return };
        let times = Times { monotonic: self.clock.now(), majority_us: self.links.majority_time_us(view) };
        let Some(command) = self.ask_for_own_command(is_first, times) else { return };

        if let Some(last) = self.state.own_command
            && let Some(step_s) = times.jump_since(last)
        {
            tracing::warn!(
                step_s,
                "the wall clock has jumped ahead, so fencing tokens will jump ahead too; check the clocks"
            );
        }
        self.state.own_command = Some(times);

        // Each command needs a tag, but no caller waits for this answer.
        let (reply, _) = oneshot::channel();
        let tag = self.state.waiters.add_one(reply);
        self.step(Input::Submit { tag, command, urgent: true });
    }

    /// The application's command for the start of the view, or else for the clock. `None` if it needs none.
    fn ask_for_own_command(&self, is_first: bool, times: Times) -> Option<Vec<u8>> {
        let application = self.replica.machine();
        if is_first {
            return application.first_command(times.majority_us);
        }
        if self.state.own_command.is_some_and(|last| times.is_close_to(last)) {
            return None; // The application may not have executed its last command yet, and would repeat it.
        }
        application.clock_command(times.majority_us)
    }

    /// Passes [`crate::Application::defers_bootstrap`] to a replica without a view.
    pub(super) fn follow_bootstrap_consent(&mut self) {
        if self.state.view == 0 {
            self.replica.defer_bootstrap(self.replica.machine().defers_bootstrap());
        }
    }

    /// Locks older binaries out of the state and new entries, before these are sent or stored.
    pub(super) fn require_revision(&self, records: &[Record]) {
        let entries = records.iter().filter_map(|record| match record {
            Record::Append(entry) => Some(entry),
            _ => None,
        });
        let revision = self.replica.machine().needed_revision(entries);
        self.links.revisions().require(revision);
        self.inbox.needed_revision.fetch_max(revision, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(monotonic_s: u64, majority_s: u64) -> Times {
        Times { monotonic: monotonic_s * 1_000_000, majority_us: majority_s * 1_000_000 }
    }

    #[test]
    fn a_clock_command_is_not_repeated_until_the_time_has_advanced() {
        assert_eq!(
            [100, 101, 102, 3700].map(|time_s| at(1, time_s).is_close_to(at(0, 100))),
            [true, true, false, false]
        );
    }

    #[test]
    fn only_a_forward_clock_jump_causes_a_warning_and_an_idle_hour_does_not() {
        let steps = [at(3600, 3700), at(10, 170), at(10, 3710), at(10, 0)].map(|times| times.jump_since(at(0, 100)));
        assert_eq!(steps, [None, None, Some(3600), None]);
    }
}
