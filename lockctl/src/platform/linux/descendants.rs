//! Works out how a command's processes relate to each other: their order, their detached sessions, and the nested runs.
//!
//! `run/core/mod.rs` defines which processes belong to a command. A *nested run* is a `lockctl run` among them. It
//! signals and resumes its own command, so the enclosing run must know which processes those are.
//!
//! *Helpers* are the processes that a run starts for itself. One of them is its *watchdog*, which kills the command if
//! that run's `lockctl` dies.

use std::collections::{HashMap, HashSet};
use std::iter::successors;

use rustix::process::{Pid, getpid};

use super::command_processes::{inner_run_ids, search, variables, walk};
use super::hidden;
use super::process::{self, session_of};
use crate::platform::command_processes::{
    CommandProcesses, Descendant, Found, HOLDS_FOR, Kind, Process, WATCHDOG_NAME, group_of, is_lockctl,
};
use crate::platform::processes::pid;

/// Finds the command's running processes, parents first, and updates [`CommandProcesses::known_groups`].
pub(crate) fn find(command: &mut CommandProcesses) -> Found {
    let (mut processes, is_complete) = search(command);
    processes.extend(hidden::below(&processes, command));
    let mut descendants = running(&processes);
    // Exclude the background process of `lockctl acquire`, because it may hold its lock for another process.
    descendants.retain(|it| !is_acquire_background_process(&it.process));

    let ids: HashSet<Pid> = descendants.iter().map(|it| it.process.id).collect();
    let ancestors = nearest_ancestors(&processes, &ids);
    // The processes were read at different times, so the links could form a cycle, which `take` cuts short.
    let depth = |id| successors(Some(id), |id| ancestors.get(id).copied()).take(ids.len()).count();
    descendants.sort_by_cached_key(|it| depth(it.process.id));

    // A watchdog is younger than its command's first process, so look up the watchdogs in advance.
    let runs = mark_helpers(&mut descendants, command);
    mark_nested(&mut descendants, &runs, &ancestors, command);
    Found { descendants, is_complete }
}

/// Maps each process to its nearest known ancestor among `running_ids`, if it has one.
fn nearest_ancestors(processes: &[Process], running_ids: &HashSet<Pid>) -> HashMap<Pid, Pid> {
    let mut ancestors = HashMap::new();
    for process in processes {
        // An orphan descends from the process that created its session.
        for ancestor in [process.parent, process.session].into_iter().flatten() {
            if ancestor != process.id && running_ids.contains(&ancestor) {
                ancestors.insert(process.id, ancestor);
                break;
            }
        }
    }
    ancestors
}

/// Cheaply finds most of the command's processes. They are all reported as [`Kind::Own`].
pub(crate) fn find_quickly(command: &CommandProcesses) -> Vec<Descendant> {
    running(&walk(command))
}

/// The processes that have not exited, with their detached sessions.
fn running(processes: &[Process]) -> Vec<Descendant> {
    let own_session = session_of(getpid());
    let by_id: HashMap<Pid, &Process> = processes.iter().map(|it| (it.id, it)).collect();

    let mut descendants = Vec::new();
    for process in processes.iter().filter(|it| !it.has_ended()) {
        // The process is detached unless the chain of its session's parents leads to `lockctl`'s session.
        let mut top_session = process.session;
        for _ in 0..processes.len() {
            let Some(parent) = parent_of_session(top_session, &by_id) else { break };
            top_session = parent.session;
        }
        let detached_with = if top_session == own_session { None } else { top_session };
        descendants.push(Descendant { process: process.clone(), kind: Kind::Own, detached_with });
    }
    descendants
}

/// The parent of the process that created the session, if both belong to the command.
fn parent_of_session<'a>(session: Option<Pid>, by_id: &HashMap<Pid, &'a Process>) -> Option<&'a Process> {
    let leader = by_id.get(&session?)?;
    let parent = *by_id.get(&leader.parent?)?;
    // A nested run does not count as a parent, because it has merely adopted the session.
    if is_lockctl(&parent.name) { None } else { Some(parent) }
}

/// Recognizes each [`Kind::Helper`] by its command line. Returns the nested runs whose watchdogs are among them.
fn mark_helpers(descendants: &mut [Descendant], command: &CommandProcesses) -> Vec<NestedRun> {
    let mut runs = Vec::new();
    for Descendant { process, kind, .. } in descendants {
        let command_line = process::file(process.id, "cmdline").ok().flatten().unwrap_or_default();
        let command_line = String::from_utf8_lossy(&command_line);
        let arguments: Vec<&str> = command_line.split('\0').collect();
        let [WATCHDOG_NAME, _subcommand, group, run_id, ..] = arguments[..] else { continue };
        *kind = Kind::Helper;

        // Only a watchdog has a number here. The other helpers have a flag.
        if let Some(group) = pid(group)
            && group != command.group
        {
            runs.push(NestedRun { watchdog: process.clone(), group, run_id: run_id.into() });
        }
    }
    runs
}

/// Sets the kind of each process that belongs to a nested run's command. `ancestors` maps a process to its nearest
/// known ancestor, which comes earlier in `descendants`.
fn mark_nested(
    descendants: &mut [Descendant],
    runs: &[NestedRun],
    ancestors: &HashMap<Pid, Pid>,
    command: &CommandProcesses,
) {
    let own_session = session_of(getpid());
    let mut nested_ids = HashSet::new();
    for Descendant { process, kind, .. } in descendants {
        if *kind == Kind::Helper {
            continue;
        }

        // Each run appends its id to one of its command's environment variables, so an id after ours reveals a nested
        // command even before its watchdog has started. However, a daemon keeps the id after its run has exited, so in
        // another Unix session the id only counts while its run has a watchdog, which `contains` covers. An unreadable
        // or cleared environment yields no ids, so such a process is classified by adoption, group and ancestors alone.
        let variables = variables(process.id).unwrap_or_default();
        let inner_ids = inner_run_ids(&variables, &command.run_id).unwrap_or_default();
        let has_nested_id = !inner_ids.is_empty() && process.session == own_session;
        let has_nested_ancestor = ancestors.get(&process.id).is_some_and(|ancestor| nested_ids.contains(ancestor));
        let is_nested =
            has_nested_id || runs.iter().any(|run| run.contains(process, &variables)) || has_nested_ancestor;
        if !is_nested {
            continue;
        }

        nested_ids.insert(process.id);
        // A nested run only forwards signals to its first process's group.
        let is_in_group = runs.iter().any(|run| process.group == Some(run.group));
        *kind = if is_in_group { Kind::NestedGroup } else { Kind::NestedOther };
    }
}

/// A run nested in the command, as described by its watchdog's arguments.
struct NestedRun {
    watchdog: Process,
    group: Pid,
    run_id: String,
}

impl NestedRun {
    /// Whether the process belongs to this run's command by adoption, group or run id. `variables` is its environment.
    fn contains(&self, process: &Process, variables: &[u8]) -> bool {
        // The children of its `lockctl` are adopted, except for those inherited from its caller.
        let is_adopted = process.parent == self.watchdog.parent
            && process.started >= self.watchdog.started
            && process.parent.is_some_and(|lockctl| process.group != group_of(lockctl));
        is_adopted || process.group == Some(self.group) || inner_run_ids(variables, &self.run_id).is_some()
    }
}

/// Whether this is the background process of `lockctl acquire`, which is a session leader and has [`HOLDS_FOR`] set.
fn is_acquire_background_process(process: &Process) -> bool {
    let is_holder = |all: Vec<u8>| all.split(|byte| *byte == 0).any(|it| it.starts_with(HOLDS_FOR.as_bytes()));
    process.session == Some(process.id) && variables(process.id).is_ok_and(is_holder)
}
