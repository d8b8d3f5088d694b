//! The privileges that a file loses when it is modified, and the attributes that a caller may see.
//!
//! The kernel applies most of these rules itself, but not for direct I/O writes, or for a set-group-id bit without
//! group execute permission.

use std::fs;

use daemon::procfs::Status;

use crate::model::inode::Inode;

/// The extended attribute that holds an executable's capabilities. Any write removes it.
pub(crate) const CAPABILITIES: &[u8] = b"security.capability";
/// The capability to keep the set-user-id and set-group-id bits, from `linux/capability.h`.
const CAP_FSETID: u32 = 4;
/// The capability to see `trusted.*` attributes.
const CAP_SYS_ADMIN: u32 = 21;

/// The thread that made a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The thread's id, or 0 if it is outside the mount's PID namespace.
    pub(crate) pid: u32,
}

impl Caller {
    /// A file's mode after a write by this caller, who lacks `CAP_FSETID`.
    pub(crate) fn mode_after_write(self, inode: &Inode) -> u32 {
        let group = if inode.mode & libc::S_IXGRP != 0 { libc::S_ISGID } else { 0 };
        self.mode_after_change(inode) & !libc::S_ISUID & !group
    }

    /// A file's mode after this caller has changed its size or owner.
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

    /// Whether the caller has a capability in the mount's user namespace. If the thread cannot be inspected, only root
    /// is assumed to have it.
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
