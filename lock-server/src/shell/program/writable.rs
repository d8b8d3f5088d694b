//! `check-config` warnings about directories that a member cannot write to.
//!
//! They are not errors, because the member may run as another user, on another host or under another unit.

use std::path::{Path, PathBuf};

use rsm::{Durability, NodeSettings};
use rustix::fs::{Access, access};

/// systemd creates this directory, and gives it to the unit's user.
const STATE_DIR: &str = "/var/lib/plumeria";
/// The directories under which `contrib/systemd/plumeria.service` can write.
const UNIT_DIRS: [&str; 4] = [STATE_DIR, "/srv", "/mnt", "/dev/shm"];

/// Returns a line for each directory that the packaged unit or this user cannot write to.
pub(super) fn warnings(node: &NodeSettings) -> String {
    let memory = (node.durability == Durability::Ring).then_some(("memory-dir", &node.memory_dir, "/dev/shm"));
    let mut lines = String::new();
    for (key, dir, advised) in [("data-dir", &node.data_dir, "/srv or /mnt")].into_iter().chain(memory) {
        let real = resolved(dir);
        let at = dir.display();
        if !UNIT_DIRS.iter().any(|allowed| real.starts_with(resolved(Path::new(allowed)))) {
            lines += &format!(
                "warning     the packaged plumeria.service cannot write to the {key} {at}; if you use that unit, add \
                 the directory to its ReadWritePaths, or choose one below {advised}\n"
            );
        }
        if let Some(existing) = real.ancestors().find(|path| path.exists())
            && !dir.starts_with(STATE_DIR)
            && let Err(error) = access(existing, Access::WRITE_OK | Access::EXEC_OK)
        {
            lines += &format!(
                "warning     this user cannot write to the {key} {at}: {error}; make sure that the user who runs the \
                 member owns the directory\n"
            );
        }
    }
    lines
}

/// The absolute path with symbolic links resolved. Its trailing components need not exist.
fn resolved(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    let resolve = |start: &Path| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?));
    path.ancestors().find_map(resolve).unwrap_or(path)
}
