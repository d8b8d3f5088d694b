//! Durability requests.
//!
//! `fsync`, `fdatasync`, `msync`, synchronous writes and `umount.yfs` all end up in [`Mount::sync`]. The `sync` and
//! `dirsync` options use [`Mount::run_and_store`].

use std::sync::Arc;

use lock_client::Mode;
use rustix::io::Errno;

use super::handles::HandleId;
use super::held::INTERRUPTED;
use super::keeper::Mount;
use super::names::NewFile;
use super::open_files::Reference;
use super::session::{Session, can_write};
use crate::model::inode::{Ino, Inode, Name};

impl Mount {
    /// Waits until the store has all changes to an inode, from all mounts. Fails if that takes too long, or if there is
    /// a loss to report.
    pub(crate) async fn sync(&self, thread: u32, ino: Ino, handle: HandleId) -> Result<(), Errno> {
        let store = |session: Arc<Session>| async move {
            session.handles.check_own_locks(handle)?;
            session.store_changes(ino).await
        };
        let stored = self.run_for(thread, store).await;
        // A session reports its losses before the next one starts, so this check covers all earlier sessions.
        self.handles.report_loss(handle).and(self.losses.check_intact(ino)).and(stored)
    }

    /// Creates a file, and opens it once the store has it.
    pub(super) async fn create_durably(
        &self,
        thread: u32,
        (dir, name, new): (Ino, Name, NewFile),
        flags: i32,
    ) -> Result<(Ino, Inode, HandleId), Errno> {
        let name = &name;
        let new = &new;
        let create = |session: Arc<Session>| async move {
            let needs_claim = can_write(flags) && session.is_coordination_file(dir, name).await?;
            let held = session.create_or_find(dir, name, new.clone(), flags, needs_claim).await?;
            // Keep the file usable even if another mount unlinks it before it is open.
            session.open_files.look_up(&held, Reference::NotAdded).map(|()| held.ino())
        };
        let ino = Box::pin(self.run_and_store(thread, create)).await?;
        let open = |session: Arc<Session>| async move {
            let inode = session.hold(ino, Mode::Shared).await?.inode();
            Ok((ino, inode, session.open_file(ino, can_write(flags)).await?))
        };
        self.run(open).await
    }

    /// Runs an operation, and waits until the store has all of the mount's changes. Fails if the mount loses changes in
    /// the meantime.
    pub(super) async fn run_and_store<T, F>(
        &self,
        thread: u32,
        operation: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, Errno>
    where
        F: Future<Output = Result<T, Errno>>,
    {
        let counted = |session| {
            let losses = self.losses.count();
            let changed = operation(session);
            async move { Ok((losses, changed.await?)) }
        };
        let (losses, result) = self.run_for(thread, counted).await?;
        self.run(|session| async move { session.log.flush_all().await.map_err(|_| INTERRUPTED) }).await?;
        if self.losses.count() == losses { Ok(result) } else { Err(Errno::IO) }
    }
}

impl Session {
    async fn store_changes(&self, ino: Ino) -> Result<(), Errno> {
        // Linux 7.3 does not deliver `syncfs` to this kind of mount, so the root directory stands in for the whole
        // mount.
        let flushed = if ino == Ino::ROOT { self.log.flush_all().await } else { self.flush_file(ino).await };
        flushed.map_err(|_| INTERRUPTED)?;
        // Another mount stores its changes before it shares the lock.
        self.hold(ino, Mode::Shared).await?.check()
    }
}
