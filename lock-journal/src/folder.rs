//! A directory-backed store whose responses can be trusted.
//!
//! [`LocalFileSystem`] does the work, but it has four problems that this module corrects. Its listings omit files whose
//! metadata cannot be read. It reports a file as existing even though the name may not be on disk yet. Its errors do
//! not say when a write must not be retried. And it follows its path into an empty mount point.

use std::fs::{self, File};
use std::sync::Arc;
use std::{fmt, io};

use async_trait::async_trait;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{
    CopyOptions, Error as StoreError, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta,
    ObjectStore, ObjectStoreExt, PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use tokio::sync::{Semaphore, oneshot};

use crate::error::Error;
use crate::root::Root;

/// Maximum number of concurrent requests. Each needs a thread and a few file descriptors.
const REQUESTS_MAX: usize = 64;
/// Number of files that one call deletes concurrently.
const CONCURRENT_DELETES_MAX: usize = 10;

/// Opens an existing directory as a store that flushes its writes to disk.
///
/// Use this instead of a plain [`LocalFileSystem`], which loses writes in a power failure and treats a file as absent
/// after an I/O error. Requests fail while an open journal is missing from the directory, for example after an unmount.
pub fn folder(path: impl AsRef<std::path::Path>) -> Result<Arc<dyn ObjectStore>, Error> {
    let files = LocalFileSystem::new_with_prefix(&path)?.with_fsync(true).with_automatic_cleanup(true);
    let root = fs::canonicalize(&path).map_err(|error| store_error(path.as_ref(), &error))?;
    Ok(Arc::new(DirectoryStore {
        files,
        root: Arc::new(Root::new(root)),
        threads: Arc::new(Semaphore::new(REQUESTS_MAX)),
    }))
}

/// A failed write to a directory. A retry would prove nothing, because Linux reports a failed flush only once.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct WriteFailed(StoreError);

/// Whether the write that returned this error must not be retried.
pub(crate) fn is_final(error: &StoreError) -> bool {
    matches!(error, StoreError::Generic { source, .. } if source.is::<WriteFailed>())
}

#[derive(Clone, Debug)]
struct DirectoryStore {
    files: LocalFileSystem,
    root: Arc<Root>,
    threads: Arc<Semaphore>,
}

impl DirectoryStore {
    /// Runs a request for `location` in the root directory that contains its journal.
    async fn request<T: Send + 'static>(
        &self,
        location: &Path,
        work: impl FnOnce(&OpenRoot<'_>, &Path) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let root = Arc::clone(&self.root);
        let location = location.clone();
        // Outside a runtime, `LocalFileSystem` works on the calling thread, so none of its calls can outlive the root's
        // descriptor, even if the request is cancelled.
        let (answer, answered) = oneshot::channel();
        let permit = Arc::clone(&self.threads).acquire_owned().await;
        let request = move || {
            let result = root.enter(&location, |entered| {
                let files = LocalFileSystem::new().with_fsync(true);
                let files = PrefixStore::new(files, Path::from_absolute_path(entered)?);
                work(&OpenRoot { files, root: entered }, &location)
            });
            drop((answer.send(result), permit));
        };
        std::thread::Builder::new().spawn(request).map_err(|error| store_error(&self.root.path, &error))?;
        answered.await.map_err(|error| store_error(&self.root.path, &error))?
    }
}

/// The root directory, held open for one request.
struct OpenRoot<'a> {
    files: PrefixStore<LocalFileSystem>,
    root: &'a std::path::Path,
}

impl OpenRoot<'_> {
    fn put(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let write_failed = |error| StoreError::Generic { store: "folder", source: Box::new(WriteFailed(error)) };
        match resolve_now(self.files.put_opts(location, payload, options)) {
            Err(exists @ StoreError::AlreadyExists { .. }) => {
                self.flush_parent_dirs(location).map_err(write_failed)?;
                Err(exists)
            }
            Err(error @ StoreError::Generic { .. }) if !is_race_with_cleanup(&error) => Err(write_failed(error)),
            result => result,
        }
    }

    /// Flushes every directory from the file's parent up to the root. The writer flushed the file's content before
    /// giving it its name, but may have failed after that.
    fn flush_parent_dirs(&self, location: &Path) -> Result<()> {
        let file = self.root.join(location.as_ref());
        for directory in file.ancestors().skip(1).take_while(|directory| directory.starts_with(self.root)) {
            unless_absent(directory, File::open(directory).and_then(|directory| directory.sync_all()))?;
        }
        Ok(())
    }

    /// Deletes a file, along with any directories below the root that this leaves empty.
    fn delete(&self, location: &Path) -> Result<Path> {
        resolve_now(self.files.delete(location))?;
        let file = self.root.join(location.as_ref());
        drop(file.ancestors().skip(1).take_while(|directory| *directory != self.root).try_for_each(fs::remove_dir));
        Ok(location.clone())
    }

    /// Adds all files below a directory to `found`, except those that are still being written.
    ///
    /// Other clients can delete files and directories at any step, so a path that has disappeared is skipped. Any other
    /// error fails the listing, because only "not found" proves that a file is absent (J8).
    fn walk(&self, prefix: &Path, found: &mut Vec<ObjectMeta>) -> Result<()> {
        let directory = self.root.join(prefix.as_ref());
        let Some(entries) = unless_absent(&directory, fs::read_dir(&directory))? else { return Ok(()) };
        for entry in entries {
            // "Not found" refers to the directory itself here, so no entries remain.
            let Some(entry) = unless_absent(&directory, entry)? else { break };
            let name = entry.file_name().to_string_lossy().into_owned();
            let location = Path::parse(format!("{prefix}/{name}"))?;
            let Some(metadata) = unless_absent(&entry.path(), fs::metadata(entry.path()))? else { continue };

            if metadata.is_dir() {
                self.walk(&location, found)?;
            } else if metadata.is_file() && !is_temporary(&name) {
                // `head` returns the metadata in the object store's format, which includes an ETag.
                match resolve_now(self.files.head(&location)) {
                    Ok(file) => found.push(ObjectMeta { location, ..file }),
                    Err(StoreError::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

/// Returns the result of a [`LocalFileSystem`] call made on a thread without a runtime.
fn resolve_now<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("without a runtime, the call blocks until it has finished")
}

/// Whether [`LocalFileSystem`] uses this name for a write in progress.
fn is_temporary(name: &str) -> bool {
    name.split_once('#').is_some_and(|(_, end)| !end.is_empty() && end.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns `None` only if the file system says that the path does not exist.
pub(crate) fn unless_absent<T>(path: &std::path::Path, result: io::Result<T>) -> Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(store_error(path, &error)),
    }
}

pub(crate) fn store_error(path: &std::path::Path, error: &dyn fmt::Display) -> StoreError {
    StoreError::Generic { store: "folder", source: format!("{}: {error}", path.display()).into() }
}

impl fmt::Display for DirectoryStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for DirectoryStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.request(location, |root, location| root.put(location, payload, options)).await
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let this = self.clone();
        let prefix = prefix.cloned().unwrap_or_default();
        let walk = |root: &OpenRoot<'_>, prefix: &Path| {
            let mut found = Vec::new();
            root.walk(prefix, &mut found).map(|()| found)
        };
        let found = stream::once(async move { this.request(&prefix, walk).await });
        found.map_ok(|found| stream::iter(found).map(Ok)).try_flatten().boxed()
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let mut file =
            self.request(location, |root, location| resolve_now(root.files.get_opts(location, options))).await?;
        file.meta.location = location.clone();
        if let GetResultPayload::File(_, path) = &mut file.payload {
            *path = self.root.path.join(location.as_ref());
        }
        Ok(file)
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |location: Result<Path>| {
            let this = this.clone();
            async move { this.request(&location?, |root, location| root.delete(location)).await }
        };
        locations.map(delete).buffered(CONCURRENT_DELETES_MAX).boxed()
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

/// Whether a write failed only because another client has just created or removed its empty directory.
fn is_race_with_cleanup(error: &StoreError) -> bool {
    let mut causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    causes.any(|cause| {
        cause
            .downcast_ref::<io::Error>()
            .is_some_and(|cause| matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::AlreadyExists))
    })
}
