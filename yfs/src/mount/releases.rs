//! Keeps a lock request behind the release of a handle that a process has already closed.
//!
//! `close` returns before the mount learns of the release, and the locks of `flock` end only after a write-back (K7).
//! Without this order, `flock -n` could fail right after the previous holder has exited.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::model::inode::Ino;

/// The number of releases under way for each file that has any.
#[derive(Debug, Default)]
pub(super) struct Releases(watch::Sender<BTreeMap<Ino, usize>>);

/// Counts as a release until it is dropped.
pub(super) struct Release<'a> {
    all: &'a Releases,
    ino: Ino,
}

impl Releases {
    pub(super) fn begin(&self, ino: Ino) -> Release<'_> {
        self.0.send_modify(|counts| *counts.entry(ino).or_default() += 1);
        Release { all: self, ino }
    }

    /// Waits until no handle of this file is being released. The caller must hold no inode.
    pub(super) async fn wait(&self, ino: Ino) {
        let mut counts = self.0.subscribe();
        counts.wait_for(|counts| !counts.contains_key(&ino)).await.expect("the sender is borrowed");
    }
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        self.all.0.send_modify(|counts| {
            let count = counts.get_mut(&self.ino).expect("this release is counted");
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.ino);
            }
        });
    }
}
