//! A single process, as seen through `/proc`.

use std::{fs, io};

use daemon::procfs::Stat;
use nix::unistd::getsid;
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, getpid, kill_process, pidfd_open, pidfd_send_signal, waitid,
};

use super::read_lossy;
use crate::platform::command_processes::{Process, group_of};
use crate::platform::processes::pid;

impl Process {
    /// Returns `None` if the process is gone.
    pub(super) fn read(id: Pid) -> io::Result<Option<Self>> {
        Ok(file(id, "stat")?.and_then(|stat| Process::parse(id, &stat)))
    }

    fn parse(id: Pid, stat: &[u8]) -> Option<Self> {
        let Stat { name, state, parent, group, session, threads, started_ticks, .. } = Stat::parse(stat)?;
        let [parent, group, session] = [parent, group, session].map(|number| Pid::from_raw(number.max(0)));
        Some(Process { id, name, parent, group, session, started: started_ticks, state: Some(state), threads })
    }

    /// Whether it is just waiting to be reaped. A process whose main thread has exited shows the same state.
    pub(super) fn has_ended(&self) -> bool {
        matches!(self.state, Some('Z' | 'X')) && self.threads <= 1
    }

    pub(super) fn is_hidden(&self) -> bool {
        self.state.is_none()
    }

    /// Whether it was stopped when its status was read.
    pub(super) fn is_stopped(&self) -> bool {
        self.state == Some('T')
    }

    pub(super) fn is_stopped_now(&self) -> bool {
        Process::read(self.id).is_ok_and(|now| now.is_some_and(|now| now.started == self.started && now.is_stopped()))
    }

    /// Whether any of its threads is currently in one of these states.
    pub(super) fn has_thread_in(&self, states: &[char]) -> bool {
        self.thread_in(states).is_some()
    }

    fn thread_in(&self, states: &[char]) -> Option<Pid> {
        threads(self.id).find(|thread| {
            Stat::read(format_args!("{}/task/{thread}", self.id)).is_some_and(|stat| states.contains(&stat.state))
        })
    }

    /// Sends SIGSTOP. Returns false if the process exists but could not be signalled.
    pub(super) fn stop(&self) -> bool {
        // The thread that receives the signal stops the others. The kernel prefers the main thread, even while it is
        // blocked on a disk.
        let is_first_thread_blocked = self.state == Some('D') && self.threads > 1;
        if is_first_thread_blocked && let Some(thread) = self.thread_in(&['R', 'S']) {
            let sent = kill_process(thread, Signal::STOP);
            if sent.is_ok() {
                return true;
            }
        }
        self.signal(Signal::STOP)
    }

    /// Returns false if the process exists but could not be signalled.
    pub(crate) fn signal(&self, signal: Signal) -> bool {
        // Before the descriptor is open, the process can exit and another can reuse its pid.
        let sent = pidfd_open(self.id, PidfdFlags::empty()).and_then(|descriptor| match Process::read(self.id) {
            Ok(Some(now)) if now.started == self.started => pidfd_send_signal(descriptor, signal),
            // A hidden process shows no start time, so we identify it by its group.
            Ok(None) | Err(_) if self.is_hidden() && group_of(self.id) == self.group => {
                pidfd_send_signal(descriptor, signal)
            }
            Ok(_) => Ok(()),
            Err(_) => Err(Errno::IO),
        });
        matches!(sent, Ok(()) | Err(Errno::SRCH))
    }
}

/// The name of a process's executable, truncated to 15 bytes.
pub(crate) fn program_name(pid: Pid) -> Option<String> {
    Some(read_lossy(format!("/proc/{pid}/comm")).ok()?.trim().to_owned())
}

/// Whether this process is known to belong to a daemon of the `lockctl run` with this id.
///
/// A run adopts its orphans, so a daemon's topmost process is a child of the run in another session. From inside a
/// container or on another host, the run is not a visible ancestor.
pub(crate) fn is_daemon_of(run: Pid) -> bool {
    let read = |id| Process::read(id).ok().flatten();
    let mut ancestors = std::iter::successors(read(getpid()), |it| read(it.parent?));
    let Some(topmost) = ancestors.find(|it| it.parent == Some(run)) else { return false };
    topmost.session != session_of(run)
}

/// A process's current children. Always empty unless the kernel [`lists_children`].
pub(super) fn children(parent: Pid) -> Vec<Pid> {
    let lists = threads(parent).filter_map(|it| read_lossy(format!("/proc/{parent}/task/{it}/children")).ok());
    lists.collect::<String>().split_whitespace().filter_map(pid).collect()
}

/// Whether a child of this process is waiting to be reaped. `None` for any other process.
pub(super) fn child_has_exited(id: Pid) -> Option<bool> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    Some(waitid(WaitId::Pid(id), options).ok()?.is_some())
}

/// Whether the kernel has `CONFIG_PROC_CHILDREN`.
pub(super) fn lists_children() -> bool {
    fs::exists("/proc/thread-self/children").unwrap_or(false)
}

/// The pids of all processes.
pub(super) fn all() -> io::Result<Vec<Pid>> {
    numeric_entries("/proc")
}

fn threads(process: Pid) -> impl Iterator<Item = Pid> {
    numeric_entries(&format!("/proc/{process}/task")).unwrap_or_default().into_iter()
}

fn numeric_entries(directory: &str) -> io::Result<Vec<Pid>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_str().and_then(pid)));
    names.filter_map(Result::transpose).collect()
}

/// A process's session, or `None` if the process is gone or its session belongs to the kernel or to another PID
/// namespace.
pub(super) fn session_of(process: Pid) -> Option<Pid> {
    // rustix's `getsid` panics in the last two cases.
    Pid::from_raw(getsid(Some(nix::unistd::Pid::from_raw(process.as_raw_pid()))).ok()?.as_raw())
}

/// The contents of one of a process's files, or `None` if the process is gone.
pub(super) fn file(process: Pid, name: &str) -> io::Result<Option<Vec<u8>>> {
    match fs::read(format!("/proc/{process}/{name}")) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_exits_with_its_last_thread_regardless_of_its_name() {
        let has_ended = |start: &str, threads| {
            let stat = format!("42 {start} 1 40 40 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 777 0");
            Process::parse(Pid::INIT, stat.as_bytes()).map(|process| process.has_ended())
        };
        assert_eq!(has_ended("(a) S (b) Z", 1), Some(true));
        assert_eq!(has_ended("(a) Z (b) S", 1), Some(false));
        assert_eq!(has_ended("(a) Z", 2), Some(false));
        assert!(Process::parse(Pid::INIT, b"42 (a) Z 1").is_none());
    }
}
