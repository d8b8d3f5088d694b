//! Containers' PID namespaces, each of which is identified by its inode number.

use std::fs;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::LazyLock;

use rustix::process::Pid;

/// The inode number of the host's PID namespace, which the kernel defines as `PROC_PID_INIT_INO`.
const HOST_NAMESPACE_INODE: u64 = 0xEFFF_FFFC;

/// This process's PID namespace, or `None` on the host.
pub(crate) fn pid_namespace() -> Option<u64> {
    let target = fs::read_link("/proc/self/ns/pid").ok()?;
    let inode = target.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
    if inode == HOST_NAMESPACE_INODE { None } else { Some(inode) }
}

/// False if the process is in our PID namespace, is gone, or belongs to another user.
pub(super) fn may_be_in_other_pid_namespace(process: Pid) -> bool {
    static OWN: LazyLock<Option<PathBuf>> = LazyLock::new(|| fs::read_link("/proc/self/ns/pid").ok());
    match fs::read_link(format!("/proc/{process}/ns/pid")) {
        Ok(namespace) => Some(namespace) != *OWN,
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::PermissionDenied),
    }
}
