//! Detects when the open store's files are deleted or replaced.
//!
//! A member keeps its files open, so it carries on without them but loses its data when it stops. It keeps serving,
//! because the running members may hold the only copies of the state.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rsm::{Handle, Identity};

use crate::status::MemberWatch;

/// Interval between checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Number of consecutive checks that must see a change before it is reported. A single check can run after the member
/// has replaced its own store but before it has its new identity.
const CHECKS_BEFORE_REPORT: u32 = 2;

/// A store's files at one point in time.
pub(crate) struct StoreFiles {
    /// A member replaces a store that it cannot repair, and then takes on a new identity.
    owner: Identity,
    paths: Vec<PathBuf>,
    /// Device and inode of each file, or `None` if there is no file at its path.
    ids: Vec<Option<(u64, u64)>>,
}

impl StoreFiles {
    /// Looks up which files the paths refer to. This can block.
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
            // The warning is logged once, but appears in the status for as long as the change lasts.
            let line = warning(path, &handle);
            if checks_with_change == CHECKS_BEFORE_REPORT {
                tracing::error!("{line}");
            }
            watch.set_unlinked(Some(line));
        }
    }

    /// The first path that refers to a different file in `later`, or to none.
    fn first_changed(&self, later: &StoreFiles) -> Option<&Path> {
        let index = self.ids.iter().zip(&later.ids).position(|(opened, now)| opened != now)?;
        Some(&self.paths[index])
    }
}

/// The operator's warning about a file that is gone.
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
