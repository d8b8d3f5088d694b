//! Keeps a crashed mount's jobs from carrying on through the next mount at the same directory.
//!
//! A mount's locks die with its process, but their holders keep running, and their paths now lead to the new mount. So
//! **a mount treats a dead predecessor's write locks as if it had lost them itself**, for as long as a process has the
//! locked file open on the old mount; see `losses.rs` for `flock`, and `handles.rs` for `fcntl`.
//!
//! The kernel does not list a FUSE file system's locks, and the store cannot look them up by mount, so each mount keeps
//! a *lock list* in [`LOCK_LISTS_DIR`], and holds a lock on that list while it runs. A list describes running
//! processes, so it need not survive a reboot. A mount can only find holders in its own PID namespace.

use std::collections::HashMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, makedev};
use rustix::io::Errno;
use xxhash_rust::xxh3::xxh3_64;

use super::file_locks::Range;
use super::handles::{BarredProcess, HandleId};
use super::keeper::Mount;
use crate::model::inode::Ino;
use crate::model::ranges::Kind;

/// The directory that holds all lock lists. Their names have the form `MOUNT_POINT-DEVICE-RANDOM`, in hexadecimal.
const LOCK_LISTS_DIR: &str = "/run/yfs-mounts";
/// Interval between checks of the predecessors and their holders.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An inode number that no file has. It marks free slots in a list, and the handles that represent inherited locks.
const NO_FILE: Ino = Ino(0);

/// The write locks that processes on this mount believe they hold, including lost ones.
#[derive(Debug, Default)]
pub(super) struct LockList {
    /// `None` before the file system is mounted, or if the list cannot be created.
    file: Option<(File, PathBuf)>,
    by_file: HashMap<Ino, Vec<(Range, u64)>>,
    /// Each lock has a slot, so that a change takes one small write.
    slot_count: u64,
    free_slots: Vec<u64>,
}

/// An entry in a lock list.
#[derive(Clone, Copy, Debug)]
struct WriteLock {
    ino: Ino,
    pid: u32,
    kind: Kind,
}

/// An earlier mount at the same directory, whose process may still be running.
#[derive(Debug)]
struct Predecessor {
    list: File,
    path: PathBuf,
    device: u64,
}

/// A descriptor for a locked file on a dead mount.
#[derive(Debug)]
struct Holder {
    pid: u32,
    /// Its link in `/proc`.
    link: PathBuf,
}

/// A dead mount's lock, and the handle that represents it on this mount.
#[derive(Debug)]
struct Inherited {
    lock: WriteLock,
    holder: Holder,
    handle: HandleId,
}

impl Mount {
    /// Inherits the write locks of dead mounts at a directory, and watches their holders in the background. This
    /// blocks, and must be called before the mount serves its first request.
    pub(crate) fn inherit_locks(self: &Arc<Self>, directory: &Path) {
        let own = mount_point_id(directory);
        for entry in fs::read_dir(LOCK_LISTS_DIR).into_iter().flatten().flatten() {
            let Some((mount_point, predecessor)) = Predecessor::open(entry.path()) else { continue };
            if mount_point != own {
                predecessor.remove_if_unused();
                continue;
            }
            let inherited = predecessor.locks_if_dead().map(|locks| self.inherit(&predecessor, locks));
            let mount = Arc::clone(self);
            drop(std::thread::spawn(move || mount.watch(&predecessor, inherited)));
        }
    }

    /// Creates this mount's lock list, once it is mounted at a directory but before it serves requests.
    pub(crate) fn start_lock_list(&self, directory: &Path) {
        match create_list(directory) {
            Ok(file) => self.lock_list.lock().file = Some(file),
            Err(error) => tracing::warn!(
                "cannot create a file in {LOCK_LISTS_DIR}: {error}; if this mount crashes, stop the processes that held file \
                 locks before you mount again"
            ),
        }
    }

    /// Updates the lock list after a process has locked or unlocked a range.
    pub(super) fn update_lock_list(&self, ino: Ino, range: Range) {
        let mut list = self.lock_list.lock();
        if self.lock_owners.lock().has_write_lock(ino, range) {
            list.add(ino, range);
        } else {
            list.remove(ino, |listed| listed.kind == range.kind && listed.owner == range.owner);
        }
    }

    /// Treats each of these locks as lost, if its file is still open.
    fn inherit(&self, predecessor: &Predecessor, locks: Vec<WriteLock>) -> Vec<Inherited> {
        let mut inherited = Vec::new();
        for lock in locks {
            let Some(holder) = predecessor.find_holder(lock) else { continue };
            let handle = self.handles.open(NO_FILE, false);
            let pid = holder.pid;
            let path = holder.path();
            if lock.kind == Kind::File {
                self.losses.add_inherited_flock(handle, &path, pid);
            } else {
                self.handles.bar_process(BarredProcess { ino: NO_FILE, handle, owner: 0, pid });
                tracing::error!(
                    "process {pid} lost a write lock when the previous mount ended, so it cannot access any file on \
                     this mount until it closes {path}"
                );
            }
            inherited.push(Inherited { lock, holder, handle });
        }
        inherited
    }

    /// Clears each inherited loss when its file is closed. `inherited` is `None` if the predecessor was still running,
    /// which it can be for a long time after a lazy unmount.
    fn watch(&self, predecessor: &Predecessor, mut inherited: Option<Vec<Inherited>>) {
        while !inherited.as_ref().is_some_and(Vec::is_empty) {
            std::thread::sleep(POLL_INTERVAL);
            match &mut inherited {
                None => inherited = predecessor.locks_if_dead().map(|locks| self.inherit(predecessor, locks)),
                Some(all) => all.retain_mut(|inherited| self.keep_if_held(predecessor, inherited)),
            }
        }
        fs::remove_file(&predecessor.path).unwrap_or_default();
    }

    fn keep_if_held(&self, predecessor: &Predecessor, inherited: &mut Inherited) -> bool {
        if predecessor.is_locked_file(&inherited.holder.link, inherited.lock) {
            return true;
        }
        // A child may have inherited the descriptor.
        if let Some(holder) = predecessor.find_holder(inherited.lock) {
            inherited.holder = holder;
            return true;
        }
        self.handles.release(inherited.handle);
        false
    }
}

impl LockList {
    /// Called when the kernel has released a handle.
    pub(super) fn release(&mut self, ino: Ino, handle: HandleId) {
        self.remove(ino, |listed| listed.handle == handle);
    }

    /// Called when the mount stops. The list is only kept if a successor needs it.
    pub(super) fn close(&mut self) {
        if self.by_file.is_empty()
            && let Some((_, path)) = self.file.take()
        {
            fs::remove_file(path).unwrap_or_default();
        }
    }

    fn add(&mut self, ino: Ino, range: Range) {
        let locks = self.by_file.entry(ino).or_default();
        if let Some((listed, _)) = locks.iter_mut().find(|(it, _)| it.kind == range.kind && it.owner == range.owner) {
            listed.handle = range.handle;
            return;
        }
        let slot = self.free_slots.pop().unwrap_or(self.slot_count);
        self.slot_count = self.slot_count.max(slot + 1);
        locks.push((range, slot));
        self.write(slot, WriteLock { ino, pid: range.pid, kind: range.kind }.encode());
    }

    fn remove(&mut self, ino: Ino, is_removed: impl Fn(&Range) -> bool) {
        let Some(locks) = self.by_file.get_mut(&ino) else { return };
        let slots: Vec<u64> = locks.extract_if(.., |(range, _)| is_removed(range)).map(|(_, slot)| slot).collect();
        if locks.is_empty() {
            self.by_file.remove(&ino);
        }
        for slot in slots {
            self.write(slot, [0; WriteLock::BYTES]);
            self.free_slots.push(slot);
        }
    }

    fn write(&mut self, slot: u64, entry: [u8; WriteLock::BYTES]) {
        let Some((file, path)) = &self.file else { return };
        if let Err(error) = file.write_all_at(&entry, slot * WriteLock::BYTES as u64) {
            tracing::warn!(
                "cannot write {}: {error}; if this mount crashes, stop the processes that held file locks before you \
                 mount again",
                path.display()
            );
            // An outdated list could make the next mount reject processes that hold no lock.
            fs::remove_file(path).unwrap_or_default();
            self.file = None;
        }
    }
}

impl WriteLock {
    const BYTES: usize = 16;

    fn encode(self) -> [u8; WriteLock::BYTES] {
        let is_flock = self.kind == Kind::File;
        (u128::from(self.ino.0) | u128::from(self.pid) << 64 | u128::from(is_flock) << 96).to_le_bytes()
    }

    /// Returns `None` for a free slot.
    fn decode(entry: [u8; WriteLock::BYTES]) -> Option<WriteLock> {
        let bits = u128::from_le_bytes(entry);
        let kind = if bits >> 96 == 1 { Kind::File } else { Kind::Range };
        Some(WriteLock { ino: Ino(bits as u64), pid: (bits >> 64) as u32, kind }).filter(|lock| lock.ino != NO_FILE)
    }
}

impl Predecessor {
    /// Opens a lock list. Also returns the id of its mount point.
    fn open(path: PathBuf) -> Option<(u64, Predecessor)> {
        let name = path.file_name()?.to_str()?;
        let numbers: Option<Vec<u64>> = name.split('-').map(|part| u64::from_str_radix(part, 16).ok()).collect();
        let [mount_point, device, _] = numbers?[..] else { return None };
        Some((mount_point, Predecessor { list: File::open(&path).ok()?, path, device }))
    }

    /// Returns the listed locks, or `None` while the mount's process is running. Only the first successful call reads
    /// the list.
    fn locks_if_dead(&self) -> Option<Vec<WriteLock>> {
        self.list.try_lock_shared().ok()?;
        let mut bytes = Vec::new();
        (&self.list).read_to_end(&mut bytes).unwrap_or_default();
        Some(bytes.as_chunks().0.iter().copied().filter_map(WriteLock::decode).collect())
    }

    /// Removes the list if no mount will need it, since its own mount point may never be used again.
    fn remove_if_unused(&self) {
        if self.locks_if_dead().is_some_and(|locks| locks.into_iter().all(|lock| self.find_holder(lock).is_none())) {
            fs::remove_file(&self.path).unwrap_or_default();
        }
    }

    /// Finds a descriptor that keeps a lock in use. Children share an `flock` lock, so any process could have it.
    fn find_holder(&self, lock: WriteLock) -> Option<Holder> {
        let in_process = |pid: u32| {
            let mut links = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten().map(|entry| entry.path());
            links.find(|link| self.is_locked_file(link, lock)).map(|link| Holder { pid, link })
        };
        if lock.kind == Kind::Range {
            return in_process(lock.pid);
        }
        let pids = fs::read_dir("/proc").ok()?.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        // The process that took the lock is the most useful one to name in the log.
        std::iter::once(lock.pid).chain(pids).find_map(in_process)
    }

    /// Whether a link in `/proc` points to the file of a lock on this dead mount.
    fn is_locked_file(&self, link: &Path, lock: WriteLock) -> bool {
        let Ok(found) = cached_attributes(link) else { return false };
        // As with a lock lost in an outage, `flock` on an unlinked file does not keep any job out.
        let excludes = lock.kind == Kind::Range || found.stx_nlink > 0;
        // Another file system can get the same device number once the dead mount's last file is closed.
        let is_dead = || matches!(rustix::fs::statfs(link), Err(Errno::NOTCONN));
        device_of(&found) == self.device && found.stx_ino == lock.ino.0 && excludes && is_dead()
    }
}

impl Holder {
    /// The file's path. After a lazy unmount, it is relative to the old mount's root.
    fn path(&self) -> String {
        let target = fs::read_link(&self.link).unwrap_or_default();
        // The kernel shows a name as deleted after a failed lookup.
        target.to_string_lossy().trim_end_matches(" (deleted)").replace('\n', "\\n")
    }
}

/// Creates and locks the list for the file system that is mounted at a directory.
fn create_list(directory: &Path) -> io::Result<(File, PathBuf)> {
    let device = device_of(&cached_attributes(directory)?);
    let name = format!("{:x}-{device:x}-{:x}", mount_point_id(directory), rand::random::<u64>());
    let path = Path::new(LOCK_LISTS_DIR).join(name);
    DirBuilder::new().recursive(true).mode(0o700).create(LOCK_LISTS_DIR)?;
    // Other mounts remove lists that they find unlocked, but ignore this temporary name.
    let new = path.with_extension("new");
    let file = File::create_new(&new)?;
    file.lock()?;
    fs::rename(new, &path)?;
    Ok((file, path))
}

fn mount_point_id(directory: &Path) -> u64 {
    xxh3_64(directory.as_os_str().as_bytes())
}

/// What the kernel knows about a file without asking its file system, which may be dead or unresponsive.
fn cached_attributes(path: &Path) -> Result<Statx, Errno> {
    rustix::fs::statx(CWD, path, AtFlags::STATX_DONT_SYNC, StatxFlags::INO | StatxFlags::NLINK)
}

fn device_of(found: &Statx) -> u64 {
    makedev(found.stx_dev_major, found.stx_dev_minor)
}
