//! Other processes: what they execute, and when they end.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, getpid, getppid, pidfd_open};

use super::{check_visible, read_lossy};
use crate::platform::processes::{self, Process, Processes, STANDARD_INPUT, Unread};

/// PF_FORKNOEXEC among the flags of `/proc/PID/stat`.
const FORKED: u64 = 0x40;
/// Size of the largest script that is read. A shell can have any file as its standard input.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;

/// The name of the program that a process executes, at most 15 bytes.
pub(crate) fn program_name(pid: Pid) -> Option<String> {
    Some(read_lossy(format!("/proc/{pid}/comm")).ok()?.trim().to_owned())
}

/// The processes of this machine.
pub(crate) struct RunningProcesses;

impl Processes for RunningProcesses {
    /// A process that is gone or invisible has no parent.
    fn process(&self, pid: Pid) -> Process {
        // In the `/proc` of another PID namespace, the same number belongs to an unrelated process.
        if check_visible().is_err() {
            let parent = if pid == getpid() { getppid() } else { None };
            return Process { parent, ..Process::default() };
        }
        let stat = read_lossy(format!("/proc/{pid}/stat")).unwrap_or_default();
        let variable = |entry: &String| entry.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()));
        let variables = strings(pid, "environ").iter().filter_map(variable).collect();
        Process { arguments: strings(pid, "cmdline"), variables, ..parse_stat(&stat).unwrap_or_default() }
    }

    /// Reads a script as the process `pid` sees it. Fails unless that is a regular file of at most
    /// [`SCRIPT_BYTES_MAX`].
    fn file(&self, pid: Pid, path: &str) -> Result<String, Unread> {
        let file = locate(pid, path);
        let metadata = fs::metadata(&file).map_err(|_| Unread::default())?;
        if !metadata.is_file() || metadata.len() > SCRIPT_BYTES_MAX {
            // Reading a pipe would take the text away from the process. The user gets a warning in that case.
            let is_pipe = metadata.file_type().is_fifo() || metadata.file_type().is_socket();
            return Err(Unread { is_pipe });
        }

        // A shell accepts scripts in any encoding.
        read_lossy(file).map_err(|_| Unread::default())
    }
}

/// The path in `/proc` of a file that the process names. The process can have another root and working directory.
fn locate(pid: Pid, path: &str) -> PathBuf {
    if path == STANDARD_INPUT {
        return format!("/proc/{pid}/fd/0").into();
    }
    if let Some(open) = open_file(pid, path) {
        return open;
    }
    let directory = if path.starts_with('/') { "root" } else { "cwd" };
    format!("/proc/{pid}/{directory}/{path}").into()
}

/// Reads a file in `/proc/PID` in which a zero byte ends each string.
fn strings(pid: Pid, file: &str) -> Vec<String> {
    let text = read_lossy(format!("/proc/{pid}/{file}")).unwrap_or_default();
    text.strip_suffix('\0').unwrap_or(&text).split('\0').map(str::to_owned).collect()
}

/// Finds a file that the process has open by the last part of its path. This finds the script of a
/// shell even after `cd`, and even if [`read_lossy`] has replaced bytes in its path.
fn open_file(pid: Pid, path: &str) -> Option<PathBuf> {
    let name = Path::new(path).file_name()?.to_string_lossy();
    let mut open = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().map(|entry| entry.path());
    open.find(|link| {
        fs::read_link(link).is_ok_and(|file| file.file_name().unwrap_or_default().to_string_lossy() == name)
    })
}

/// Reads `PID (NAME) STATE PARENT GROUP SESSION TERMINAL FOREGROUND FLAGS FAULTS FAULTS_OF_CHILDREN ...`. The name can
/// contain any character, so the last parenthesis ends it.
fn parse_stat(stat: &str) -> Option<Process> {
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let flags: u64 = fields.get(6)?.parse().ok()?;
    Some(Process {
        is_running: !matches!(fields[0], "Z" | "X"),
        parent: processes::pid(fields[1]),
        session: processes::pid(fields[3]),
        layout: layout(&fields),
        is_fork: flags & FORKED != 0,
        // Each child has page faults. The kernel adds them to this field when the process waits for the child.
        has_had_children: fields.get(8).is_some_and(|faults| *faults != "0"),
        ..Process::default()
    })
}

/// Reads `startstack`, `arg_start` and `arg_end` from the fields after the name. A hidden address is shown as 0.
fn layout(fields: &[&str]) -> Option<[u64; 3]> {
    let address = |index: usize| fields.get(index)?.parse().ok().filter(|address| *address != 0);
    Some([address(25)?, address(45)?, address(46)?])
}

/// A process whose end can be waited for.
#[derive(Debug)]
pub(crate) struct WatchedProcess(OwnedFd);

impl WatchedProcess {
    /// Returns `None` if there is no such process.
    pub(crate) fn open(pid: Pid) -> io::Result<Option<Self>> {
        match pidfd_open(pid, PidfdFlags::empty()) {
            Ok(process) => Ok(Some(WatchedProcess(process))),
            Err(Errno::SRCH) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until the process has ended.
    pub(crate) fn wait(&self) {
        while poll(&mut [PollFd::new(&self.0, PollFlags::IN)], None).is_err() {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_and_the_fork_flag_are_read_whatever_the_name_is() {
        let parent = |stat| parse_stat(stat).map(|process| (process.parent, process.is_fork));
        assert_eq!(parent("42 (a) (b) S 40 7 7 0 -1 4194368 5"), Some((Pid::from_raw(40), true)));
        assert_eq!(parent("42 (a) S 40 7 7 0 -1 4194304 5"), Some((Pid::from_raw(40), false)));
        assert_eq!(parent("42 (a) S 0 7 7 0 -1 4194368 5"), Some((None, true)), "in another container");
        assert_eq!(parent(""), None);
    }
}
