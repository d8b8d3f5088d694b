//! Binds each request to the directory that contains the opened journals (J9).
//!
//! While a share is unmounted, requests fail with `Storage`, and commits with `Uncertain`.
//!
//! After an unmount, a share's path points to an empty directory. Each request therefore opens the root, looks for its
//! journal's `format` file there, and works relative to that descriptor. No descriptor stays open between requests, so
//! the share can be unmounted and remounted.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;

use object_store::path::Path;
use object_store::{Error as StoreError, Result};
use parking_lot::Mutex;

use crate::folder::{store_error, unless_absent};
use crate::format::{FORMAT, FORMAT_FILE};

#[derive(Debug)]
pub(crate) struct Root {
    pub(crate) path: PathBuf,
    /// Contents of each opened journal's `format` file, keyed by the journal's directory.
    formats: Mutex<BTreeMap<PathBuf, Vec<u8>>>,
}

impl Root {
    pub(crate) fn new(path: PathBuf) -> Self {
        Root { path, formats: Mutex::default() }
    }

    /// Runs a request for `location`. `work` receives the path through which it must access the root.
    pub(crate) fn enter<T>(&self, location: &Path, work: impl FnOnce(&std::path::Path) -> Result<T>) -> Result<T> {
        let location = std::path::Path::new(location.as_ref());
        let directory = File::open(&self.path).map_err(|error| store_error(&self.path, &error))?;
        let root = path_of(&directory).unwrap_or_else(|| self.path.clone());
        self.check(&root, location)?;
        let result = work(&root);
        if let Ok(_) | Err(StoreError::NotFound { .. } | StoreError::AlreadyExists { .. }) = result {
            self.check(&root, location)?;
        }
        if result.is_ok() {
            self.remember_format(&root, location)?;
        }
        result
    }

    fn check(&self, root: &std::path::Path, location: &std::path::Path) -> Result<()> {
        let opened =
            location.ancestors().find_map(|journal| Some((journal, self.formats.lock().get(journal)?.clone())));
        let Some((journal, format)) = opened else { return Ok(()) };
        let shown = self.path.join(journal);
        if unless_absent(&shown, fs::read(root.join(journal).join(FORMAT_FILE)))? == Some(format) {
            return Ok(());
        }
        let problem = "the journal has disappeared since it was opened; check that its file system is still mounted, \
                       or call lock_journal::folder() again if you replaced the directory";
        Err(store_error(&shown, &problem))
    }

    fn remember_format(&self, root: &std::path::Path, location: &std::path::Path) -> Result<()> {
        let file = root.join(location);
        if let Some(journal) = location.parent()
            && location.ends_with(FORMAT_FILE)
            && !file.is_dir()
            && let Some(format) = unless_absent(&self.path.join(location), fs::read(file))?
            && format.starts_with(FORMAT.as_bytes())
        {
            self.formats.lock().entry(journal.into()).or_insert(format);
        }
        Ok(())
    }
}

/// Returns a path that keeps pointing to an open directory, regardless of later mounts or renames.
#[cfg(target_os = "linux")]
fn path_of(directory: &File) -> Option<PathBuf> {
    let path = PathBuf::from(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(directory)));
    path.is_symlink().then_some(path)
}

/// On other systems, we can only rely on the checks before and after the request.
#[cfg(not(target_os = "linux"))]
fn path_of(_: &File) -> Option<PathBuf> {
    None
}
