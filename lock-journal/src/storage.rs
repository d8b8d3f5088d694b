//! The requests that the journal makes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode};

use crate::error::Error;
use crate::folder;
use crate::format::{FORMAT, escape};

/// Requests that one operation has in progress. Enough to hide the latency of a bucket.
const REQUESTS_AT_ONCE: usize = 16;
/// Pauses between the attempts to create a file. The client of a bucket has its own retries, but
/// does not repeat a conditional write whose answer was lost.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_millis(10), Duration::from_millis(100), Duration::from_secs(1)];

/// The files of one journal.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) store: Arc<dyn ObjectStore>,
    root: Path,
}

impl Storage {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, journal: &str) -> Result<Self, Error> {
        Ok(Storage { store, root: Path::from(escape(journal)?) })
    }

    /// Checks the format of the journal, or creates it. Returns the journal's random id, which tells it
    /// apart from journals with the same name in other storages.
    pub(crate) async fn id(&self) -> Result<u32, Error> {
        let path = self.path(["format"]);
        let format = match self.read(&path).await? {
            Some(format) => format,
            None => self.create(&path, format!("{FORMAT}{:08x}", rand::random::<u32>()).into()).await?,
        };
        let id = str::from_utf8(&format).ok().and_then(|text| u32::from_str_radix(text.strip_prefix(FORMAT)?, 16).ok());
        id.ok_or(Error::Damaged(path))
    }

    pub(crate) fn path<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> Path {
        parts.into_iter().fold(self.root.clone(), Path::join)
    }

    /// Creates a file if it is absent. Returns the content that it has then. After an error, the file
    /// may exist or appear later.
    pub(crate) async fn create(&self, path: &Path, content: Bytes) -> Result<Bytes, Error> {
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            let error = match self.store.put_opts(path, content.clone().into(), PutMode::Create.into()).await {
                Ok(_) => return Ok(content),
                // S3 also reports this for a concurrent write, which can still fail.
                Err(error @ StoreError::AlreadyExists { .. }) => match self.read(path).await {
                    Ok(Some(existing)) => return Ok(existing),
                    Ok(None) => error.into(),
                    Err(error) => error,
                },
                Err(error) if folder::is_final(&error) => return Err(error.into()),
                Err(error) => error.into(),
            };
            tokio::time::sleep(pauses.next().ok_or(error)?).await;
        }
    }

    pub(crate) async fn read(&self, path: &Path) -> Result<Option<Bytes>, Error> {
        match async { self.store.get(path).await?.bytes().await }.await {
            Ok(content) => Ok(Some(content)),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the names of all files below a folder.
    pub(crate) async fn list(&self, folder: &Path) -> Result<Vec<String>, Error> {
        let files: Vec<_> = self.store.list(Some(folder)).try_collect().await?;
        Ok(files.iter().filter_map(|file| file.location.filename()).map(str::to_owned).collect())
    }

    /// Returns the numbers of the numbered files in a folder, in ascending order.
    pub(crate) async fn numbers(&self, folder: &Path) -> Result<Vec<u64>, Error> {
        let mut numbers: Vec<u64> = self.list(folder).await?.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Deletes files in any order. A file may be absent.
    pub(crate) async fn delete(&self, paths: Vec<Path>) -> Result<(), Error> {
        let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(StoreError::NotFound { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Returns the path of an entry or a version in its folder.
pub(crate) fn numbered(folder: &Path, number: u64) -> Path {
    folder.clone().join(format!("{number:020}"))
}

/// Runs several requests at a time, and returns their results in order.
pub(crate) async fn in_parallel<T>(work: Vec<impl Future<Output = Result<T, Error>>>) -> Result<Vec<T>, Error> {
    stream::iter(work).buffered(REQUESTS_AT_ONCE).try_collect().await
}
