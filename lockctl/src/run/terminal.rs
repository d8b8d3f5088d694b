//! Lends the terminal to the command and takes it back.
//!
//! The command has its own process group, which the terminal treats as a background job and would stop when it reads.
//! Its group is therefore made the terminal's foreground group. If `lockctl` is part of a pipeline, the other processes
//! in it may need the terminal too, so the command only gets the terminal when it tries to use it.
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

/// Resumes the other processes in our pipeline. If the calling shell is in the same group, as it is for a script, it
/// was stopped along with them, and its user decides when they resume.
pub(crate) fn resume_pipeline() {
    let Some(job) = group_of(getpid()) else { return };
    if getppid().and_then(group_of) != Some(job) {
        kill_process_group(job, Signal::CONT).ok();
    }
}

/// This process's controlling terminal.
#[derive(Debug)]
pub(crate) struct Terminal {
    device: File,
    own_group: Pid,
    /// Whether it has ever been lent to the command.
    pub(crate) was_lent: bool,
}

impl Terminal {
    /// Returns `None` if this process has no controlling terminal, or if its process group belongs to another PID
    /// namespace, in which case it could not take the terminal back.
    pub(crate) fn of_this_process() -> Option<Self> {
        Some(Terminal { device: File::open("/dev/tty").ok()?, own_group: group_of(getpid())?, was_lent: false })
    }

    /// Whether no other process in a pipeline could need the terminal.
    pub(crate) fn is_unshared(&self) -> bool {
        isatty(stdin()) && isatty(stdout())
    }

    /// Whether this process's group is the terminal's foreground group.
    pub(crate) fn is_in_foreground(&self) -> bool {
        self.is_foreground_group(self.own_group)
    }

    /// Whether `group` is the terminal's foreground group.
    pub(crate) fn is_foreground_group(&self, group: Pid) -> bool {
        tcgetpgrp(&self.device) == Ok(group)
    }

    /// Whether the terminal has hung up, or its session leader has exited.
    pub(crate) fn is_lost(&self) -> bool {
        matches!(tcgetpgrp(&self.device), Err(Errno::IO | Errno::NOTTY))
    }

    /// Whether this is a `sudo` terminal that `sudo` has kept for itself, as in a pipeline or a background job. `sudo`
    /// only gives it up when its child stops, which `lockctl` must not do while it holds a lock.
    pub(crate) fn is_kept_by_sudo(&self) -> bool {
        let Ok(foreground) = tcgetpgrp(&self.device) else { return false };
        // A `sudo` that a user started in the foreground of a shell is not the session leader.
        tcgetsid(&self.device) == Ok(foreground) && program_name(foreground).as_deref() == Some("sudo")
    }

    /// Gives the terminal to `group`. Returns false if this process's job does not have it.
    pub(crate) fn lend(&mut self, group: Pid) -> bool {
        if !self.is_foreground_group(group) {
            if !self.is_in_foreground() {
                return false;
            }
            let Ok(()) = tcsetpgrp(&self.device, group) else { return false };
        }
        self.was_lent = true;
        true
    }

    /// Takes the terminal back if `group` has it, and then passes on any terminal signal that this process's job
    /// missed.
    pub(crate) fn take_back(&self, group: Pid, missed_signal: Option<Signal>) {
        if self.is_foreground_group(group) && tcsetpgrp(&self.device, self.own_group).is_ok() {
            // Other processes in the pipeline will have been stopped if they wanted the terminal in the meantime.
            resume_pipeline();
        }
        if let Some(signal) = missed_signal {
            kill_current_process_group(signal).ok();
        }
    }
}
