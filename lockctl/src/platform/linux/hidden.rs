//! Finds the processes of a command that are hidden by the `hidepid` option of `/proc`, such as another user's.
//!
//! The kernel still lists such a process as a child of a visible one. Its own children are unknown, so a command with a
//! hidden process cannot be paused. Only two proofs of descent apply (see `run/core/mod.rs`): parent and adoption.

use std::collections::HashSet;
use std::fs;
use std::sync::LazyLock;

use rustix::process::{Pid, geteuid, getpid};

use super::process::{self, child_has_exited, session_of};
use crate::platform::command_processes::{Adoption, CommandProcesses, Process, group_of};

pub(super) static HAS_HIDEPID: LazyLock<bool> = LazyLock::new(|| {
    let hides = |mount: &str| mount.contains(" /proc proc ") && mount.contains("hidepid=");
    fs::read("/proc/self/mounts").map_or(true, |mounts| String::from_utf8_lossy(&mounts).lines().any(hides))
});

/// Whether hidden processes can exist without [`below`] noticing.
pub(super) fn are_undetectable() -> bool {
    *HAS_HIDEPID && !process::lists_children() && !geteuid().is_root()
}

/// The hidden children of the command's `visible` processes, and the hidden children of `lockctl` that belong to the
/// command. The watchdog, which has no [`Adoption`], finds none.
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

/// What system calls reveal about a hidden process. Returns `None` if the process is visible or gone.
fn describe_hidden(id: Pid, parent: Pid) -> Option<Process> {
    if let Ok(Some(_)) = Process::read(id) {
        return None;
    }
    let group = group_of(id)?;
    Some(Process { parent: Some(parent), group: Some(group), session: session_of(id), ..Process::named(id, "hidden") })
}

/// Whether this hidden child of `lockctl` belongs to the command and has not exited.
fn runs_for_command(child: &Process, lockctl: Pid, adoption: &Adoption) -> bool {
    // The inherited children and `lockctl`'s own group come from its caller.
    let is_foreign =
        child.id == adoption.watchdog || adoption.inherited.contains(&child.id) || child.group == group_of(lockctl);
    // `lockctl` cannot kill such a daemon, which would therefore keep the lock forever.
    let is_daemon_of_other_user = child.session != session_of(lockctl) && !child.can_be_signalled();
    !is_foreign && !is_daemon_of_other_user && child_has_exited(child.id) == Some(false)
}
