//! Tells the process that started another one from a process that merely adopted it.
//!
//! When a parent exits, the kernel hands its children to PID 1 or to a subreaper such as `systemd --user`. That process
//! knows nothing of their locks and may never exit, so it must not become an owner. The kernel keeps no record of an
//! adoption, so we look for something that the child cannot have inherited from its current parent.

use rustix::process::Pid;

use crate::platform::processes::{Process, Processes};

/// The parent of a process, unless it is evidently not the program that started the process.
pub(crate) fn real_parent(pid: Pid, all: &impl Processes) -> Option<Pid> {
    let child = all.process(pid);
    let parent_pid = child.parent?;
    let parent = all.process(parent_pid);
    if child.is_fork {
        return is_copy(&child, &parent).then_some(parent_pid);
    }

    // A process stays in the session of its parent unless it starts its own. A hidden parent shows no session.
    let has_inherited_session = child.session != Some(pid);
    if has_inherited_session && parent.is_running && child.session != parent.session {
        return None;
    }
    Some(parent_pid)
}

fn is_copy(fork: &Process, parent: &Process) -> bool {
    match (fork.layout, parent.layout) {
        (Some(of_fork), Some(of_parent)) => of_fork == of_parent,
        // This is less exact, because unrelated shells can have equal arguments, and zsh can overwrite its own.
        _ => fork.arguments == parent.arguments,
    }
}
