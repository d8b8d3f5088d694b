//! Finds the processes of a command in `/proc`.

use std::collections::{HashMap, HashSet};
use std::iter::successors;
use std::{fs, io};

use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, set_child_subreaper, waitid};

use super::process::{self, Process, session_of};
use crate::output::failure::Failure;
use crate::platform::command_processes::{
    Adoption, CommandProcesses, GroupId, HOLDS_FOR, RUN_ID, WATCHDOG_NAME, group_of,
};
use crate::platform::processes::pid;

/// A process of a command that has not ended.
#[derive(Debug)]
pub(super) struct Descendant {
    pub(super) process: Process,
    pub(super) kind: Kind,
}

/// The result of a search.
#[derive(Debug)]
pub(super) struct Found {
    /// Parents come first.
    pub(super) descendants: Vec<Descendant>,
    /// False if a process that may belong to the command was unreadable.
    pub(super) is_complete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Own,
    /// It belongs to the command of a nested run.
    Nested,
    /// The watchdog of a nested run, or an anchor.
    Watchdog,
}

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

/// Whether a process of the command runs. If this cannot be found out, the command counts as running.
pub(crate) fn is_running(command: &mut CommandProcesses) -> bool {
    let found = find(command);
    !found.is_complete || found.descendants.iter().any(|descendant| descendant.kind != Kind::Watchdog)
}

/// Updates [`CommandProcesses::known_groups`].
pub(crate) fn remember_leaders(command: &mut CommandProcesses) {
    search(command);
}

/// The leaders among the descendants of the command's first process. This reads no other process, so it is cheap.
pub(crate) fn leaders_below(first: Pid) -> Vec<GroupId> {
    let (mut leaders, mut unread) = (Vec::new(), vec![first]);
    while let Some(id) = unread.pop() {
        let Ok(Some(process)) = Process::read(id) else { continue };
        leaders.extend(as_leader(&process).filter(|_| id != first));
        unread.extend(process.children());
    }
    leaders
}

/// Makes this process the parent of all descendants that lose theirs. Returns [`Adoption::inherited`].
pub(crate) fn adopt_orphans() -> io::Result<Vec<Pid>> {
    set_child_subreaper(Some(getpid()))?;
    Ok(process::all()?.into_iter().filter(|id| is_child(*id)).collect())
}

fn is_child(process: Pid) -> bool {
    waitid(WaitId::Pid(process), WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT).is_ok()
}

/// Reaps orphans that became children of this process. `own` are the children that this process has started.
pub(crate) fn reap_orphans(own: &[Pid]) {
    for process in process::all().unwrap_or_default().into_iter().filter(|process| !own.contains(process)) {
        // This fails for most processes, because they are not children of this one.
        waitid(WaitId::Pid(process), WaitIdOptions::EXITED | WaitIdOptions::NOHANG).ok();
    }
}

/// Finds the processes of the command, and updates [`CommandProcesses::known_groups`].
pub(super) fn find(command: &mut CommandProcesses) -> Found {
    let (mut processes, is_complete) = search(command);
    processes.retain(|process| !process.has_ended() && !holds_for_acquire(process));
    let ids: HashSet<Pid> = processes.iter().map(|process| process.id).collect();
    // An orphan descends from the leader of its session.
    let above =
        |it: &Process| [it.parent, it.session].into_iter().flatten().find(|id| *id != it.id && ids.contains(id));
    let above: HashMap<Pid, Pid> = processes.iter().filter_map(|it| Some((it.id, above(it)?))).collect();
    processes.sort_by_cached_key(|it| successors(Some(it.id), |id| above.get(id).copied()).take(ids.len()).count());

    // A watchdog is younger than the first process of its command, so the watchdogs are looked up in advance.
    let watchdogs: HashMap<Pid, _> = ids.iter().filter_map(|id| Some((*id, watched(*id)?))).collect();
    let nested: Vec<_> = watchdogs.values().flatten().filter(|(group, _)| *group != command.group).collect();
    let own_session = session_of(getpid());
    let watching = processes.iter().filter(|it| watchdogs.get(&it.id).is_some_and(Option::is_some));
    let nested_runs: HashMap<Pid, u64> = watching.filter_map(|it| Some((it.parent?, it.started))).collect();
    let is_nested = |process: &Process| {
        // A nested run has adopted its children, apart from those that it has inherited.
        let is_adopted =
            |run| nested_runs.get(&run).is_some_and(|it| process.started >= *it && process.group != group_of(run));
        if process.parent.is_some_and(is_adopted) {
            return true;
        }
        let variables = variables(process.id).unwrap_or_default();
        // A daemon keeps the run id of a nested run that has ended, so in other sessions only a watchdog decides.
        process.session == own_session && inner_run_ids(&variables, &command.run_id).is_some_and(|it| !it.is_empty())
            || nested
                .iter()
                .any(|(group, run_id)| process.group == Some(*group) || inner_run_ids(&variables, run_id).is_some())
    };
    let mut kinds = HashMap::new();
    let descendant = |process: Process| {
        let kind = if watchdogs.contains_key(&process.id) {
            Kind::Watchdog
        } else if is_nested(&process) {
            Kind::Nested
        } else {
            above.get(&process.id).and_then(|above| kinds.get(above).copied()).unwrap_or(Kind::Own)
        };
        kinds.insert(process.id, kind);
        Descendant { process, kind }
    };
    Found { descendants: processes.into_iter().map(descendant).collect(), is_complete }
}

/// Applies the rule of [`CommandProcesses`] until it adds no process. Also returns [`Found::is_complete`].
fn search(command: &mut CommandProcesses) -> (Vec<Process>, bool) {
    let own_session = session_of(getpid());
    let all = process::all();
    let mut is_complete = all.is_ok();
    let mut unread: Vec<_> = all.unwrap_or_default().into_iter().map(|id| (id, session_of(id))).collect();
    let is_reused =
        |it: &GroupId| Process::read(it.id).is_ok_and(|now| now.is_some_and(|now| now.started != it.started));
    let mut leaders: HashMap<Pid, GroupId> =
        command.known_groups.iter().filter(|it| !is_reused(it)).map(|it| (it.id, *it)).collect();
    let (mut descendants, mut ids, mut others) = (Vec::new(), HashSet::new(), Vec::new());
    if let Some(adoption) = &command.adoption {
        let children = unread.iter().filter(|(id, _)| is_child(*id));
        let children = children.filter_map(|(id, _)| Process::read(*id).ok()?);
        others.extend(children.filter(|it| is_adopted(it, adoption, command.group)).map(|orphan| (orphan, true)));
        unread.retain(|(id, _)| others.iter().all(|(orphan, _)| orphan.id != *id));
    }
    loop {
        // Another session can join only through its leader. This saves reading most processes of a large host.
        let is_led = |session: Option<Pid>| session.is_some_and(|session| leaders.contains_key(&session));
        for (id, session) in unread.extract_if(.., |it| it.1 == own_session || it.1 == Some(it.0) || is_led(it.1)) {
            match Process::read(id) {
                Ok(Some(process)) => {
                    let variables = if session == own_session { variables(id) } else { Ok(Vec::new()) };
                    is_complete &= variables.is_ok();
                    others.push((process, variables.is_ok_and(|it| inner_run_ids(&it, &command.run_id).is_some())));
                }
                // The option `hidepid` of `/proc` hides the processes of other users.
                Err(error) if is_denied(&error) && !is_led(session) && group_of(id) != Some(command.group) => {}
                gone_or_error => is_complete &= gone_or_error.is_ok(),
            }
        }
        let known = descendants.len();
        others.retain(|(process, is_certain)| {
            let belongs = *is_certain
                || process.group == Some(command.group)
                || process.parent.is_some_and(|parent| ids.contains(&parent))
                || [process.group, process.session].iter().flatten().any(|id| leaders.contains_key(id));
            if belongs {
                ids.insert(process.id);
                leaders.extend(as_leader(process).map(|leader| (leader.id, leader)));
                if let Some(id) = process.session.filter(|_| process.session != own_session) {
                    leaders.entry(id).or_insert(GroupId { id, started: 0 });
                }
                descendants.push(process.clone());
            }
            !belongs
        });
        if descendants.len() == known {
            // The kernel can reuse the number of an empty group or session.
            let used: HashSet<Pid> = descendants.iter().flat_map(|it| [it.group, it.session]).flatten().collect();
            command.known_groups =
                leaders.into_values().filter(|leader| !is_complete || used.contains(&leader.id)).collect();
            command.known_groups.sort_by_key(|leader| leader.id.as_raw_pid());
            return (descendants, is_complete);
        }
    }
}

fn is_adopted(child: &Process, adoption: &Adoption, first: Pid) -> bool {
    let read = |id| Process::read(id).ok().flatten();
    let began = read(first).map_or(0, |first| first.started);
    // Start times are coarse. A process without a parent has entered this PID namespace, as with `docker exec`.
    let is_foreign = |id: Pid| match read(id) {
        Some(it) => {
            let is_older =
                it.started < began || (began == 0 || it.started == began) && adoption.inherited.contains(&id);
            it.parent.is_none() || is_older
        }
        None => adoption.inherited.contains(&id),
    };
    // A foreign process can leave orphans, too.
    let other_session = child.session.filter(|_| child.session != session_of(getpid()));
    let is_foreign = child.group == group_of(getpid())
        || [Some(child.id), child.group, other_session].into_iter().flatten().any(is_foreign);
    child.id != adoption.watchdog
        && (adoption.includes_daemons || child.session == session_of(getpid()))
        && child.takes_signals()
        && !is_foreign
}

fn holds_for_acquire(process: &Process) -> bool {
    let is_holder = |all: Vec<u8>| all.split(|byte| *byte == 0).any(|it| it.starts_with(HOLDS_FOR.as_bytes()));
    process.session == Some(process.id) && variables(process.id).is_ok_and(is_holder)
}

fn as_leader(process: &Process) -> Option<GroupId> {
    (process.group == Some(process.id)).then_some(GroupId { id: process.id, started: process.started })
}

/// `None` unless the process is a watchdog or an anchor. A watchdog has the group and the run id of its command.
fn watched(process: Pid) -> Option<Option<(Pid, String)>> {
    let arguments = process::file(process, "cmdline").ok()??;
    let arguments = String::from_utf8_lossy(&arguments);
    let mut arguments = arguments.split('\0');
    (arguments.next() == Some(WATCHDOG_NAME)).then(|| Some((pid(arguments.nth(1)?)?, arguments.next()?.to_owned())))
}

/// The environment of a process. It is empty for a process of another user.
fn variables(process: Pid) -> io::Result<Vec<u8>> {
    match process::file(process, "environ") {
        Err(error) if is_denied(&error) => Ok(Vec::new()),
        variables => Ok(variables?.unwrap_or_default()),
    }
}

fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// The run ids of nested runs that follow this run id, or `None` if the variables lack it. Each variable ends with a zero
/// byte.
fn inner_run_ids<'a>(variables: &'a [u8], run_id: &str) -> Option<&'a str> {
    let mut variables = variables.split(|byte| *byte == 0).filter_map(|variable| std::str::from_utf8(variable).ok());
    let run_ids = variables.find_map(|variable| variable.strip_prefix(RUN_ID)?.strip_prefix('='))?;
    run_ids.strip_prefix(run_id).filter(|inner| inner.is_empty() || inner.starts_with(','))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_id_is_found_in_the_environment_of_a_run_and_of_the_runs_inside_it() {
        let has_id = |variables: &[u8], run_id: &str| inner_run_ids(variables, run_id).is_some();
        assert_eq!(inner_run_ids(b"LOCKCTL_RUN=7.1,8.2\0", "7.1"), Some(",8.2"));
        assert!(has_id(b"A=1\0LOCKCTL_RUN=7.1\0B=2\0", "7.1"));
        assert!(has_id(b"LOCKCTL_RUN=7.1,8.2\0", "7.1") && has_id(b"LOCKCTL_RUN=7.1,8.2\0", "7.1,8.2"));
        assert!(!has_id(b"LOCKCTL_RUN=7.1\0", "7.1,8.2"), "the run around it");
        assert!(!has_id(b"LOCKCTL_RUN=7.12\0", "7.1") && !has_id(b"XLOCKCTL_RUN=7.1\0", "7.1") && !has_id(b"", "7.1"));
    }
}
