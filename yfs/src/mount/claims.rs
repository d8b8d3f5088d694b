//! Confines a database that coordinates through shared memory to one mount at a time.
//!
//! SQLite in WAL mode, LMDB, Berkeley DB and TDB map a *coordination file* into all their processes, and expect every
//! process to see changes immediately. Mappings are not that coherent between mounts, so processes on two mounts would
//! overwrite each other's commits.
//!
//! - **K6.** While a mount has a coordination file open for writing, no other mount can open it for writing or lock it
//!   with `fcntl`. If another mount has done so after an outage, the old handles for that file and its database fail
//!   until they are closed.
//!
//! Each writable handle for a coordination file has a *claim*, which is stored among the file locks; see `ranges.rs`. A
//! claim therefore ends with its handle or its mount, and the next session reclaims it like any lock (Y14). A mapping
//! keeps its handle open. Since a claim belongs to the inode, it also covers any names that the file gets later.
//!
//! A read-only handle needs no claim, so a backup neither fails nor locks the application out. SQLite and LMDB lock the
//! file before they map it, so they cannot use such a handle on another mount.
//!
//! FUSE does not report `mmap`, and a rejected page fault kills the process, so the mount recognizes the file by name
//! and rejects the `open`. A TDB database is its own coordination file and can have any name, while other formats also
//! use the `.tdb` extension. The mount therefore recognizes it by its header, and rejects the lock that TDB takes when
//! it opens the file.

use std::time::{Duration, Instant};

use lock_client::Mode;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::file_locks::Range;
use super::handles::HandleId;
use super::held::Held;
use super::loading::ReadAhead;
use super::names::NewFile;
use super::session::{Session, can_write};
use crate::model::inode::{Ino, Inode, Name};
use crate::model::ranges::RangeLock;

/// How long to wait for another mount's claim to end. The kernel only releases a handle after `close` has returned, so
/// a claim can briefly outlive its process.
const CLAIM_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// Delay between attempts during that wait.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Suffix of SQLite's coordination file. The rest of the name is that of the database, which SQLite creates first. If
/// there is no such database, it is an ordinary file.
const SQLITE_SUFFIX: &[u8] = b"-shm";
/// LMDB's coordination file and database, if they have their own directory.
const LMDB_LOCK: &[u8] = b"lock.mdb";
const LMDB_DATA: &[u8] = b"data.mdb";
/// Like [`SQLITE_SUFFIX`], for LMDB with `MDB_NOSUBDIR`. Ordinary lock files have such names too, and must work across
/// mounts, so the file is only claimed once it is mapped, which the mount cannot distinguish from `sendfile`. There
/// need not be a database next to it, because LMDB maps it before creating a new database.
const LMDB_SUFFIX: &[u8] = b"-lock";
/// Prefix of Berkeley DB's region files, which is followed by three digits.
const BERKELEY_PREFIX: &[u8] = b"__db.";
/// The magic bytes at the start of a Samba TDB database.
const TDB_MAGIC: &[u8] = b"TDB file\n\0";

impl Session {
    /// Opens a file. Fails with `BUSY` if that requires a claim and another mount is using the file.
    pub(super) async fn open_file(&self, ino: Ino, can_write: bool) -> Result<HandleId, Errno> {
        // The kernel looks up the name before each `open`, so the last known name is the one being used.
        let entry = self.losses.paths.lock().entry(ino).map(|(dir, name)| (dir, name.clone()));
        let is_coordination_file = match entry {
            Some((dir, name)) if can_write => self.is_coordination_file(dir, &name).await?,
            _ => false,
        };
        let held = self.hold(ino, Mode::Shared).await?;
        if !(is_coordination_file || can_write && is_claimed(&held)) {
            return self.open(&held, can_write);
        }
        drop(held);
        self.open_claimed(&self.hold_for_claim(ino).await?)
    }

    /// Creates and opens a file with these `open` flags; see [`Session::create_or_find`].
    pub(super) async fn open_new(
        &self,
        dir: Ino,
        name: &Name,
        new: NewFile,
        flags: i32,
    ) -> Result<(Ino, Inode, HandleId), Errno> {
        let needs_claim = can_write(flags) && self.is_coordination_file(dir, name).await?;
        let held = self.create_or_find(dir, name, new, flags, needs_claim).await?;
        let handle = if needs_claim { self.open_claimed(&held)? } else { self.open(&held, can_write(flags))? };
        Ok((held.ino(), held.inode(), handle))
    }

    /// Whether a writable handle with this name needs a claim from the start. The caller must not hold any inodes.
    pub(super) async fn is_coordination_file(&self, dir: Ino, name: &Name) -> Result<bool, Errno> {
        if name == LMDB_LOCK || is_berkeley_region(name) {
            return Ok(true);
        }
        let Some(database) = name.strip_suffix(SQLITE_SUFFIX) else { return Ok(false) };
        let held = match self.hold_directory(dir, Mode::Shared).await {
            // An open file can outlive its directory, and be reopened through `/proc`.
            Err(Errno::STALE) => return Ok(false),
            held => held?,
        };
        let entry = self.entry(&held, &name.slice_ref(database)).await?;
        held.check()?;
        Ok(entry.is_some_and(|entry| FileType::from_raw_mode(entry.kind) == FileType::RegularFile))
    }

    /// Opens a file for writing, with a claim. The file must be held exclusively, and have no locks from other mounts.
    fn open_claimed(&self, held: &Held) -> Result<HandleId, Errno> {
        let handle = self.open(held, true)?;
        if let Err(error) = self.add_claim(held, handle) {
            self.handles.release(handle);
            self.open_files.close(held.ino());
            return Err(error);
        }
        Ok(handle)
    }

    /// Called when the kernel reads pages through a handle. Claims the file if its name ends in [`LMDB_SUFFIX`].
    ///
    /// A failure here kills the process with SIGBUS. However, LMDB's first process maps the file under an exclusive
    /// lock, so processes on other mounts fail earlier, when they open or lock it.
    pub(super) async fn claim_if_mapped(&self, ino: Ino, handle: HandleId) -> Result<(), Errno> {
        let has_suffix = self.losses.paths.lock().entry(ino).is_some_and(|(_, name)| name.ends_with(LMDB_SUFFIX));
        if !has_suffix || !self.handles.can_write(handle) || self.lock_owners.lock().has_claim(ino, handle) {
            return Ok(());
        }
        self.add_claim(&self.hold_for_claim(ino).await?, handle)
    }

    /// Called when a handle takes an `fcntl` lock on an exclusively held file. If the file is a TDB database, claims
    /// it, or fails with `BUSY` if another mount has a lock on it.
    pub(super) async fn claim_if_tdb(&self, held: &Held, handle: HandleId) -> Result<(), Errno> {
        if !self.handles.can_write(handle) || self.lock_owners.lock().has_claim(held.ino(), handle) {
            return Ok(());
        }
        let header = match self.read_held(held, 0, TDB_MAGIC.len() as u32, ReadAhead::Off).await {
            // A damaged block must not prevent locking. TDB could not read that header either.
            Err(Errno::IO) => return Ok(()),
            header => header?,
        };
        if header != TDB_MAGIC {
            return Ok(());
        }
        if !self.can_claim(held).await? {
            return Err(self.reject(held.ino()));
        }
        self.add_claim(held, handle)
    }

    /// Claims a file that has just become a TDB database. Its creator took its lock while the file was still empty, and
    /// could otherwise lose the open database to another mount. Copying a database takes no lock, so it gets no claim.
    pub(super) async fn claim_if_new_tdb(&self, ino: Ino, writer: Range, data: &[u8]) {
        let is_creator = data.starts_with(TDB_MAGIC) && self.lock_owners.lock().has_write_lock(ino, writer);
        // The write has succeeded, so it must not fail or be retried. After an error, the next lock claims the file.
        if is_creator && let Ok(held) = self.hold(ino, Mode::Exclusive).await {
            self.claim_if_tdb(&held, writer.handle).await.unwrap_or_default();
        }
    }

    /// Fails with `BUSY` if another mount has claimed an exclusively held file.
    pub(super) async fn check_unclaimed(&self, held: &Held) -> Result<(), Errno> {
        match self.obstacle(held, |ranges| ranges.other_mounts_claim(self.mount)).await? {
            Some(_) => Err(self.reject(held.ino())),
            None => Ok(()),
        }
    }

    /// Fails with `BUSY` if an exclusively held file is a Berkeley DB region that another mount has claimed.
    ///
    /// Recovery replaces the regions, and only notifies their other users through the mapping. Without this check, both
    /// mounts would commit, each with its own regions.
    pub(super) async fn check_region_unclaimed(&self, name: &Name, held: &Held) -> Result<(), Errno> {
        if is_berkeley_region(name) { self.check_unclaimed(held).await } else { Ok(()) }
    }

    /// Makes a database's handles fail, because a claim on its coordination file has ended.
    ///
    /// LMDB's writers only exclude each other through the mapping, so a transaction from before the outage could
    /// otherwise commit, and overwrite those of the other mount.
    pub(super) fn fail_database(&self, coordination_file: Ino) {
        let paths = self.losses.paths.lock();
        let Some((dir, name)) = paths.entry(coordination_file) else { return };
        let Some(database) = database_name(name) else { return };
        let files = paths.inodes_named(dir, database);
        drop(paths);
        for ino in files {
            self.handles.fail_all(ino);
            self.pages.discard(ino);
        }
    }

    /// Holds a file exclusively, as soon as no other mount has a claim or an `fcntl` lock on it.
    async fn hold_for_claim(&self, ino: Ino) -> Result<Held, Errno> {
        let mut busy_since = None;
        loop {
            self.log.wait_for_record_room().await?;
            let held = self.hold(ino, Mode::Exclusive).await?;
            if self.can_claim(&held).await? {
                return Ok(held);
            }

            drop(held);
            if busy_since.get_or_insert_with(Instant::now).elapsed() >= CLAIM_RELEASE_TIMEOUT {
                return Err(self.reject(ino));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether no other mount has a claim or an `fcntl` lock on an exclusively held file.
    async fn can_claim(&self, held: &Held) -> Result<bool, Errno> {
        let claim = RangeLock::claim(self.mount, 0);
        let is_free = self.obstacle(held, |ranges| ranges.conflict(&claim).copied()).await?.is_none();
        held.check().map(|()| is_free)
    }

    /// Logs why a request is rejected, and returns its error. Given `EACCES` or `EROFS`, LMDB would read without
    /// locking.
    fn reject(&self, ino: Ino) -> Errno {
        let path = self.losses.paths.lock().path_of(ino);
        tracing::error!(
            "{path} is in use on another mount; SQLite in WAL mode, LMDB, Berkeley DB and TDB work on only one mount \
             at a time, so close the database there first"
        );
        Errno::BUSY
    }
}

/// Whether a file has a claim. If so, every further writable handle needs one too, whatever its name.
pub(super) fn is_claimed(held: &Held) -> bool {
    held.cache().ranges.0.iter().any(RangeLock::is_claim)
}

fn is_berkeley_region(name: &[u8]) -> bool {
    name.strip_prefix(BERKELEY_PREFIX).is_some_and(|number| number.len() == 3 && number.iter().all(u8::is_ascii_digit))
}

/// The name of the database that a coordination file belongs to, in the same directory.
fn database_name(name: &[u8]) -> Option<&[u8]> {
    if name == LMDB_LOCK {
        return Some(LMDB_DATA);
    }
    name.strip_suffix(SQLITE_SUFFIX).or_else(|| name.strip_suffix(LMDB_SUFFIX))
}
