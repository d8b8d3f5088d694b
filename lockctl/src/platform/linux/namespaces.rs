//! The PID namespaces of containers. Each is identified by its inode number.

use std::fs;

/// The inode number of the host's PID namespace, which the kernel defines as `PROC_PID_INIT_INO`.
const HOST: u64 = 0xEFFF_FFFC;

/// The PID namespace of this process, or `None` on the host.
pub(crate) fn pid_namespace() -> Option<u64> {
    let target = fs::read_link("/proc/self/ns/pid").ok()?;
    let inode = target.to_str()?.strip_prefix("pid:[")?.strip_suffix(']')?.parse().ok()?;
    if inode == HOST { None } else { Some(inode) }
}
