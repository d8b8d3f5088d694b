//! A folder as a storage whose answers can be believed.
//!
//! [`LocalFileSystem`] does the work, with three corrections. Its listing leaves out a file whose
//! metadata cannot be read. It reports a file as existing although its name may not be on the disk yet.
//! And its errors do not say that a write must not be repeated.

use std::fs::{self, File};
use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error as StoreError, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};

use crate::error::Error;

/// Returns an existing folder as a storage whose writes are flushed to the disk.
///
/// Use it instead of a plain [`LocalFileSystem`], which loses writes in a power failure, and treats a
/// file as absent after an I/O error.
pub fn folder(path: impl AsRef<std::path::Path>) -> Result<Arc<dyn ObjectStore>, Error> {
    let files = LocalFileSystem::new_with_prefix(&path)?.with_fsync(true).with_automatic_cleanup(true);
    let root = fs::canonicalize(&path).map_err(|error| failed(path.as_ref(), &error))?;
    Ok(Arc::new(Folder { files, root }))
}

/// A failed write to a folder. A second attempt proves nothing, because Linux reports a failed flush
/// only once.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct WriteFailed(StoreError);

/// Whether the write that returned this error must not be repeated.
pub(crate) fn is_final(error: &StoreError) -> bool {
    matches!(error, StoreError::Generic { source, .. } if source.is::<WriteFailed>())
}

#[derive(Clone, Debug)]
struct Folder {
    files: LocalFileSystem,
    root: PathBuf,
}

impl Folder {
    /// Flushes the folders from that of a file up to the root. The file's writer has flushed its
    /// content before it gave it its name, but may have failed after that.
    fn flush_name(&self, location: &Path) -> Result<()> {
        let file = self.files.path_to_filesystem(location)?;
        for folder in file.ancestors().skip(1).take_while(|folder| folder.starts_with(&self.root)) {
            unless_absent(folder, File::open(folder).and_then(|folder| folder.sync_all()))?;
        }
        Ok(())
    }

    /// Adds the paths of all files below a folder to `found`.
    fn walk(&self, prefix: &Path, found: &mut Vec<Path>) -> Result<()> {
        let folder = self.root.join(prefix.as_ref());
        for entry in unless_absent(&folder, fs::read_dir(&folder))?.into_iter().flatten() {
            let Some(entry) = unless_absent(&folder, entry)? else { break };
            let name = entry.file_name().to_string_lossy().into_owned();
            let location = Path::parse(format!("{prefix}/{name}"))?;
            match unless_absent(&entry.path(), fs::metadata(entry.path()))? {
                Some(metadata) if metadata.is_dir() => self.walk(&location, found)?,
                Some(metadata) if metadata.is_file() && !is_temporary(&name) => found.push(location),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Whether [`LocalFileSystem`] uses this name for a write in progress.
fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, end)| !end.is_empty() && end.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns `None` only if the file system says that the path does not exist.
fn unless_absent<T>(path: &std::path::Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(failed(path, &error)),
    }
}

fn failed(path: &std::path::Path, error: &io::Error) -> StoreError {
    StoreError::Generic { store: "folder", source: format!("{}: {error}", path.display()).into() }
}

/// Runs file system calls on a thread that may block, if there is a runtime.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => runtime.spawn_blocking(work).await?,
        Err(_) => work(),
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for Folder {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let write_failed = |error| StoreError::Generic { store: "folder", source: Box::new(WriteFailed(error)) };
        match self.files.put_opts(location, payload, options).await {
            Err(exists @ StoreError::AlreadyExists { .. }) => {
                let (this, location) = (self.clone(), location.clone());
                blocking(move || this.flush_name(&location)).await.map_err(write_failed)?;
                Err(exists)
            }
            Err(error @ StoreError::Generic { .. }) if !is_race_with_cleanup(&error) => Err(write_failed(error)),
            result => result,
        }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, files, prefix) = (self.clone(), self.files.clone(), prefix.cloned().unwrap_or_default());
        let walk = blocking(move || {
            let mut found = Vec::new();
            this.walk(&prefix, &mut found).map(|()| stream::iter(found).map(Ok::<_, StoreError>))
        });
        let describe = move |location: Path| {
            let files = files.clone();
            async move {
                match files.head(&location).await {
                    Err(StoreError::NotFound { .. }) => Ok(None),
                    result => result.map(Some),
                }
            }
        };
        stream::once(walk).try_flatten().try_filter_map(describe).boxed()
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.files.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.files.delete_stream(locations)
    }

    async fn put_multipart_opts(&self, at: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.files.put_multipart_opts(at, options).await
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.files.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.files.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.files.rename_opts(from, to, options).await
    }
}

/// Whether a write failed only because another client has just made or removed its empty folder.
fn is_race_with_cleanup(error: &StoreError) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists))
    })
}
