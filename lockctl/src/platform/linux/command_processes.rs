//! Finds a command's processes in `/proc`.
//!
//! A command consists of its first process and all its descendants. `run/core/mod.rs` defines the *proofs of descent*
//! by which a search recognizes them: group, run id, parent, adoption and known group.
//!
//! A search needs no privileges or setup, so it works under cron and in containers. A PID namespace would need root or
//! break `sudo`, and tearing it down would kill the command's daemons. A cgroup needs a delegated hierarchy, which cron
//! jobs and most containers lack.

use std::collections::{HashMap, HashSet};
use std::{fs, io, mem};

use rustix::io::Errno;
use rustix::process::{Pid, WaitId, WaitIdOptions, getpid, set_child_subreaper, waitid};

use super::hidden::HAS_HIDEPID;
use super::namespaces::may_be_in_other_pid_namespace;
use super::process::{self, child_has_exited, session_of};
use crate::output::failure::Failure;
use crate::platform::command_processes::{Adoption, CommandProcesses, GroupId, Process, RUN_ID, group_of};

/// Maximum number of checks for new orphans per search. A command can create orphans faster than the search can read
/// them.
const ORPHAN_CHECKS_MAX: usize = 8;

/// Fails unless `/proc` shows the processes that we can start.
pub(crate) fn check_visible() -> Result<(), Failure> {
    let shown = fs::read_link("/proc/self").map_err(|error| Failure::system(format!("/proc/self: {error}")))?;
    if shown.to_str() != Some(&std::process::id().to_string()) {
        return Err(Failure::system(
            "/proc shows the processes of another PID namespace; mount /proc for this namespace, for example with \
             'unshare --mount-proc'",
        ));
    }
    Ok(())
}

/// Finds the command's processes by following the lists of children. This reads no other process, so it is cheap.
pub(super) fn walk(command: &CommandProcesses) -> Vec<Process> {
    let children = |parent| process::children(parent).into_iter().filter_map(|id| Process::read(id).ok()?);
    let is_orphan = |it: &Process| command.adoption.as_ref().is_some_and(|rule| is_adopted(it, rule, command.group));
    // A child of `lockctl` needs a proof by group or adoption. All processes below it are proven by parent.
    let mut unread: Vec<Process> =
        children(getpid()).filter(|it| it.group == Some(command.group) || is_orphan(it)).collect();

    let mut found = Vec::new();
    while let Some(process) = unread.pop() {
        unread.extend(children(process.id));
        found.push(process);
    }
    found
}

/// Whether a [`search`] is certain to find nothing. Unlike a search, this does not read the files of the host's
/// processes.
///
/// The first process must have exited, and the command must have no other known group. `own` lists the children that
/// this process started.
pub(crate) fn has_left_nothing(command: &CommandProcesses, own: &[Pid]) -> bool {
    if *HAS_HIDEPID {
        return false;
    }
    let Ok(all) = process::all() else { return false };
    let own_group = group_of(getpid());
    let own_session = session_of(getpid());

    for id in all.into_iter().filter(|id| !own.contains(id)) {
        // Any remaining process is an adopted child or a descendant of one, and that child stays listed until it is
        // reaped.
        if child_has_exited(id).is_some() {
            return false;
        }
        // But an orphan in another PID namespace, as under `nsenter`, is reparented to that namespace's first process.
        // It can still be proven by group or run id. `lockctl`'s own group only contains the caller's processes.
        if session_of(id) == own_session {
            let group = group_of(id);
            if group == Some(command.group) || (group != own_group && may_be_in_other_pid_namespace(id)) {
                return false;
            }
        }
    }
    true
}

/// Makes this process the parent of all orphaned descendants. Returns [`Adoption::inherited`].
pub(crate) fn adopt_orphans() -> io::Result<Vec<Pid>> {
    set_child_subreaper(Some(getpid()))?;
    if matches!(has_exited_child(), Err(Errno::CHILD)) { Ok(Vec::new()) } else { own_children() }
}

/// Whether any child is waiting to be reaped. Fails with `ECHILD` if there are no children. This is much cheaper than
/// [`own_children`] on a kernel that does not list them.
fn has_exited_child() -> Result<bool, Errno> {
    Ok(waitid(WaitId::All, WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT)?.is_some())
}

/// This process's children, including those that are waiting to be reaped.
fn own_children() -> io::Result<Vec<Pid>> {
    if process::lists_children() {
        return Ok(process::children(getpid()));
    }
    // `child_has_exited` only returns a value for a child.
    Ok(process::all()?.into_iter().filter(|id| child_has_exited(*id).is_some()).collect())
}

/// Reaps the orphans that this process has adopted, and returns the session of each. `own` lists the children that this
/// process started.
pub(crate) fn reap_orphans(own: &[Pid]) -> Vec<Option<Pid>> {
    if has_exited_child() == Ok(false) {
        return Vec::new();
    }
    let mut sessions = Vec::new();
    for child in own_children().unwrap_or_default() {
        if own.contains(&child) {
            continue;
        }
        // Read the session first, because a reaped process is gone.
        let session = session_of(child);
        let reaped = waitid(WaitId::Pid(child), WaitIdOptions::EXITED | WaitIdOptions::NOHANG);
        if let Ok(Some(_)) = reaped {
            sessions.push(session);
        }
    }
    sessions
}

/// Finds the processes that have a proof of descent, including zombies, and updates the command's known groups. Also
/// returns false if a process that may belong to the command was unreadable.
pub(super) fn search(command: &mut CommandProcesses) -> (Vec<Process>, bool) {
    let mut search = Search::begin(command);

    // Each new descendant is a proof for its children, its group and its session, so repeat until a round adds none.
    for round in 0_usize.. {
        search.read_candidates(command);
        // Do this after each read, because a process can be orphaned during the search.
        if let Some(adoption) = &command.adoption
            && round < ORPHAN_CHECKS_MAX
        {
            search.read_orphans(adoption, command.group);
        }

        let count_before = search.descendants.len();
        search.accept_candidates(command.group);
        if search.descendants.len() == count_before {
            break;
        }
    }

    command.known_groups = search.groups_to_remember();
    (search.descendants, search.is_complete)
}

/// The state of one [`search`]. A process moves from `unread` through `candidates` to `descendants`.
struct Search {
    /// This process's session, in which the command was started.
    own_session: Option<Pid>,
    /// The host's processes whose status has not been read yet, each with its session.
    unread: Vec<(Pid, Option<Pid>)>,
    candidates: Vec<Candidate>,
    descendants: Vec<Process>,
    descendant_ids: HashSet<Pid>,
    /// The groups and sessions created by the command's processes.
    known_groups: HashMap<Pid, GroupId>,
    /// False if a process that may belong to the command was unreadable.
    is_complete: bool,
}

/// A process that may belong to the command.
struct Candidate {
    process: Process,
    /// Whether its run id or its adoption has already proved its descent.
    is_proven: bool,
}

impl Search {
    /// Lists the host's processes, and carries over the groups from earlier searches.
    fn begin(command: &CommandProcesses) -> Self {
        let own_session = session_of(getpid());
        let all = process::all();
        let is_complete = all.is_ok();
        let unread = all.unwrap_or_default().into_iter().map(|id| (id, session_of(id))).collect();
        let valid_groups = command.known_groups.iter().filter(|group| !is_reused(group));
        Search {
            own_session,
            unread,
            candidates: Vec::new(),
            descendants: Vec::new(),
            descendant_ids: HashSet::new(),
            known_groups: valid_groups.map(|group| (group.id, *group)).collect(),
            is_complete,
        }
    }

    /// Whether one of the command's processes created this group or session.
    fn is_known(&self, group_or_session: Option<Pid>) -> bool {
        group_or_session.is_some_and(|id| self.known_groups.contains_key(&id))
    }

    /// Reads the unread processes that could belong to the command, given the sessions known so far.
    fn read_candidates(&mut self, command: &CommandProcesses) {
        for (id, session) in mem::take(&mut self.unread) {
            // Another session can only join through the leader that created it, so its other processes can wait. This
            // saves reading most of the processes on a large host.
            let is_session_leader = session == Some(id);
            if session == self.own_session || is_session_leader || self.is_known(session) {
                self.read_candidate(id, session, command);
            } else {
                self.unread.push((id, session));
            }
        }
    }

    /// Adds one process to the candidates, unless it is gone or unreadable.
    fn read_candidate(&mut self, id: Pid, session: Option<Pid>, command: &CommandProcesses) {
        let process = match Process::read(id) {
            Ok(Some(process)) => process,
            Ok(None) => return,
            // The `hidepid` option of `/proc` hides other users' processes. Most of them do not matter.
            Err(error) if is_denied(&error) && !self.runs_in_group_of(command, id, session) => return,
            Err(_) => {
                self.is_complete = false;
                return;
            }
        };

        // The run id only counts as a proof in `lockctl`'s own session.
        let mut has_run_id = false;
        if session == self.own_session {
            match variables(id) {
                Ok(variables) => has_run_id = inner_run_ids(&variables, &command.run_id).is_some(),
                Err(_) => self.is_complete = false,
            }
        }
        self.candidates.push(Candidate { process, is_proven: has_run_id });
    }

    /// Whether the process may still be running in the command's group or in one of its sessions. This does not need
    /// `/proc`.
    fn runs_in_group_of(&self, command: &CommandProcesses, id: Pid, session: Option<Pid>) -> bool {
        if child_has_exited(id) == Some(true) {
            return false;
        }
        self.is_known(session) || group_of(id) == Some(command.group)
    }

    /// Adds the orphans that `lockctl` has adopted from the command to the candidates.
    fn read_orphans(&mut self, adoption: &Adoption, first: Pid) {
        let Ok(children) = own_children() else {
            self.is_complete = false;
            return;
        };
        for id in children {
            if !self.descendant_ids.contains(&id)
                && let Ok(Some(process)) = Process::read(id)
                && is_adopted(&process, adoption, first)
            {
                self.candidates.push(Candidate { process, is_proven: true });
            }
        }
    }

    /// Moves the candidates that have a proof to the descendants. The others may get one in a later round.
    fn accept_candidates(&mut self, command_group: Pid) {
        for candidate in mem::take(&mut self.candidates) {
            if self.has_proof_of_descent(&candidate, command_group) {
                self.add_descendant(candidate.process);
            } else {
                self.candidates.push(candidate);
            }
        }
    }

    fn has_proof_of_descent(&self, candidate: &Candidate, command_group: Pid) -> bool {
        let process = &candidate.process;
        candidate.is_proven
            || process.group == Some(command_group)
            || process.parent.is_some_and(|parent| self.descendant_ids.contains(&parent))
            || self.is_known(process.group)
            || self.is_known(process.session)
    }

    /// Records one of the command's processes, along with its session and the group that it leads.
    fn add_descendant(&mut self, process: Process) {
        // An orphan can become a candidate twice: from the list of all processes, and as a child of `lockctl`.
        let is_new = self.descendant_ids.insert(process.id);
        if !is_new {
            return;
        }

        if let Some(group) = process.own_group() {
            self.known_groups.insert(group.id, group);
        }
        // `lockctl`'s own session proves nothing, because the caller's processes are in it too.
        if let Some(id) = process.session
            && process.session != self.own_session
        {
            self.known_groups.entry(id).or_insert(GroupId { id, started: 0 });
        }
        self.descendants.push(process);
    }

    /// The groups and sessions that the next search starts with, sorted by id.
    fn groups_to_remember(&self) -> Vec<GroupId> {
        let mut groups: Vec<GroupId> = self.known_groups.values().copied().collect();
        // The kernel can reuse the id of an empty group or session, but only a complete search proves that one is
        // empty.
        if self.is_complete {
            let used: HashSet<Pid> = self.descendants.iter().flat_map(|it| [it.group, it.session]).flatten().collect();
            groups.retain(|group| used.contains(&group.id));
        }
        groups.sort_by_key(|group| group.id.as_raw_pid());
        groups
    }
}

/// Whether the kernel has reused this group's id for a later process.
fn is_reused(group: &GroupId) -> bool {
    let Ok(Some(process)) = Process::read(group.id) else { return false };
    process.started != group.started
}

/// Whether this child of `lockctl` belongs to the command by adoption. `first` is the command's first process.
fn is_adopted(child: &Process, adoption: &Adoption, first: Pid) -> bool {
    let is_foreign = has_foreign_origin(child, adoption, first);
    // `lockctl` cannot kill another user's daemon, which would therefore keep the lock forever.
    child.id != adoption.watchdog && child.can_be_signalled() && !is_foreign
}

/// Whether this child of `lockctl` comes from outside the command, for example from the calling shell.
fn has_foreign_origin(child: &Process, adoption: &Adoption, first: Pid) -> bool {
    let command_started = match Process::read(first) {
        Ok(Some(first)) => first.started,
        Ok(None) | Err(_) => 0,
    };
    let other_session = if child.session == session_of(getpid()) { None } else { child.session };

    // The command has its own group, so `lockctl`'s group only contains the caller's processes.
    if child.group == group_of(getpid()) {
        return true;
    }
    // A foreign process can leave orphans too. We recognize them by the leader of their group or session.
    let child_and_leaders = [Some(child.id), child.group, other_session];
    child_and_leaders.into_iter().flatten().any(|id| is_foreign(id, adoption, command_started))
}

/// Whether this process cannot be a descendant of the command, because it is older or comes from another PID namespace.
/// `command_started` is the first process's start time in ticks, or 0 if that is unreadable.
fn is_foreign(id: Pid, adoption: &Adoption, command_started: u64) -> bool {
    let is_inherited = adoption.inherited.contains(&id);
    let Ok(Some(process)) = Process::read(id) else { return is_inherited };

    // A process without a parent has entered this PID namespace from outside, as with `docker exec`.
    if process.parent.is_none() {
        return true;
    }
    // Start times are coarse, so if they are equal we cannot tell which process is older.
    if command_started == 0 || process.started == command_started {
        return is_inherited;
    }
    process.started < command_started
}

/// A process's environment. It is empty for another user's process.
pub(super) fn variables(process: Pid) -> io::Result<Vec<u8>> {
    match process::file(process, "environ") {
        Err(error) if is_denied(&error) => Ok(Vec::new()),
        variables => Ok(variables?.unwrap_or_default()),
    }
}

fn is_denied(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied
}

/// The ids of the nested runs that follow this run id, or `None` if the variables do not contain it. Each variable is
/// NUL-terminated.
pub(super) fn inner_run_ids<'a>(variables: &'a [u8], run_id: &str) -> Option<&'a str> {
    let mut variables = variables.split(|byte| *byte == 0).filter_map(|variable| std::str::from_utf8(variable).ok());
    let run_ids = variables.find_map(|variable| variable.strip_prefix(RUN_ID)?.strip_prefix('='))?;
    run_ids.strip_prefix(run_id).filter(|inner| inner.is_empty() || inner.starts_with(','))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_id_is_found_in_the_environment_of_a_run_and_of_its_nested_runs() {
        let has_id = |variables: &[u8], run_id: &str| inner_run_ids(variables, run_id).is_some();
        assert_eq!(inner_run_ids(b"LOCKCTL_RUN=7.1,8.2\0", "7.1"), Some(",8.2"));
        assert!(has_id(b"A=1\0LOCKCTL_RUN=7.1\0B=2\0", "7.1"));
        assert!(has_id(b"LOCKCTL_RUN=7.1,8.2\0", "7.1") && has_id(b"LOCKCTL_RUN=7.1,8.2\0", "7.1,8.2"));
        assert!(!has_id(b"LOCKCTL_RUN=7.1\0", "7.1,8.2"), "the run around it");
        assert!(!has_id(b"LOCKCTL_RUN=7.12\0", "7.1") && !has_id(b"XLOCKCTL_RUN=7.1\0", "7.1") && !has_id(b"", "7.1"));
    }
}
