//! Renaming, in all forms of `renameat2`.
//!
//! A directory must never be moved into itself. If two mounts moved two directories into each other at the same time,
//! each move would look valid on its own. A mount that moves a directory to another parent therefore takes a global
//! move lock, before it acquires any inode locks.
//!
//! The kernel completes some renames without sending a request; see `lookups.rs`.

use lock_client::{LockGuard, Mode};
use rustix::io::Errno;

use super::edit::Edit;
use super::held::Held;
use super::names::{RemoveKind, check_removal, find};
use super::session::{Session, lock_errno};
use crate::model::inode::{Entry, Extra, Ino, Name};
use crate::model::limits::{LINKS_MAX, OPERATION_TIMEOUT};

/// What happens if the new name exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnExisting {
    /// It is replaced.
    Replace,
    /// The rename fails.
    Keep,
    /// The two names are exchanged. The new one must exist.
    Exchange,
}

/// A name in a directory.
pub(crate) type At<'a> = (Ino, &'a Name);

impl Session {
    /// Renames a file or directory.
    ///
    /// Locks must be acquired in inode number order, so this first looks up both names, then locks all the inodes, and
    /// starts over if a name refers to a different inode by then.
    pub(crate) async fn rename(&self, from: At<'_>, to: At<'_>, existing: OnExisting) -> Result<(), Errno> {
        self.log.wait_for_room().await?;
        let (old_dir, old_name) = from;
        let (new_dir, new_name) = to;
        let mut last_stale = None;
        loop {
            let source = self.peek(from).await?.ok_or(Errno::NOENT)?;
            let target = self.peek(to).await?;
            let _moves = self.prevent_cycle(old_dir, new_dir, source, target, existing).await?;

            let target_ino = target.map(|entry| entry.ino);
            let inodes: Vec<Ino> = [old_dir, new_dir, source.ino].into_iter().chain(target_ino).collect();
            let held = match self.hold_all(&inodes).await {
                // An inode was removed after the lookup. The error is final if the same inodes fail twice.
                Err(Errno::STALE) if last_stale.as_ref() != Some(&inodes) => {
                    last_stale = Some(inodes);
                    continue;
                }
                held => held?,
            };

            let old = find(&held, old_dir);
            let new = find(&held, new_dir);
            let current_source = self.entry(old, old_name).await?.map(|entry| entry.ino);
            let current_target = self.entry(new, new_name).await?.map(|entry| entry.ino);
            if current_source == Some(source.ino) && current_target == target_ino {
                let target = target_ino.map(|ino| find(&held, ino));
                let source = find(&held, source.ino);
                return self.rename_held(&held, (old, old_name), (new, new_name), source, target, existing);
            }
        }
    }

    /// Fails with `INVAL` if a rename would move a directory into itself. If a directory may be changing its parent,
    /// returns the move lock, which the caller must hold until the rename is complete.
    async fn prevent_cycle(
        &self,
        old_dir: Ino,
        new_dir: Ino,
        source: Entry,
        target: Option<Entry>,
        existing: OnExisting,
    ) -> Result<Option<LockGuard>, Errno> {
        let involves_directory = source.kind == directory() || target.is_some_and(|entry| entry.kind == directory());
        if old_dir == new_dir || !involves_directory {
            return Ok(None);
        }

        let moves = self.lock_moves().await?;
        self.check_ancestors(source.ino, new_dir).await?;
        // An exchange also moves the target, in the other direction.
        if existing == OnExisting::Exchange
            && let Some(target) = target
        {
            self.check_ancestors(target.ino, old_dir).await?;
        }
        Ok(Some(moves))
    }

    /// Moves `source` from directory `old` to `new` in a single log record, which the store executes atomically.
    /// `target` is the inode that currently has the new name, and `held` contains all these inodes with their locks.
    /// The errors are those of rename(2).
    fn rename_held(
        &self,
        held: &[Held],
        (old, old_name): (&Held, &Name),
        (new, new_name): (&Held, &Name),
        source: &Held,
        target: Option<&Held>,
        existing: OnExisting,
    ) -> Result<(), Errno> {
        match (target, existing) {
            (Some(_), OnExisting::Keep) => return Err(Errno::EXIST),
            (None, OnExisting::Exchange) => return Err(Errno::NOENT),
            // Both names refer to the same file, so POSIX requires that nothing happens.
            (Some(target), _) if target.ino() == source.ino() => return Ok(()),
            (Some(target), OnExisting::Replace) => {
                // A directory can replace only an empty directory, and a file only a file.
                let what = if source.inode().is_directory() { RemoveKind::Directory } else { RemoveKind::File };
                check_removal(&target.inode(), what)?;
            }
            // The new name is free, or the names are exchanged, which works for all types.
            _ => {}
        }
        check_link_counts(old, new, source, target)?;
        // A lock may have been lost while the caller waited for the others.
        held.iter().try_for_each(Held::check)?;

        let mut edit = Edit::new(self, held);
        // Entries keep their positions in the listing where possible, so that a listing in progress returns each file
        // once, and does not miss a replaced name. An entry without a position goes to the end.
        let old_place = edit.remove_entry(old, old_name, source);
        let mut new_place = if old.ino() == new.ino() { old_place } else { None };
        if let Some(target) = target {
            new_place = edit.remove_entry(new, new_name, target);
            match existing {
                // The target takes the old name. `set_parent` does nothing unless the inode is a directory.
                OnExisting::Exchange => {
                    edit.add_entry(old, old_name, target, old_place);
                    edit.update(target, |inode| set_parent(&mut inode.extra, old.ino()));
                }
                // `Keep` with a target has already returned an error above.
                OnExisting::Replace | OnExisting::Keep => edit.unlink(target),
            }
        }
        edit.add_entry(new, new_name, source, new_place);
        edit.update(source, |inode| set_parent(&mut inode.extra, new.ino()));
        edit.finish();
        Ok(())
    }

    /// Returns the entry for a name, which can change afterwards.
    async fn peek(&self, (dir, name): At<'_>) -> Result<Option<Entry>, Errno> {
        let held = self.hold_directory(dir, Mode::Exclusive).await?;
        self.entry(&held, name).await
    }

    async fn lock_moves(&self) -> Result<LockGuard, Errno> {
        let name = format!("{}/moves", self.prefix);
        let acquired = self.wait_for_lock(self.locks.acquire_timeout(name, Mode::Exclusive, OPERATION_TIMEOUT)).await;
        acquired.map_err(|error| lock_errno("the directory tree for a rename", &error))
    }

    /// Fails if `dir` is the inode or one of its descendants. The caller holds the move lock, so no directory can
    /// change its parent in the meantime.
    async fn check_ancestors(&self, ino: Ino, dir: Ino) -> Result<(), Errno> {
        let mut next = dir;
        while next != Ino::ROOT {
            if next == ino {
                return Err(Errno::INVAL);
            }
            let Extra::Directory { parent, .. } = self.hold(next, Mode::Shared).await?.inode().extra else {
                return Err(Errno::NOTDIR);
            };
            next = parent;
        }
        Ok(())
    }
}

/// Fails if the directory `new` has been removed, or if the rename would give either directory too many links.
fn check_link_counts(old: &Held, new: &Held, source: &Held, target: Option<&Held>) -> Result<(), Errno> {
    if new.inode().links == 0 {
        return Err(Errno::NOENT);
    }

    // Each subdirectory adds a link to its parent, so a parent only gains one if it gets a directory without losing
    // one.
    let source_is_directory = source.inode().is_directory();
    let target_is_directory = target.is_some_and(|target| target.inode().is_directory());
    if old.ino() == new.ino() || source_is_directory == target_is_directory {
        return Ok(());
    }
    let gaining_parent = if source_is_directory { new } else { old };
    if gaining_parent.inode().links >= LINKS_MAX {
        return Err(Errno::MLINK);
    }
    Ok(())
}

fn directory() -> u32 {
    rustix::fs::FileType::Directory.as_raw_mode()
}

fn set_parent(extra: &mut Extra, dir: Ino) {
    if let Extra::Directory { parent, .. } = extra {
        *parent = dir;
    }
}
