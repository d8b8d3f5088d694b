//! Notices that the files of the open store were deleted or replaced.
//!
//! A member keeps its files open, so it works on without them, and loses its data when it stops. It
//! continues to serve, because the running members may have the only copies of the state.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rsm::{Handle, Identity};

use crate::status::MemberWatch;

/// Time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Checks in a row that must find a change before it is reported. One check can fall between the member's own
/// replacement of its store and its new identity.
const CHECKS_BEFORE_REPORT: u32 = 2;

/// The files of a store at one moment.
pub(crate) struct StoreFiles {
    /// A member replaces a store that it cannot repair, and then takes another identity.
    owner: Identity,
    paths: Vec<PathBuf>,
    /// Device and inode of each file. `None` if its path leads to no file.
    ids: Vec<Option<(u64, u64)>>,
}

impl StoreFiles {
    /// Reads which files the paths lead to. This can block.
    pub(crate) fn new(owner: Identity, paths: Vec<PathBuf>) -> Self {
        let id = |path| std::fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
        StoreFiles { owner, ids: paths.iter().map(id).collect(), paths }
    }

    /// Reports to `watch` whether the files are still there, until the task is dropped.
    pub(crate) async fn follow(mut self, handle: Handle, watch: Arc<MemberWatch>) {
        let mut checks_with_change = 0_u32;
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let owner = handle.identity();
            let paths = self.paths.clone();
            // Reading file metadata can block. The task fails only if it panics or the runtime shuts down.
            let Ok(found) = tokio::task::spawn_blocking(move || StoreFiles::new(owner, paths)).await else { return };

            let changed = if found.owner == self.owner {
                self.first_changed(&found)
            } else {
                // The member has replaced its store itself, so the new files are the right ones.
                self = found;
                None
            };
            let Some(path) = changed else {
                checks_with_change = 0;
                watch.set_unlinked(None);
                continue;
            };

            checks_with_change = checks_with_change.saturating_add(1);
            if checks_with_change < CHECKS_BEFORE_REPORT {
                continue;
            }
            // The log gets the line once. The status shows it for as long as the change lasts.
            let line = warning(path, &handle);
            if checks_with_change == CHECKS_BEFORE_REPORT {
                tracing::error!("{line}");
            }
            watch.set_unlinked(Some(line));
        }
    }

    /// The first path that leads to another file in `later`, or to none.
    fn first_changed(&self, later: &StoreFiles) -> Option<&Path> {
        let index = self.ids.iter().zip(&later.ids).position(|(opened, now)| opened != now)?;
        Some(&self.paths[index])
    }
}

/// The line for the operator about a file that is gone.
fn warning(path: &Path, handle: &Handle) -> String {
    let survives_restart = handle.status().view.as_ref().is_some_and(|view| view.tolerated_failures() > 0);
    let next = if survives_restart {
        "then restart the member once all other members are in sync"
    } else {
        "and restore the cluster from it, because the cluster is too small to recover this member's data"
    };
    format!(
        "{} was deleted or replaced, so this member will lose its data when it stops; save a backup now, {next}",
        path.display()
    )
}
