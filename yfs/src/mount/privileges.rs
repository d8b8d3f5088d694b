//! What a change of a file takes away from it, and what a caller may see.
//!
//! The kernel applies most of these rules itself. It leaves out those for writes with direct I/O, and
//! those for a set-group-id bit without the group's permission to execute.

use std::fs;

use daemon::procfs::Status;

use crate::model::inode::Inode;

/// The extended attribute with the capabilities of a program. Each write removes it.
pub(crate) const CAPABILITIES: &[u8] = b"security.capability";
/// Number of the capability to keep the set-user-id and set-group-id bits, from `linux/capability.h`.
const CAP_FSETID: u32 = 4;
/// Number of the capability to see the attributes `trusted.*`.
const CAP_SYS_ADMIN: u32 = 21;

/// The thread that has made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// Id of the thread. 0 if it is not in the PID namespace of the mount.
    pub(crate) pid: u32,
}

impl Caller {
    /// The mode of a file after a write of this caller, who lacks `CAP_FSETID`.
    pub(crate) fn mode_after_write(self, inode: &Inode) -> u32 {
        let group = if inode.mode & libc::S_IXGRP != 0 { libc::S_ISGID } else { 0 };
        self.mode_after_change(inode) & !libc::S_ISUID & !group
    }

    /// The mode of a file after this caller has changed its size or its owner.
    pub(crate) fn mode_after_change(self, inode: &Inode) -> u32 {
        let has_bit = inode.mode & libc::S_ISGID != 0 && !inode.is_directory();
        let loses_bit = has_bit && !self.is_in_group(inode.gid) && !self.is_capable(CAP_FSETID);
        if loses_bit { inode.mode & !libc::S_ISGID } else { inode.mode }
    }

    /// Removes the names of extended attributes that the caller must not see.
    pub(crate) fn hide_attributes(self, names: &mut Vec<bytes::Bytes>) {
        let is_trusted = |name: &bytes::Bytes| name.starts_with(b"trusted.");
        if names.iter().any(is_trusted) && !self.is_capable(CAP_SYS_ADMIN) {
            names.retain(|name| !is_trusted(name));
        }
    }

    fn is_in_group(self, gid: u32) -> bool {
        let has_group = |groups: &str| groups.split_whitespace().any(|group| group.parse() == Ok(gid));
        self.gid == gid || self.status().is_some_and(|status| status.field("Groups").is_some_and(has_group))
    }

    /// Whether the caller has a capability in the user namespace of the mount. If the thread cannot be
    /// inspected, only root has it.
    fn is_capable(self, capability: u32) -> bool {
        let Some(set) = self.status().and_then(|status| status.mask("CapEff")) else {
            return self.uid == 0;
        };
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/user")).ok();
        set >> capability & 1 == 1
            && namespace(&self.pid.to_string()).map_or(self.uid == 0, |own| Some(own) == namespace("self"))
    }

    /// Requests contain neither capabilities nor supplementary groups.
    fn status(self) -> Option<Status> {
        Status::read(self.pid).ok()
    }
}
