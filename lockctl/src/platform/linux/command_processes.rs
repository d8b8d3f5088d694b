//! The processes of a command, found in `/proc`.

use std::{fs, io};

use nix::unistd::getsid;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid};

use crate::output::failure::Failure;
use crate::platform::command_processes::{CommandProcesses, MARK, group_of};

/// Fails unless `/proc` shows the processes that this one can start.
pub(crate) fn check_visible() -> Result<(), Failure> {
    let shown = fs::read_link("/proc/self").map_err(|error| Failure::system(format!("/proc/self: {error}")))?;
    match shown.to_str() == Some(&std::process::id().to_string()) {
        true => Ok(()),
        false => Err(Failure::system(
            "/proc shows the processes of another PID namespace: mount the right one, for example with 'unshare --mount-proc'",
        )),
    }
}

/// Sends a signal to the command's processes outside its process group.
pub(crate) fn signal_others(command: &CommandProcesses, signal: Signal) {
    let Ok(processes) = processes() else { return };
    for process in processes.flatten().filter(|process| group_of(*process) != Some(command.group)) {
        if !contains(command, process).is_ok_and(|belongs| belongs) {
            continue;
        }
        // Before the descriptor is open, the process can end and another one can get its number. So
        // only the second check is reliable.
        let Ok(descriptor) = pidfd_open(process, PidfdFlags::empty()) else { continue };
        if contains(command, process).is_ok_and(|belongs| belongs) {
            pidfd_send_signal(descriptor, signal).ok();
        }
    }
}

/// Whether a process of the command runs. Processes that only wait to be reaped do not count. If
/// this cannot be found out, the command counts as running.
pub(crate) fn is_running(command: &CommandProcesses) -> bool {
    let Ok(mut processes) = processes() else { return true };
    processes.any(|process| {
        process.is_none_or(|process| contains(command, process).unwrap_or(true) && !has_ended(process).unwrap_or(false))
    })
}

/// Reaps orphans that became children of this process. This happens if it is process 1 of a
/// container. `own` are the children that this process has started.
pub(crate) fn reap_orphans(own: &[Pid]) {
    let Ok(processes) = processes() else { return };
    for process in processes.flatten().filter(|process| !own.contains(process)) {
        // This fails for most processes, because they are not children of this one.
        waitid(WaitId::Pid(process), WaitIdOptions::EXITED | WaitIdOptions::NOHANG).ok();
    }
}

fn contains(command: &CommandProcesses, process: Pid) -> io::Result<bool> {
    if group_of(process) == Some(command.group) {
        return Ok(true);
    }
    if !is_in_session(process) {
        return Ok(false);
    }
    match fs::read(format!("/proc/{process}/environ")) {
        Ok(variables) => Ok(inner_marks(&variables, &command.mark).is_some()),
        // Another user's process. It belongs to the command only if it is in the process group.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(false),
        Err(error) => is_gone(error).map(|()| false),
    }
}

/// Whether a process is in the session of this one.
pub(super) fn is_in_session(process: Pid) -> bool {
    getsid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))).is_ok_and(|session| Ok(session) == getsid(None))
}

/// The marks of nested runs that follow this mark, or `None` if the variables lack it. Each variable ends with a zero
/// byte.
pub(super) fn inner_marks<'a>(variables: &'a [u8], mark: &str) -> Option<&'a str> {
    let mut variables = variables.split(|byte| *byte == 0).filter_map(|variable| std::str::from_utf8(variable).ok());
    let marks = variables.find_map(|variable| variable.strip_prefix(MARK)?.strip_prefix('='))?;
    marks.strip_prefix(mark).filter(|inner| inner.is_empty() || inner.starts_with(','))
}

/// All processes. One whose number cannot be read is `None`.
pub(super) fn processes() -> io::Result<impl Iterator<Item = Option<Pid>>> {
    let entries = fs::read_dir("/proc")?;
    Ok(entries.filter_map(|entry| match entry {
        Ok(entry) => entry.file_name().to_str()?.parse().ok().and_then(Pid::from_raw).map(Some),
        Err(_) => Some(None),
    }))
}

/// Whether a process is gone or only waits to be reaped.
fn has_ended(process: Pid) -> io::Result<bool> {
    match fs::read_to_string(format!("/proc/{process}/stat")) {
        Ok(stat) => Ok(is_dead(&stat)),
        Err(error) => is_gone(error).map(|()| true),
    }
}

/// Passes on every error but the one for a process that is gone.
fn is_gone(error: io::Error) -> io::Result<()> {
    let is_gone = error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(Errno::SRCH.raw_os_error());
    if is_gone { Ok(()) } else { Err(error) }
}

/// Reads `PID (NAME) STATE ...`. The name can contain any character, so the last parenthesis ends
/// it.
fn is_dead(stat: &str) -> bool {
    stat.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with(['Z', 'X', 'x']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_waits_to_be_reaped_is_dead_whatever_its_name() {
        assert!(is_dead("42 (a) S (b) Z 1 40 40 0 -1"));
        assert!(!is_dead("42 (a) Z (b) S 1 40 40 0 -1"));
        assert!(!is_dead(""), "an unreadable answer is no answer");
    }

    #[test]
    fn a_mark_is_found_in_the_environment_of_a_run_and_of_the_runs_inside_it() {
        let has_mark = |variables: &[u8], mark: &str| inner_marks(variables, mark).is_some();
        assert_eq!(inner_marks(b"LOCKCTL_RUN=7.1,8.2\0", "7.1"), Some(",8.2"));
        assert!(has_mark(b"A=1\0LOCKCTL_RUN=7.1\0B=2\0", "7.1"));
        assert!(has_mark(b"LOCKCTL_RUN=7.1,8.2\0", "7.1") && has_mark(b"LOCKCTL_RUN=7.1,8.2\0", "7.1,8.2"));
        assert!(!has_mark(b"LOCKCTL_RUN=7.1\0", "7.1,8.2"), "the run around it");
        assert!(
            !has_mark(b"LOCKCTL_RUN=7.12\0", "7.1") && !has_mark(b"XLOCKCTL_RUN=7.1\0", "7.1") && !has_mark(b"", "7.1")
        );
    }
}
