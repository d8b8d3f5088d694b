//! Makes a lock request wait for the release of any handle that a process has already closed.
//!
//! `close` returns before the mount learns of the release, and `flock` locks are only released after a write-back (K7).
//! Without this ordering, `flock -n` could fail right after the previous holder has exited.

use std::collections::BTreeMap;

use tokio::sync::watch;

use crate::model::inode::Ino;

/// The number of releases in progress, for each file that has any.
#[derive(Debug, Default)]
pub(super) struct Releases(watch::Sender<BTreeMap<Ino, usize>>);

/// Counts as a release in progress until it is dropped.
pub(super) struct Release<'a> {
    all: &'a Releases,
    ino: Ino,
}

impl Releases {
    pub(super) fn begin(&self, ino: Ino) -> Release<'_> {
        self.0.send_modify(|counts| *counts.entry(ino).or_default() += 1);
        Release { all: self, ino }
    }

    /// Waits until none of this file's handles is being released. The caller must not hold any inodes.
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
