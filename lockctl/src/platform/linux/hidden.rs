//! The processes of a command that the option `hidepid` of `/proc` hides, such as those of another user.
//!
//! The kernel still lists such a process as a child of a visible one. Its own children are unknown, so a command with a
//! hidden process cannot be paused. Only two proofs of descent apply (see `run/core/mod.rs`): parent and adoption.

use std::collections::HashSet;
use std::fs;
use std::sync::LazyLock;

use rustix::process::{Pid, geteuid, getpid};

use super::process::{self, child_has_ended, session_of};
use crate::platform::command_processes::{Adoption, CommandProcesses, Process, group_of};

pub(super) static HAS_HIDEPID: LazyLock<bool> = LazyLock::new(|| {
    let hides = |mount: &str| mount.contains(" /proc proc ") && mount.contains("hidepid=");
    fs::read("/proc/self/mounts").map_or(true, |mounts| String::from_utf8_lossy(&mounts).lines().any(hides))
});

/// Whether [`below`] can miss the existence of hidden processes.
pub(super) fn are_undetectable() -> bool {
    *HAS_HIDEPID && !process::lists_children() && !geteuid().is_root()
}

/// The hidden children of the `visible` processes of the command, and the hidden children of `lockctl` that belong to
/// the command. The watchdog, which has no [`Adoption`], finds none.
pub(super) fn below(visible: &[Process], command: &CommandProcesses) -> Vec<Process> {
    let Some(adoption) = &command.adoption else { return Vec::new() };
    if !*HAS_HIDEPID {
        return Vec::new();
    }
    let lockctl = getpid();
    let visible_ids: HashSet<Pid> = visible.iter().map(|process| process.id).collect();

    let mut found = Vec::new();
    for &parent in &visible_ids {
        found.extend(hidden_children(parent, &visible_ids));
    }
    found.extend(hidden_children(lockctl, &visible_ids).filter(|child| runs_for_command(child, lockctl, adoption)));
    found
}

fn hidden_children(parent: Pid, visible_ids: &HashSet<Pid>) -> impl Iterator<Item = Process> {
    let unknown = process::children(parent).into_iter().filter(|id| !visible_ids.contains(id));
    unknown.filter_map(move |id| describe_hidden(id, parent))
}

/// What system calls show of a hidden process. Returns `None` if the process is visible or gone.
fn describe_hidden(id: Pid, parent: Pid) -> Option<Process> {
    if let Ok(Some(_)) = Process::read(id) {
        return None;
    }
    let group = group_of(id)?;
    Some(Process { parent: Some(parent), group: Some(group), session: session_of(id), ..Process::named(id, "hidden") })
}

/// Whether this hidden child of `lockctl` belongs to the command and has not ended.
fn runs_for_command(child: &Process, lockctl: Pid, adoption: &Adoption) -> bool {
    // The inherited children and the group of `lockctl` come from its caller.
    let is_foreign =
        child.id == adoption.watchdog || adoption.inherited.contains(&child.id) || child.group == group_of(lockctl);
    // `lockctl` cannot end such a daemon, which would therefore keep the lock for ever.
    let is_daemon_of_other_user = child.session != session_of(lockctl) && !child.takes_signals();
    !is_foreign && !is_daemon_of_other_user && child_has_ended(child.id) == Some(false)
}
