//! Checks that a store provides the guarantees that the journal relies on.
//!
//! A versioned bucket is rejected because each deletion leaves a marker, which slows down listings and cannot be
//! removed through the storage interface.

use futures::future::join_all;
use object_store::path::Path;
use object_store::{Error as StoreError, GetOptions, ObjectStore, PutMode};

use crate::error::Error;
use crate::storage::Storage;

/// Number of requests that race to create the same file. Some servers check the condition before they write, so they
/// only reject a second create once the first has finished.
const RACING_REQUESTS: u8 = 4;

/// How `open` treats a bucket that retains deleted files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Versioning {
    Reject,
    Accept,
}

/// Creates and deletes one file with a new name.
pub(crate) async fn probe(storage: &Storage, versioning: Versioning) -> Result<(), Error> {
    let path = storage.path(["probes", &format!("{:016x}", rand::random::<u64>())]);
    let version = check_concurrent_creates(&*storage.store, &path).await;
    let deleted = storage.delete(vec![path.clone()]).await;
    let version = version?;
    deleted?;
    if version.is_none() || versioning == Versioning::Accept {
        return Ok(());
    }
    // Some stores return a version id even if they keep only the newest version.
    match storage.store.get_opts(&path, GetOptions { version, ..GetOptions::default() }).await {
        Err(StoreError::NotFound { .. }) => Ok(()),
        Ok(_) | Err(StoreError::PermissionDenied { .. }) => Err(Error::Versioned(storage.store.to_string())),
        Err(error) => Err(error.into()),
    }
}

/// Checks that at most one of several creates succeeds. Returns the version id that the store gave the file.
async fn check_concurrent_creates(store: &dyn ObjectStore, path: &Path) -> Result<Option<String>, Error> {
    let unsupported = || Error::Unsupported(store.to_string());
    let create = |rival| store.put_opts(path, vec![rival].into(), PutMode::Create.into());
    let mut results = join_all((0..RACING_REQUESTS).map(create)).await;
    // The last create comes after the race, so it runs into a file that has been fully written.
    results.push(create(RACING_REQUESTS).await);

    let mut created_versions = Vec::new();
    let mut has_refusal = false;
    let mut failure = None;
    for result in results {
        match result {
            Ok(result) => created_versions.push(result.version),
            Err(StoreError::AlreadyExists { .. }) => has_refusal = true,
            Err(StoreError::NotImplemented { .. } | StoreError::NotSupported { .. }) => return Err(unsupported()),
            Err(error) => failure = Some(error),
        }
    }

    if created_versions.len() > 1 {
        return Err(unsupported());
    }
    // Only a rejection proves that the store checks for an existing file. Once we have seen one, other failures do not
    // matter.
    if !has_refusal && let Some(error) = failure {
        return Err(error.into());
    }

    // The caller uses the version id to detect a bucket that retains deleted files. If the winner's response was lost,
    // there is no id, and that check is left to the next client that opens the journal.
    let version = created_versions.pop().flatten();
    // S3 uses the id "null" for a file that was written without versioning.
    Ok(version.filter(|version| version != "null"))
}
