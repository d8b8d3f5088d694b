//! The storage requests that the journal makes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use md5::{Digest, Md5};
use object_store::path::Path;
use object_store::{Error as StoreError, ObjectStore, ObjectStoreExt, PutMode};

use crate::error::Error;
use crate::folder;
use crate::format::{FORMAT, FORMAT_FILE, escape};

/// Maximum number of requests in flight per operation. Enough to hide a bucket's latency.
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// Delays between attempts to create a file. The bucket client has its own retries, but does not retry a conditional
/// write whose response was lost.
const RETRY_PAUSES: [Duration; 3] = [Duration::from_millis(10), Duration::from_millis(100), Duration::from_secs(1)];
/// Maximum number of times to read a file that has unexpected content.
const READS_MAX: usize = 5;

/// The files of one journal.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) store: Arc<dyn ObjectStore>,
    root: Path,
    /// Contents of the `format` file when the journal was opened.
    format: Bytes,
}

impl Storage {
    pub(crate) fn new(store: Arc<dyn ObjectStore>, journal: &str) -> Result<Self, Error> {
        Ok(Storage { store, root: Path::from(escape(journal)?), format: Bytes::new() })
    }

    /// Checks the journal's format, or creates the journal. Returns its random id, which distinguishes it from journals
    /// with the same name in other stores.
    pub(crate) async fn id(&mut self) -> Result<u32, Error> {
        let path = self.path([FORMAT_FILE]);
        let format = match self.read_expecting(&path, |_| false).await? {
            Some(format) => format,
            None => self.create(&path, format!("{FORMAT}{:08x}", rand::random::<u32>()).into()).await?,
        };
        let id = str::from_utf8(&format).ok().and_then(|text| u32::from_str_radix(text.strip_prefix(FORMAT)?, 16).ok());
        self.format = format;
        id.ok_or(Error::Damaged(path))
    }

    /// Checks that the store still contains the journal that was opened (J9).
    pub(crate) async fn check_id(&self) -> Result<(), Error> {
        let path = self.path([FORMAT_FILE]);
        let is_same = |file: &Bytes| *file == self.format;
        let found = self.read_expecting(&path, is_same).await?.filter(is_same);
        found.map(drop).ok_or_else(|| {
            self.storage_error(
                &path,
                "was deleted or replaced after the journal was opened; check the storage, then reopen the journal",
            )
        })
    }

    fn storage_error(&self, path: &Path, problem: &str) -> Error {
        StoreError::Generic { store: "journal", source: format!("{path} in {} {problem}", self.store).into() }.into()
    }

    pub(crate) fn path<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> Path {
        parts.into_iter().fold(self.root.clone(), Path::join)
    }

    /// Creates a file if it is absent, and returns the content that it ends up with. After an error, the file may exist
    /// or may appear later.
    pub(crate) async fn create(&self, path: &Path, content: Bytes) -> Result<Bytes, Error> {
        let mut pauses = RETRY_PAUSES.into_iter();
        loop {
            let error = match self.store.put_opts(path, content.clone().into(), PutMode::Create.into()).await {
                Ok(created) if !is_digest_mismatch(created.e_tag.as_deref(), &content) => return Ok(content),
                // S3 also reports that the file exists if there is a concurrent write, which can still fail.
                Ok(_) | Err(StoreError::AlreadyExists { .. }) => {
                    match self.read_expecting(path, |file| *file == content).await {
                        Ok(Some(existing)) => return Ok(existing),
                        Ok(None) => self.storage_error(
                            path,
                            "is missing, although the storage reported that it exists; \
                             check the storage, then try again",
                        ),
                        Err(error) => error,
                    }
                }
                Err(error) if folder::is_final(&error) => return Err(error.into()),
                Err(error) => error.into(),
            };
            tokio::time::sleep(pauses.next().ok_or(error)?).await;
        }
    }

    /// Reads a file until its content is as expected, or two consecutive reads agree (J8).
    pub(crate) async fn read_expecting(
        &self,
        path: &Path,
        is_expected: impl Fn(&Bytes) -> bool,
    ) -> Result<Option<Bytes>, Error> {
        let mut last = None;
        for _ in 0..READS_MAX {
            let file = self.read(path).await?;
            if file.as_ref().is_some_and(&is_expected) || last.as_ref() == Some(&file) {
                return Ok(file);
            }
            last = Some(file);
        }
        Err(self.storage_error(path, "returned different contents on every read; check the storage and the network"))
    }

    pub(crate) async fn read(&self, path: &Path) -> Result<Option<Bytes>, Error> {
        match async { self.store.get(path).await?.bytes().await }.await {
            Ok(content) => Ok(Some(content)),
            Err(StoreError::NotFound { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the names of all files below a directory.
    pub(crate) async fn list(&self, directory: &Path) -> Result<Vec<String>, Error> {
        let files: Vec<_> = self.store.list(Some(directory)).try_collect().await?;
        Ok(files.iter().filter_map(|file| file.location.filename()).map(str::to_owned).collect())
    }

    /// Returns the numbers of the numbered files in a directory, in ascending order.
    pub(crate) async fn file_numbers(&self, directory: &Path) -> Result<Vec<u64>, Error> {
        let mut numbers: Vec<u64> = self.list(directory).await?.iter().filter_map(|name| name.parse().ok()).collect();
        numbers.sort_unstable();
        Ok(numbers)
    }

    /// Deletes files in any order, ignoring those that do not exist.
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

/// Whether an ETag looks like an MD5 digest, as in S3, but does not match this content.
fn is_digest_mismatch(tag: Option<&str>, content: &[u8]) -> bool {
    let digits = tag.map(|tag| tag.trim_matches('"')).filter(|digits| digits.len() == 32);
    let digest = digits.and_then(|digits| u128::from_str_radix(digits, 16).ok());
    digest.is_some_and(|digest| digest != u128::from_be_bytes(Md5::digest(content).into()))
}

/// Returns the path of an entry or a version in its directory.
pub(crate) fn numbered_path(directory: &Path, number: u64) -> Path {
    directory.clone().join(format!("{number:020}"))
}

/// Runs requests concurrently, and returns their results in order.
pub(crate) async fn in_parallel<T>(work: Vec<impl Future<Output = Result<T, Error>>>) -> Result<Vec<T>, Error> {
    stream::iter(work).buffered(CONCURRENT_REQUESTS_MAX).try_collect().await
}
