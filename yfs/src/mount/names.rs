//! Operations on names: look up, create, link and remove.
//!
//! These operations need the locks on both a directory and an inode in it. They first look up the name, then acquire
//! both locks in order, and start over if the name refers to a different inode by then.

use lock_client::Mode;
use rustix::fs::FileType;
use rustix::io::Errno;

use super::claims::is_claimed;
use super::edit::Edit;
use super::held::Held;
use super::kernel_cache::Attributes;
use super::lookups::Thread;
use super::open_files::Reference;
use super::session::Session;
use crate::model::inode::{Entry, Extra, Ino, Inode, Name, Time};
use crate::model::limits::{LINKS_MAX, NAME_MAX_BYTES, TARGET_MAX_BYTES};
use crate::model::service::{Query, StoreAnswer};

/// A file to create.
#[derive(Clone, Debug)]
pub(crate) struct NewFile {
    /// Type and permissions.
    pub(crate) mode: u32,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) device: u32,
    /// The target of a symbolic link.
    pub(crate) target: Option<Name>,
}

/// The kind of object to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoveKind {
    File,
    Directory,
}

impl Session {
    /// Acquires a directory's lock.
    pub(crate) async fn hold_directory(&self, dir: Ino, mode: Mode) -> Result<Held, Errno> {
        let held = self.hold(dir, mode).await?;
        let is_directory = held.cache().inode.is_directory();
        if is_directory { Ok(held) } else { Err(Errno::NOTDIR) }
    }

    /// The entry for a name in a held directory.
    pub(crate) async fn entry(&self, dir: &Held, name: &Name) -> Result<Option<Entry>, Errno> {
        if name.len() > NAME_MAX_BYTES {
            return Err(Errno::NAMETOOLONG);
        }
        let known = dir.cache().entries.get(name);
        if let Some(known) = known {
            return Ok(known);
        }
        // A small directory is loaded in a single request.
        self.load_entries(dir).await?;
        let known = dir.cache().entries.get(name);
        if let Some(known) = known {
            return Ok(known);
        }
        let StoreAnswer::Entry(entry) = self.fetch(dir, Query::Entry(dir.ino(), name.clone())).await? else {
            return Err(Errno::IO);
        };
        dir.cache().entries.set(name.clone(), entry);
        Ok(entry)
    }

    /// Looks up a name's inode for the kernel.
    pub(super) async fn look_up(&self, thread: Thread, dir: Ino, name: &Name) -> Result<Attributes, Errno> {
        let mut gone = None;
        loop {
            let held = self.hold_directory(dir, Mode::Shared).await?;
            let entry = self.entry(&held, name).await?;
            held.check()?;
            let earlier = self.kernel.lookups.record(thread, (dir, name), entry.map(|entry| entry.ino));
            let ino = entry.ok_or(Errno::NOENT)?.ino;
            self.prefetch_ahead(held, name, ino, Mode::Shared).await;
            if let Some(earlier) = earlier {
                self.check_both_names(thread, &earlier, (dir, name)).await?;
            }
            match self.attributes_for_kernel(ino, Reference::Added).await {
                // The inode was removed after the entry was read. Look up the name again, but give up if it still
                // refers to the same inode.
                Err(Errno::STALE) if gone.replace(ino) != Some(ino) => {}
                result => return result.inspect(|_| self.losses.paths.lock().add(dir, name.clone(), ino)),
            }
        }
    }

    /// Loads an inode, along with those that the application will probably use next.
    async fn prefetch_ahead(&self, dir: Held, name: &Name, ino: Ino, mode: Mode) {
        if !self.is_cached(ino, mode) {
            let needs_more = dir.cache().entries.needs_more();
            if needs_more && self.load_more_entries(&dir).await.is_err() {
                return;
            }
            let mut inodes = dir.cache().entries.inodes_to_prefetch(name);
            drop(dir);
            if !inodes.is_empty() {
                inodes.push(ino);
                self.prefetch(inodes, mode).await;
            }
        }
    }

    /// Creates a file for an `open` with these flags, or finds the one that another mount has just created. Returns the
    /// held inode.
    ///
    /// The kernel checks no permissions after this request, so an existing file is only accepted if the caller owns it.
    /// Otherwise, this returns `STALE`, which makes the kernel look up the name again and check them. The same goes for
    /// a file that needs a claim, because only a plain `open` waits for one.
    pub(super) async fn create_or_find(
        &self,
        dir: Ino,
        name: &Name,
        new: NewFile,
        flags: i32,
        needs_claim: bool,
    ) -> Result<Held, Errno> {
        let must_be_new = flags & libc::O_EXCL != 0;
        let truncates = flags & libc::O_TRUNC != 0;
        loop {
            match self.create(dir, name, new.clone()).await {
                Err(Errno::EXIST) if !must_be_new => {}
                created => return created,
            }

            // Another mount can remove the file again during any of the next steps. The loop then tries to create it.
            let entry = self.entry(&self.hold_directory(dir, Mode::Shared).await?, name).await?;
            let Some(Entry { ino, .. }) = entry else { continue };
            let held = match self.hold(ino, Mode::Exclusive).await {
                // From `hold`, this error means that the inode was removed.
                Err(Errno::STALE) => continue,
                held => held?,
            };
            self.losses.paths.lock().add(dir, name.clone(), ino);
            if !is_own_plain_file(&held.inode(), new.uid) || needs_claim || is_claimed(&held) {
                return Err(Errno::STALE);
            }

            if truncates {
                // A large file is truncated in steps, of which only the last is left to the edit below.
                self.before_resize(&held, 0).await?;
            }
            // The lock may have been lost during the waits above.
            held.check()?;
            // The reply gives the kernel a reference to the inode, which the mount has to count.
            let is_gone = self.open_files.look_up(&held, Reference::Added).is_err();
            if is_gone {
                continue;
            }

            if truncates {
                let mut edit = Edit::new(self, [&held]);
                edit.clear(&held, 0, u64::MAX);
                // As in Linux, an executable loses its file capabilities when its content changes.
                edit.remove_capabilities(&held);
                edit.update(&held, |inode| {
                    inode.size = 0;
                    // `update` has set `changed_at` to the current time.
                    inode.modified_at = inode.changed_at;
                });
                edit.finish();
            }
            return Ok(held);
        }
    }

    /// Creates a file, and returns the held inode.
    pub(crate) async fn create(&self, dir: Ino, name: &Name, new: NewFile) -> Result<Held, Errno> {
        self.log.wait_for_room().await?;
        self.check_space()?;
        if new.target.as_ref().is_some_and(|target| target.len() > TARGET_MAX_BYTES) {
            return Err(Errno::NAMETOOLONG);
        }
        let dir = self.hold_directory(dir, Mode::Exclusive).await?;
        if self.entry(&dir, name).await?.is_some() {
            return Err(Errno::EXIST);
        }
        let parent = dir.inode();
        if parent.links == 0 {
            return Err(Errno::NOENT);
        }
        let inode = initial_inode(new, &dir, &parent);
        if inode.is_directory() && parent.links >= LINKS_MAX {
            return Err(Errno::MLINK);
        }
        let child = self.hold_new(inode).await?;
        dir.check()?;
        let mut edit = Edit::new(self, [&dir, &child]);
        edit.create(&child);
        edit.add_entry(&dir, name, &child, None);
        edit.finish();
        self.kernel.add_reference(child.ino());
        Ok(child)
    }

    /// Creates a hard link to an inode.
    pub(crate) async fn link(&self, ino: Ino, dir: Ino, name: &Name) -> Result<Inode, Errno> {
        self.log.wait_for_room().await?;
        self.check_space()?;
        let held = self.hold_all(&[ino, dir]).await?;
        let child = find(&held, ino);
        let dir = find(&held, dir);
        let inode = child.inode();
        if inode.is_directory() {
            return Err(Errno::PERM);
        }
        if !dir.inode().is_directory() {
            return Err(Errno::NOTDIR);
        }
        if inode.links == 0 || dir.inode().links == 0 {
            return Err(Errno::NOENT);
        }
        if inode.links >= LINKS_MAX {
            return Err(Errno::MLINK);
        }
        if self.entry(dir, name).await?.is_some() {
            return Err(Errno::EXIST);
        }
        held.iter().try_for_each(Held::check)?;
        let mut edit = Edit::new(self, &held);
        edit.add_entry(dir, name, child, None);
        edit.update(child, |inode| inode.links += 1);
        edit.finish();
        self.kernel.add_reference(ino);
        Ok(child.inode())
    }

    /// Removes a name.
    pub(crate) async fn remove(&self, dir: Ino, name: &Name, what: RemoveKind) -> Result<(), Errno> {
        self.log.wait_for_room().await?;
        let mut gone = None;
        loop {
            let held = self.hold_directory(dir, Mode::Exclusive).await?;
            let ino = self.entry(&held, name).await?.ok_or(Errno::NOENT)?.ino;
            self.prefetch_ahead(held, name, ino, Mode::Exclusive).await;
            let held = match self.hold_all(&[dir, ino]).await {
                Err(Errno::STALE) if gone.replace(ino) != Some(ino) => continue,
                held => held?,
            };
            let dir = find(&held, dir);
            let child = find(&held, ino);
            if self.entry(dir, name).await?.map(|entry| entry.ino) != Some(ino) {
                continue;
            }
            check_removal(&child.inode(), what)?;
            self.check_region_unclaimed(name, child).await?;
            held.iter().try_for_each(Held::check)?;
            let mut edit = Edit::new(self, &held);
            edit.remove_entry(dir, name, child);
            edit.unlink(child);
            edit.finish();
            return Ok(());
        }
    }
}

/// The held inode with this number.
pub(super) fn find(held: &[Held], ino: Ino) -> &Held {
    held.iter().find(|held| held.ino() == ino).expect("the inode was locked")
}

/// Checks that a name for this inode can be removed.
pub(super) fn check_removal(inode: &Inode, what: RemoveKind) -> Result<(), Errno> {
    match (&inode.extra, what) {
        (Extra::Directory { .. }, RemoveKind::File) => Err(Errno::ISDIR),
        (Extra::Directory { entries: 1.., .. }, RemoveKind::Directory) => Err(Errno::NOTEMPTY),
        (Extra::Directory { .. }, RemoveKind::Directory) | (_, RemoveKind::File) => Ok(()),
        (_, RemoveKind::Directory) => Err(Errno::NOTDIR),
    }
}

/// Whether an inode is a regular file that this user owns and may read and write, with no special mode bits.
fn is_own_plain_file(inode: &Inode, uid: u32) -> bool {
    let read_write = libc::S_IRUSR | libc::S_IWUSR;
    let can_read_and_write = inode.mode & read_write == read_write;
    let has_special_bits = inode.mode & (libc::S_ISUID | libc::S_ISGID | libc::S_ISVTX) != 0;
    inode.kind() == FileType::RegularFile && inode.uid == uid && can_read_and_write && !has_special_bits
}

/// Builds the inode of a new file in the directory `dir`, whose inode is `parent`.
fn initial_inode(new: NewFile, dir: &Held, parent: &Inode) -> Inode {
    let time = Time::now();
    let is_directory = FileType::from_raw_mode(new.mode) == FileType::Directory;

    // If the set-group-id bit is set, new files inherit the directory's group, and new directories also inherit the
    // bit.
    let mut mode = new.mode;
    let mut gid = new.gid;
    if parent.mode & libc::S_ISGID != 0 {
        gid = parent.gid;
        if is_directory {
            mode |= libc::S_ISGID;
        }
    }

    let (size, extra) = match new.target {
        Some(target) => (target.len() as u64, Extra::Link(target)),
        None if is_directory => (0, Extra::Directory { parent: dir.ino(), entries: 0, next_position: 1 }),
        None => (0, Extra::None),
    };
    // A directory also counts its own "." entry.
    let links = if is_directory { 2 } else { 1 };
    Inode {
        mode,
        uid: new.uid,
        gid,
        links,
        size,
        device: new.device,
        accessed_at: time,
        modified_at: time,
        changed_at: time,
        extra,
    }
}
