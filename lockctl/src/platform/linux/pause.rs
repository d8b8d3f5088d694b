//! Pauses and resumes a command's processes, including those of nested runs.
//!
//! **A parent's `wait` never reports that its child was paused.** Otherwise `runuser` would stop itself forever, and a
//! shell with job control would move on to its next command. A parent is therefore stopped before its children get
//! SIGSTOP, and resumed after them.
//!
//! A pause stops a nested run's `lockctl`, which then cannot terminate its own command in time, so the pause must reach
//! that command even if it has cleared its environment. Only the nested `lockctl` resumes it, because it has its own
//! lock.

use std::collections::{HashMap, HashSet};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpid};

use super::descendants::find;
use super::hidden;
use super::process::session_of;
use crate::platform::command_processes::{CommandProcesses, Descendant, Kind, Process, group_of};

/// Whether this system can pause a command.
pub(crate) const HAS_PAUSE: bool = true;
/// Maximum number of process searches per pause. Each stops the processes that were started during the previous one.
const SEARCHES_MAX: usize = 20;
/// Polling interval for a process that has been signalled.
const SIGNAL_POLL: Duration = Duration::from_micros(500);

/// The processes that were signalled by a pause or a resume. Checking them is much cheaper than a search.
#[derive(Debug, Default)]
pub(crate) struct Signalled(Vec<Process>);

impl Signalled {
    /// Whether all of them are stopped, in which case the command cannot have started a new process.
    pub(crate) fn are_stopped(&self) -> bool {
        self.0.iter().all(Process::is_stopped_now)
    }

    /// The process groups that would be orphaned if a parent exited.
    pub(crate) fn linked_groups(&self) -> Vec<Pid> {
        let linked = self.0.iter().filter(|process| keeps_group_from_orphaning(process));
        linked.filter_map(|process| process.group).collect::<HashSet<_>>().into_iter().collect()
    }

    /// Resumes those that are stopped, for as long as `may_run` allows.
    pub(crate) fn continue_stopped(&self, may_run: impl Fn() -> bool) {
        for process in self.0.iter().filter(|process| process.is_stopped_now()).take_while(|_| may_run()) {
            process.signal(Signal::CONT);
        }
    }
}

/// Whether this process can see and signal all of the command's processes.
pub(crate) fn can_pause(command: &CommandProcesses) -> bool {
    let found = find(&mut command.clone());
    found.is_complete && !hidden::are_undetectable() && found.descendants.iter().all(|it| is_pausable(&it.process))
}

fn is_pausable(process: &Process) -> bool {
    process.can_be_signalled() && !process.is_hidden()
}

/// Stops the command's whole process group, and the processes outside it that `is_included` selects. After the
/// `deadline`, it stops a child without waiting for its parent to stop. A process with a pending SIGSTOP counts as
/// stopped, because it will not execute another instruction. Returns `None` if a process may still be running.
pub(crate) fn pause(
    command: &mut CommandProcesses,
    deadline: Instant,
    is_included: impl Fn(&Descendant) -> bool,
) -> Option<Signalled> {
    let mut handled = HashSet::new();
    let mut found_no_new = false;
    // The pause has failed from the start if `/proc` can hide processes without a trace (`hidepid`). We still run the
    // loop below, because `CommandProcesses::kill` calls this function before it sends SIGKILL, and needs as many
    // processes stopped as possible so that no parent replaces a killed child.
    let mut has_failed = hidden::are_undetectable();

    // A process can fork until it is stopped, so repeat until the group is stopped and a search finds no new process.
    for search in 0..SEARCHES_MAX {
        // Signalling the group does not stop parents first, so we do it last, or when the searches take too long. It
        // needs no search, and catches processes that fork faster than we can search.
        let stops_group = found_no_new || search >= SEARCHES_MAX / 2 || Instant::now() >= deadline;
        if stops_group {
            command.signal_group(Signal::STOP);
        }

        let found = find(command);
        has_failed |= !found.is_complete;
        // Helpers are the processes that `lockctl` starts for itself, such as a watchdog. They keep running, because a
        // watchdog must kill its command if `lockctl` dies.
        let descendants = found.descendants.into_iter().filter(|it| it.kind != Kind::Helper && is_included(it));
        let processes: Vec<Process> = descendants.map(|descendant| descendant.process).collect();

        let handled_before = handled.len();
        stop_parents_first(&processes, deadline, &mut handled, &mut has_failed);
        found_no_new = handled.len() == handled_before;
        if found_no_new && stops_group {
            return if has_failed { None } else { Some(Signalled(processes)) };
        }
    }
    None
}

/// Stops those `processes` that are not in `handled`, and adds them to it. `processes` lists parents first. Sets
/// `has_failed` if one cannot be stopped.
fn stop_parents_first(processes: &[Process], deadline: Instant, handled: &mut HashSet<Pid>, has_failed: &mut bool) {
    let by_id: HashMap<Pid, &Process> = processes.iter().map(|process| (process.id, process)).collect();
    let mut awaited_parents = HashSet::new();
    for process in processes {
        let is_new = handled.insert(process.id);
        if !is_new {
            continue;
        }

        // The parent must have stopped first, or its `wait` system call would report that this child was paused. After
        // a failure, the command is terminated anyway, so the order is not worth a delay.
        let parent = process.parent.and_then(|parent| by_id.get(&parent));
        if let Some(parent) = parent
            && !awaited_parents.contains(&parent.id)
            && !*has_failed
        {
            // A thread that is neither running (R) nor sleeping (S) is stopped, or is blocked outside of `wait`.
            wait_until(deadline, || !parent.has_thread_in(&['R', 'S']));
            awaited_parents.insert(parent.id);
        }

        if !is_pausable(process) {
            *has_failed = true;
        } else if !process.is_stopped() {
            let is_signalled = process.stop();
            *has_failed |= !is_signalled;
        }
    }
}

/// Resumes the command's processes for as long as `may_run` allows, except for the commands of nested runs.
///
/// The `script` utility learns of its child's pause from a pending SIGCHLD, and stops itself when it is resumed. Each
/// parent is therefore given until the `deadline` to do that, before its own parent is resumed. Returns the processes,
/// so that the caller can resume one that stops itself later.
pub(crate) fn continue_all(command: &mut CommandProcesses, deadline: Instant, may_run: impl Fn() -> bool) -> Signalled {
    let descendants = find(command).descendants;
    let parents: HashSet<Pid> = descendants.iter().filter_map(|descendant| descendant.process.parent).collect();
    // The reverse order puts children before their parents.
    let own = descendants.into_iter().rev().filter(|descendant| !descendant.kind.is_nested());
    let processes: Vec<Process> = own.map(|descendant| descendant.process).collect();

    for process in &processes {
        // The lease can expire during this loop, and no process may run after that (P1 in `run/core/mod.rs`).
        if !may_run() {
            break;
        }
        process.signal(Signal::CONT);

        // `is_stopped` is the state at the time of the search.
        let may_stop_itself = process.is_stopped() && parents.contains(&process.id);
        if may_stop_itself {
            // It has reacted once no thread is running (R) or waiting for a disk (D).
            wait_until(deadline, || !process.has_thread_in(&['R', 'D']));
            if process.is_stopped_now() && may_run() {
                process.signal(Signal::CONT);
            }
        }
    }

    // A pause stops the whole group, including processes that the search missed.
    if may_run() {
        command.signal_group(Signal::CONT);
    }
    Signalled(processes)
}

fn wait_until(deadline: Instant, holds: impl Fn() -> bool) {
    while Instant::now() < deadline && !holds() {
        sleep(SIGNAL_POLL);
    }
}

/// Whether its parent keeps its group from being orphaned, and an anchor can join that group.
fn keeps_group_from_orphaning(process: &Process) -> bool {
    let session = session_of(getpid());
    process.session == session
        && process.parent.is_some_and(|parent| session_of(parent) == session && group_of(parent) != process.group)
}
