//! Lends the terminal to the command and takes it back.
//!
//! The command has a process group of its own, which the terminal treats as a background job: it
//! would be stopped when it reads. So its group becomes the terminal's foreground group. If
//! `lockctl` is part of a pipeline, its other programs may need the terminal, too. Then the command
//! gets the terminal only when it tries to use it.
//!
//! `lockctl` can take the terminal back from the background because it blocks SIGTTOU (see
//! `signals`).

use std::fs::File;
use std::io::{stdin, stdout};

use rustix::io::Errno;
use rustix::process::{Pid, Signal, getpid, getppid, kill_current_process_group, kill_process_group};
use rustix::termios::{isatty, tcgetpgrp, tcgetsid, tcsetpgrp};

use crate::platform::command_processes::group_of;
use crate::platform::program_name;

/// Continues the other programs of this process's pipeline. If the calling shell is in the same
/// group, as for a script, it was stopped together with them, and its user decides when they
/// continue.
pub(crate) fn resume_pipeline() {
    let Some(job) = group_of(getpid()) else { return };
    if getppid().and_then(group_of) != Some(job) {
        kill_process_group(job, Signal::CONT).ok();
    }
}

/// The terminal that controls this process.
#[derive(Debug)]
pub(crate) struct Terminal {
    device: File,
    own_group: Pid,
    /// Whether the command has ever had it.
    pub(crate) was_lent: bool,
}

impl Terminal {
    /// Returns `None` if no terminal controls this process. Also returns `None` if its process group
    /// belongs to another PID namespace, because it could not take the terminal back.
    pub(crate) fn of_this_process() -> Option<Self> {
        Some(Terminal { device: File::open("/dev/tty").ok()?, own_group: group_of(getpid())?, was_lent: false })
    }

    /// Whether no other program of a pipeline can need the terminal.
    pub(crate) fn is_unshared(&self) -> bool {
        isatty(stdin()) && isatty(stdout())
    }

    /// Whether this process's group is the terminal's foreground group.
    pub(crate) fn is_in_foreground(&self) -> bool {
        self.has(self.own_group)
    }

    /// Whether `group` is the terminal's foreground group.
    pub(crate) fn has(&self, group: Pid) -> bool {
        tcgetpgrp(&self.device) == Ok(group)
    }

    /// Whether the terminal has hung up, or the leader of its session has exited.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(tcgetpgrp(&self.device), Err(Errno::IO | Errno::NOTTY))
    }

    /// Whether this is a terminal of `sudo` that `sudo` has kept for itself, as in a pipeline or a background job. It
    /// gives that up only when its child stops, which `lockctl` must not do while it holds a lock.
    pub(crate) fn is_kept_by_sudo(&self) -> bool {
        let Ok(foreground) = tcgetpgrp(&self.device) else { return false };
        // A `sudo` that a user has started in the foreground of a shell does not lead the session.
        tcgetsid(&self.device) == Ok(foreground) && program_name(foreground).as_deref() == Some("sudo")
    }

    /// Gives the terminal to `group`. Returns false if this process's job does not have it.
    pub(crate) fn lend(&mut self, group: Pid) -> bool {
        if !self.has(group) {
            if !self.is_in_foreground() {
                return false;
            }
            let Ok(()) = tcsetpgrp(&self.device, group) else { return false };
        }
        self.was_lent = true;
        true
    }

    /// Takes the terminal back, if `group` has it. Then passes on a terminal signal that this process's job has missed.
    pub(crate) fn take_back(&self, group: Pid, missed_signal: Option<Signal>) {
        if self.has(group) && tcsetpgrp(&self.device, self.own_group).is_ok() {
            // Other programs of the pipeline are stopped if they wanted the terminal meanwhile.
            resume_pipeline();
        }
        if let Some(signal) = missed_signal {
            kill_current_process_group(signal).ok();
        }
    }
}
