//! Pauses, continues and kills the processes of a command, including those of nested runs.
//!
//! A pause stops the `lockctl` of a nested run, which then cannot end its own command in time. So the
//! pause must reach that command, even if it has cleared its environment. Only the nested `lockctl`
//! continues it, because it has a lock of its own.

use std::collections::{HashMap, HashSet};
use std::fs;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, test_kill_process};

use super::command_processes::{inner_marks, is_in_session, processes};
use crate::platform::command_processes::{CommandProcesses, WATCHDOG_NAME, group_of};
use crate::platform::processes::pid;

/// Whether this system can pause a command.
pub(crate) const HAS_PAUSE: bool = true;
/// Most searches for processes in one pause. Each stops those that were started during the previous one.
const SEARCHES_MAX: usize = 20;

/// Whether this process may signal all processes of the command.
pub(crate) fn can_pause(command: &CommandProcesses) -> bool {
    members(command).is_some_and(|members| members.iter().all(|(process, _)| process.takes_signals()))
}

/// Stops all processes of the command. A process with a pending SIGSTOP counts as stopped, because it runs no further
/// instruction. Returns the process groups that the end of a parent could orphan, or `None` if a process may still run.
pub(crate) fn pause(command: &CommandProcesses) -> Option<Vec<Pid>> {
    let mut known = HashSet::new();
    for _ in 0..SEARCHES_MAX {
        command.signal_group(Signal::STOP);
        let mut members = members(command)?;
        members.retain(|(_, role)| *role != Role::Watchdog);
        let mut is_complete = true;
        for (process, _) in &members {
            let needs_signal = !process.is_stopped && process.group != command.group;
            if !process.takes_signals() || needs_signal && !process.signal(Signal::STOP) {
                return None;
            }
            is_complete &= !known.insert(process.id);
        }
        if is_complete {
            let linked = members.iter().filter(|(process, _)| process.links_its_group());
            return Some(linked.map(|(process, _)| process.group).collect::<HashSet<_>>().into_iter().collect());
        }
    }
    None
}

/// Continues the command's processes outside its group, but not the commands of nested runs.
pub(crate) fn continue_others(command: &CommandProcesses) {
    // Children come first, so that a shell does not find its jobs stopped.
    for (process, role) in members(command).unwrap_or_default().iter().rev() {
        if *role != Role::Nested && process.group != command.group {
            process.signal(Signal::CONT);
        }
    }
}

/// Kills the command's processes outside its group. The end of a parent or a watchdog can make the kernel continue a
/// paused process, so children come first, and watchdogs last.
pub(crate) fn kill_others(command: &CommandProcesses) {
    let mut members = members(command).unwrap_or_default();
    members.reverse();
    members.sort_by_key(|(_, role)| *role == Role::Watchdog);
    for (process, _) in members.iter().filter(|(process, _)| process.group != command.group) {
        process.signal(Signal::KILL);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Own,
    /// It belongs to the command of a nested run.
    Nested,
    /// The watchdog of a nested run, or an anchor.
    Watchdog,
}

/// The processes of the command and their descendants in this session, parents first. `None` if `/proc` is unreadable.
fn members(command: &CommandProcesses) -> Option<Vec<(Process, Role)>> {
    let all = processes().ok()?.flatten().filter(|process| is_in_session(*process));
    let mut others: Vec<Process> = all.filter_map(|id| Process::read(id, &command.mark)).collect();
    // A watchdog is younger than the first process of its command, so its group is looked up in advance.
    let watched: HashMap<Pid, Pid> = others.iter().filter_map(|it| Some((it.watched_group?, it.id))).collect();
    let (mut members, mut roles) = (Vec::new(), HashMap::new());
    loop {
        let known = members.len();
        for process in std::mem::take(&mut others) {
            let of_parent = process.parent.and_then(|parent| roles.get(&parent).copied());
            let watchdog = watched.get(&process.group).filter(|_| process.group != command.group);
            let is_member = process.group == command.group
                || process.has_inner_mark.is_some()
                || of_parent.is_some()
                || watchdog.is_some_and(|watchdog| roles.contains_key(watchdog));
            if !is_member {
                others.push(process);
                continue;
            }
            let is_nested = watchdog.is_some() || process.has_inner_mark == Some(true);
            let role = match (process.is_watchdog, is_nested) {
                (true, _) => Role::Watchdog,
                (false, true) => Role::Nested,
                (false, false) => of_parent.unwrap_or(Role::Own),
            };
            roles.insert(process.id, role);
            members.push((process, role));
        }
        if members.len() == known {
            return Some(members);
        }
    }
}

/// A process of this session that has not ended.
#[derive(Debug)]
struct Process {
    id: Pid,
    parent: Option<Pid>,
    group: Pid,
    /// Start time in ticks. It tells this process from a later one with the same number.
    started: String,
    is_stopped: bool,
    is_watchdog: bool,
    /// The group of the command, if it is a watchdog and not an anchor.
    watched_group: Option<Pid>,
    /// Whether the mark of a nested run follows the command's mark. `None` if it lacks the command's mark.
    has_inner_mark: Option<bool>,
}

impl Process {
    fn read(id: Pid, mark: &str) -> Option<Self> {
        let [state, parent, group, threads, started] = status(id)?;
        // A process whose first thread has ended has this state, too.
        if state == "Z" && threads == "1" {
            return None;
        }
        let file = |name| fs::read(format!("/proc/{id}/{name}")).unwrap_or_default();
        let arguments = String::from_utf8_lossy(&file("cmdline")).into_owned();
        let mut arguments = arguments.split('\0');
        let is_watchdog = arguments.next() == Some(WATCHDOG_NAME);
        Some(Process {
            id,
            parent: pid(&parent),
            group: pid(&group)?,
            started,
            is_stopped: state == "T",
            is_watchdog,
            watched_group: arguments.nth(1).filter(|_| is_watchdog).and_then(pid),
            has_inner_mark: inner_marks(&file("environ"), mark).map(|inner| !inner.is_empty()),
        })
    }

    fn takes_signals(&self) -> bool {
        test_kill_process(self.id) != Err(Errno::PERM)
    }

    /// Whether its parent keeps its group from being orphaned.
    fn links_its_group(&self) -> bool {
        self.parent.is_some_and(|parent| is_in_session(parent) && group_of(parent) != Some(self.group))
    }

    /// Returns false if the process exists and has not got the signal.
    fn signal(&self, signal: Signal) -> bool {
        // Before the descriptor is open, the process can end and another one can get its number.
        let sent = pidfd_open(self.id, PidfdFlags::empty()).and_then(|descriptor| match status(self.id) {
            Some([.., started]) if started == self.started => pidfd_send_signal(descriptor, signal),
            _ => Ok(()),
        });
        matches!(sent, Ok(()) | Err(Errno::SRCH))
    }
}

/// State, parent, group, number of threads and start time of a process. They follow its name, which can contain any
/// byte.
fn status(process: Pid) -> Option<[String; 5]> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    (fields.len() > 19).then(|| [0, 1, 2, 17, 19].map(|index| fields[index].to_owned()))
}
