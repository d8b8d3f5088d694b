//! Requests for durability.
//!
//! `fsync`, `fdatasync`, `msync`, synchronous writes and `umount.yfs` all end in [`Mount::sync`].

use lock_client::Mode;
use rustix::io::Errno;

use super::handles::HandleId;
use super::held::INTERRUPTED;
use super::keeper::Mount;
use super::session::Session;
use crate::model::inode::Ino;

impl Mount {
    /// Waits until the store has all changes of an inode, from all mounts. Returns an error if that
    /// takes too long, or if the handle has a loss to report.
    pub(crate) async fn sync(&self, ino: Ino, handle: HandleId) -> Result<(), Errno> {
        let stored = self.run(|session| async move { session.store_changes(ino).await }).await;
        // A session reports its losses before the next one begins. So this check covers all earlier ones.
        self.handles.report_loss(handle).and(stored)
    }
}

impl Session {
    async fn store_changes(&self, ino: Ino) -> Result<(), Errno> {
        // FUSE does not deliver `syncfs`, so the root directory stands for the whole mount.
        let flushed = if ino == Ino::ROOT { self.log.flush_all().await } else { self.flush_file(ino).await };
        flushed.map_err(|_| INTERRUPTED)?;
        // Another mount stores its changes before it shares the lock.
        self.hold(ino, Mode::Shared).await?.check()
    }
}
