//! Objects in storage, with one file `objects/NAME/VERSION` per version (J3).
//!
//! A *tombstone* is a version that records an object's deletion.

use object_store::path::Path;

use crate::error::Error;
use crate::format::{Object, decode, encode, escape, is_intact};
use crate::storage::{Storage, numbered_path};

fn directory(storage: &Storage, name: &str) -> Result<Path, Error> {
    Ok(storage.path(["objects", &escape(name)?]))
}

/// Reads the highest version. The caller must hold the object's lock, so that this version cannot appear or disappear
/// during the listing.
pub(crate) async fn load(storage: &Storage, name: &str) -> Result<Object, Error> {
    let directory = directory(storage, name)?;
    let Some(version) = storage.file_numbers(&directory).await?.pop() else {
        return storage.check_id().await.map(|()| Object::default());
    };
    let path = numbered_path(&directory, version);
    let object = storage.read_expecting(&path, is_intact).await?.and_then(|file| decode::<Object>(&file));
    object.filter(|object| object.version == version).ok_or(Error::Damaged(path))
}

/// Writes a logged version unless the object has a later one, and then deletes the older versions. No lock is needed:
/// if a higher version appears in the meantime, it hides the new file, which the next write deletes.
pub(crate) async fn store(storage: &Storage, name: &str, object: Object) -> Result<(), Error> {
    let directory = directory(storage, name)?;
    let mut versions = storage.file_numbers(&directory).await?;
    let stored = versions.last().copied().unwrap_or(0);
    if stored >= object.version {
        versions.pop();
    }
    // A listed file with this version may be left over from a failed write, so create it again (J8).
    if stored <= object.version {
        let path = numbered_path(&directory, object.version);
        let file = encode(&object);
        let found = storage.create(&path, file.clone()).await?;
        if found != file && decode::<Object>(&found).is_none() {
            return Err(Error::Damaged(path));
        }
    }
    storage.delete(versions.into_iter().map(|version| numbered_path(&directory, version)).collect()).await
}
