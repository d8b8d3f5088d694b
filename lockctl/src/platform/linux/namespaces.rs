//! The PID namespaces of containers. Each is identified by its inode number.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use super::{process, read_lossy, sockets};

/// The inode number of the host's PID namespace, which the kernel defines as `PROC_PID_INIT_INO`.
const HOST: u64 = 0xEFFF_FFFC;

/// The PID namespace of this process, or `None` on the host.
pub(crate) fn pid_namespace() -> Option<u64> {
    namespace_of("self")
}

/// Maps the names of sockets that begin with `prefix` to the PID namespace of the `lockctl` that has them open. Sockets
/// are left out if their process runs on the host, or is not visible from here.
pub(crate) fn namespaces_of_sockets(prefix: &str) -> HashMap<String, u64> {
    let names = sockets::names_by_inode(prefix);
    let mut namespaces = HashMap::new();
    if names.is_empty() {
        return namespaces;
    }
    for pid in process::all().unwrap_or_default() {
        let Some(namespace) = namespace_of(&pid.to_string()) else { continue };
        // Other processes can have many thousands of open files.
        if !read_lossy(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with("lockctl\0")) {
            continue;
        }
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { continue };
        for inode in files.flatten().filter_map(|file| linked_inode(file.path(), "socket")) {
            if let Some(name) = names.get(&inode) {
                namespaces.insert(name.clone(), namespace);
            }
        }
    }
    namespaces
}

fn namespace_of(process: &str) -> Option<u64> {
    linked_inode(format!("/proc/{process}/ns/pid"), "pid").filter(|inode| *inode != HOST)
}

/// Reads a link whose target has the form `KIND:[INODE]`.
fn linked_inode(link: impl AsRef<Path>, kind: &str) -> Option<u64> {
    let target = fs::read_link(link).ok()?;
    target.to_str()?.strip_prefix(kind)?.strip_prefix(":[")?.strip_suffix(']')?.parse().ok()
}
