//! Relates the processes of a command to each other: their order, their detached sessions, and the nested runs.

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

/// Finds the processes of the command, and updates [`CommandProcesses::known_groups`].
pub(crate) fn find(command: &mut CommandProcesses) -> Found {
    let (mut processes, is_complete) = search(command);
    processes.extend(hidden::below(&processes, command));
    let mut descendants = running(&processes);
    descendants.retain(|it| !holds_for_acquire(&it.process));
    let ids: HashSet<Pid> = descendants.iter().map(|it| it.process.id).collect();
    // An orphan descends from the process that has created its session.
    let above =
        |it: &Process| [it.parent, it.session].into_iter().flatten().find(|id| *id != it.id && ids.contains(id));
    let above: HashMap<Pid, Pid> = processes.iter().filter_map(|it| Some((it.id, above(it)?))).collect();
    let depth = |id| successors(Some(id), |id| above.get(id).copied()).take(ids.len()).count();
    descendants.sort_by_cached_key(|it| depth(it.process.id));
    assign_kinds(&mut descendants, &above, command);
    Found { descendants, is_complete }
}

/// Finds most processes of the command at a low cost. All have the kind [`Kind::Own`].
pub(crate) fn find_quickly(command: &CommandProcesses) -> Vec<Descendant> {
    running(&walk(command))
}

/// The processes that have not ended, with their detached sessions.
fn running(processes: &[Process]) -> Vec<Descendant> {
    let own_session = session_of(getpid());
    let by_id: HashMap<Pid, &Process> = processes.iter().map(|it| (it.id, it)).collect();
    // The parent of a session is that of its creator. A nested run is no parent, because it has only adopted it.
    let session_of_parent = |session: &Option<Pid>| {
        let parent = by_id.get(&by_id.get(session.as_ref()?)?.parent?)?;
        (!is_lockctl(&parent.name)).then_some(parent.session)
    };
    let describe = |process: &Process| {
        let top = successors(Some(process.session), session_of_parent).take(processes.len() + 1).last().flatten();
        Descendant { process: process.clone(), kind: Kind::Own, detached_with: top.filter(|_| top != own_session) }
    };
    processes.iter().filter(|it| !it.has_ended()).map(describe).collect()
}

/// `above` leads from a process to its nearest known ancestor, which comes earlier in `descendants`.
fn assign_kinds(descendants: &mut [Descendant], above: &HashMap<Pid, Pid>, command: &CommandProcesses) {
    // A watchdog is younger than the first process of its command, so the watchdogs are looked up in advance.
    let mut runs = Vec::new();
    for it in descendants.iter_mut() {
        let arguments = process::file(it.process.id, "cmdline").ok().flatten().unwrap_or_default();
        if let [WATCHDOG_NAME, _, group, run_id, ..] =
            String::from_utf8_lossy(&arguments).split('\0').collect::<Vec<_>>()[..]
        {
            it.kind = Kind::Helper;
            // Only a watchdog has a number here. The other helpers have a flag.
            let group = pid(group).filter(|group| *group != command.group);
            runs.extend(group.map(|group| NestedRun { watchdog: it.process.clone(), group, run_id: run_id.into() }));
        }
    }
    let (own_session, mut nested) = (session_of(getpid()), HashSet::new());
    for Descendant { process, kind, .. } in descendants.iter_mut().filter(|it| it.kind != Kind::Helper) {
        let variables = variables(process.id).unwrap_or_default();
        // This finds a command whose watchdog has not started yet. In another session, the id proves nothing, because a
        // daemon keeps it after its run has ended.
        let has_inner_id = inner_run_ids(&variables, &command.run_id).is_some_and(|it| !it.is_empty());
        if has_inner_id && process.session == own_session
            || runs.iter().any(|run| run.contains(process, &variables))
            || above.get(&process.id).is_some_and(|above| nested.contains(above))
        {
            nested.insert(process.id);
            let is_in_group = runs.iter().any(|run| process.group == Some(run.group));
            *kind = if is_in_group { Kind::NestedGroup } else { Kind::NestedOther };
        }
    }
}

/// A run inside the command, as the arguments of its watchdog describe it.
struct NestedRun {
    watchdog: Process,
    group: Pid,
    run_id: String,
}

impl NestedRun {
    fn contains(&self, process: &Process, variables: &[u8]) -> bool {
        // Its `lockctl` has adopted its children, apart from those that it has inherited from its caller.
        let is_adopted = process.parent == self.watchdog.parent
            && process.started >= self.watchdog.started
            && process.parent.is_some_and(|lockctl| process.group != group_of(lockctl));
        is_adopted || process.group == Some(self.group) || inner_run_ids(variables, &self.run_id).is_some()
    }
}

fn holds_for_acquire(process: &Process) -> bool {
    let is_holder = |all: Vec<u8>| all.split(|byte| *byte == 0).any(|it| it.starts_with(HOLDS_FOR.as_bytes()));
    process.session == Some(process.id) && variables(process.id).is_ok_and(is_holder)
}
