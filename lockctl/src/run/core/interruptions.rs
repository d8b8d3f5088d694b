//! Relates the first process's exit to the signals that `lockctl` has seen (P4, P6, P7).

use std::ops::RangeInclusive;

use rustix::process::Signal;

use super::countdown::Verdict;
use crate::output::failure::exit;

/// The exit status of `timeout` after it has signalled its child.
const TIMED_OUT: u8 = 124;
/// The statuses that a shell uses to report the 64 signals. git's 128 and ssh's 255 are ordinary failures.
const SIGNALLED: RangeInclusive<u8> = 129..=192;

/// How the first process exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exit {
    /// The status that a shell would report.
    pub(crate) status: u8,
    pub(crate) is_by_signal: bool,
}

impl Exit {
    pub(crate) fn by_signal(number: i32) -> Self {
        Exit { status: exit::SIGNAL.saturating_add(number.try_into().unwrap_or(u8::MAX)), is_by_signal: true }
    }
}

/// How a signal reached the command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A process sent it to `lockctl`.
    Process,
    /// The terminal sent it to `lockctl` and its caller.
    Terminal,
    /// The terminal sent it only to the command, because the command was in the foreground.
    LentTerminal,
}

/// The signals that the command has received, and how it exited.
#[derive(Debug, Default)]
pub(crate) struct Interruptions {
    /// Without duplicates, with the most recent last.
    seen: Vec<(Signal, Origin)>,
    exit: Option<Exit>,
}

impl Interruptions {
    pub(crate) fn on_signal(&mut self, signal: Signal, origin: Origin) {
        self.seen.retain(|it| *it != (signal, origin));
        self.seen.push((signal, origin));
        // The signal cuts off the lingering processes, so the command as a whole counts as terminated by it.
        if let Some(exit) = &mut self.exit {
            let spoils_success = exit.status == exit::OK && always_requests_exit(signal);
            if is_ctrl_c(signal, origin) || spoils_success {
                *exit = Exit::by_signal(signal.as_raw());
            }
            debug_assert!(
                !is_ctrl_c(signal, origin) || self.was_killed_by_ctrl_c(),
                "P6: Ctrl-C for lingering processes ends lockctl, too"
            );
        }
    }

    /// Handles a signal that arrives while the run is waiting for work to finish. It makes the run fail even if
    /// `lockctl` holds it back, because a sender such as systemd signals the workers too, and a killed worker looks
    /// like a finished one (P7).
    pub(crate) fn on_work_signalled(&mut self, signal: Signal) {
        if self.status() == Some(exit::OK) {
            self.exit = Some(Exit::by_signal(signal.as_raw()));
        }
    }

    /// Records that `lockctl` terminated the work that the run was waiting for, perhaps after holding back a SIGTERM
    /// (P7).
    pub(crate) fn on_work_terminated(&mut self) {
        if self.status() == Some(exit::OK) || self.exit == Some(Exit::by_signal(Signal::TERM.as_raw())) {
            self.exit = Some(Exit { status: exit::UNFINISHED, is_by_signal: false });
        }
    }

    /// Classifies the first process's exit. Call this only once.
    pub(crate) fn on_exit(&mut self, exit: Exit) -> Verdict {
        debug_assert!(self.exit.is_none(), "P4: the end of the first process is judged only once");
        self.exit = Some(exit);
        if exit.status == exit::OK {
            return Verdict::Success;
        }
        let has_seen_the_signal = self.seen.iter().any(|(signal, _)| explains(*signal, exit.status));
        let is_abort = exit.status == TIMED_OUT || (SIGNALLED.contains(&exit.status) && !has_seen_the_signal);
        if is_abort { Verdict::Abort } else { Verdict::Failure }
    }

    /// The command's exit status, or `None` while the first process is running.
    pub(crate) fn status(&self) -> Option<u8> {
        self.exit.map(|exit| exit.status)
    }

    /// The terminal signal that `lockctl` must pass on to its caller (P6).
    pub(crate) fn signal_for_caller(&self) -> Option<Signal> {
        let (signal, _) = self.seen.iter().rfind(|(_, origin)| *origin == Origin::LentTerminal)?;
        if self.status() == Some(exit::OK) { None } else { Some(*signal) }
    }

    /// Whether the command was killed by Ctrl-C (P6).
    pub(crate) fn was_killed_by_ctrl_c(&self) -> bool {
        self.exit == Some(Exit::by_signal(Signal::INT.as_raw())) && self.seen.iter().any(|it| is_ctrl_c(it.0, it.1))
    }
}

pub(crate) fn is_ctrl_c(signal: Signal, origin: Origin) -> bool {
    signal == Signal::INT && origin != Origin::Process
}

/// Whether this signal could have caused this exit status.
fn explains(signal: Signal, status: u8) -> bool {
    if Exit::by_signal(signal.as_raw()).status == status {
        return true;
    }
    // A script often has a single trap for all termination signals, and so reports a different one than it received.
    let reported = Signal::from_named_raw(i32::from(status) - i32::from(exit::SIGNAL));
    always_requests_exit(signal) && reported.is_some_and(always_requests_exit)
}

/// Whether the signal always asks a process to exit. Other signals can also ask for a reload or a report.
pub(crate) fn always_requests_exit(signal: Signal) -> bool {
    matches!(signal, Signal::TERM | Signal::INT | Signal::QUIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(signal: Signal, origin: Origin) -> Interruptions {
        let mut it = Interruptions::default();
        it.on_signal(signal, origin);
        it
    }

    fn exit_with(status: u8) -> Exit {
        Exit { status, is_by_signal: false }
    }

    #[test]
    fn p4_an_exit_status_means_an_abort_only_for_a_signal_that_lockctl_has_not_seen() {
        let aborts = |signal| {
            (0..=255).filter(move |it| after(signal, Origin::Process).on_exit(exit_with(*it)) == Verdict::Abort)
        };
        assert!(aborts(Signal::HUP).eq([124].into_iter().chain(130..=192)));
        assert!(aborts(Signal::TERM).eq([124, 129].into_iter().chain(132..=142).chain(144..=192)));
        assert_eq!(Interruptions::default().on_exit(Exit::by_signal(1)), Verdict::Abort);
    }

    #[test]
    fn p6_the_caller_gets_a_terminal_signal_that_it_has_missed_unless_the_command_succeeds() {
        for (origin, exit, expected) in [
            (Origin::LentTerminal, Exit::by_signal(2), (Some(Signal::INT), true)),
            (Origin::LentTerminal, exit_with(130), (Some(Signal::INT), false)),
            (Origin::LentTerminal, exit_with(0), (None, false)),
            (Origin::Terminal, Exit::by_signal(2), (None, true)),
            (Origin::Process, Exit::by_signal(2), (None, false)),
        ] {
            let mut it = after(Signal::INT, origin);
            it.on_exit(exit);
            assert_eq!((it.signal_for_caller(), it.was_killed_by_ctrl_c()), expected, "{origin:?} {exit:?}");
        }
    }

    #[test]
    fn a_signal_that_terminates_lingering_processes_fails_the_run() {
        for (first, signal, status) in [(0, Signal::TERM, 143), (3, Signal::TERM, 3), (0, Signal::USR1, 0)] {
            let mut it = Interruptions::default();
            it.on_exit(exit_with(first));
            it.on_signal(signal, Origin::Process);
            assert_eq!(it.status(), Some(status));
        }
    }
}
