//! The age of the file given by the `backup-file` setting.
//!
//! `lockctl snapshot save` only ever replaces a file with a complete backup, so the age grows whatever the reason for a
//! missing backup: a timer that does not run, a rejected client, or a full disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rsm_service::Page;

use super::families::BACKUP_AGE;

/// Interval between checks of the file. A scrape does not check it directly, because a network file system can hang.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct BackupFile {
    path: Option<PathBuf>,
    /// `None` if the file is missing or inaccessible.
    modified: Mutex<Option<SystemTime>>,
}

impl BackupFile {
    pub(crate) fn new(path: Option<PathBuf>) -> Arc<Self> {
        Arc::new(BackupFile { path, modified: Mutex::default() })
    }

    /// Polls the file until the task is dropped.
    pub(crate) async fn follow(self: Arc<Self>) {
        while let Some(path) = self.path.clone() {
            let look = move || std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?.modified().ok();
            let modified = tokio::task::spawn_blocking(look).await.ok().flatten();
            *self.modified.lock() = modified;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        // A file dated in the future counts as old, because its timestamp says nothing about the last backup.
        let age = self.modified.lock().map(|time| time.elapsed().unwrap_or_else(|ahead| ahead.duration()));
        let seconds = age.map_or("+Inf".into(), |age| age.as_secs().to_string());
        page.labelled(&BACKUP_AGE, "file", self.path.iter().map(|path| (path.display(), &seconds)));
    }
}
