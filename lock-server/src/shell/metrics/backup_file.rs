//! The age of the file that the setting `backup-file` names.
//!
//! `lockctl snapshot save` replaces a file only by a complete backup. So the age rises with each cause of a
//! missing backup: a timer that does not run, a refused client, or a full disk.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rsm_service::Page;

use super::families::BACKUP_AGE;

/// Time between two looks at the file. A scrape does not look itself, because a network file system can hang.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct BackupFile {
    path: Option<PathBuf>,
    /// `None` if the file is missing or cannot be reached.
    modified: Mutex<Option<SystemTime>>,
}

impl BackupFile {
    pub(crate) fn new(path: Option<PathBuf>) -> Arc<Self> {
        Arc::new(BackupFile { path, modified: Mutex::default() })
    }

    /// Looks at the file until the task is dropped.
    pub(crate) async fn follow(self: Arc<Self>) {
        while let Some(path) = self.path.clone() {
            let look = move || std::fs::metadata(path).ok().filter(std::fs::Metadata::is_file)?.modified().ok();
            let modified = tokio::task::spawn_blocking(look).await.ok().flatten();
            *self.modified.lock() = modified;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) fn write(&self, page: &mut Page) {
        // A file from the future counts as old, because its time says nothing about the last backup.
        let age = self.modified.lock().map(|time| time.elapsed().unwrap_or_else(|ahead| ahead.duration()));
        let seconds = age.map_or("+Inf".into(), |age| age.as_secs().to_string());
        page.labelled(&BACKUP_AGE, "file", self.path.iter().map(|path| (path.display(), &seconds)));
    }
}
