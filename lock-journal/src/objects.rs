//! The objects in the storage: one file `objects/NAME/VERSION` for each version (J3).
//!
//! A *tombstone* is the version of an object that records its deletion.

use object_store::path::Path;

use crate::error::Error;
use crate::format::{Object, decode, encode, escape, is_intact};
use crate::storage::{Storage, numbered};

fn directory(storage: &Storage, name: &str) -> Result<Path, Error> {
    Ok(storage.path(["objects", &escape(name)?]))
}

/// Reads the greatest version. The caller must hold the object's lock, so that this version neither
/// appears nor disappears during the listing.
pub(crate) async fn load(storage: &Storage, name: &str) -> Result<Object, Error> {
    let directory = directory(storage, name)?;
    let Some(version) = storage.numbers(&directory).await?.pop() else {
        return storage.check_id().await.map(|()| Object::default());
    };
    let path = numbered(&directory, version);
    let object = storage.read_expecting(&path, is_intact).await?.and_then(|file| decode::<Object>(&file));
    object.filter(|object| object.version == version).ok_or(Error::Damaged(path))
}

/// Writes a logged version, unless the object has a later one. Then deletes the older
/// versions. This needs no lock: if a greater version appears meanwhile, it hides the new file, and
/// the next write deletes it.
pub(crate) async fn store(storage: &Storage, name: &str, object: Object) -> Result<(), Error> {
    let directory = directory(storage, name)?;
    let mut versions = storage.numbers(&directory).await?;
    let stored = versions.last().copied().unwrap_or(0);
    if stored >= object.version {
        versions.pop();
    }
    // A listed file with this version may come from a write that failed, so it is created again (J8).
    if stored <= object.version {
        let path = numbered(&directory, object.version);
        let file = encode(&object);
        let found = storage.create(&path, file.clone()).await?;
        if found != file && decode::<Object>(&found).is_none() {
            return Err(Error::Damaged(path));
        }
    }
    storage.delete(versions.into_iter().map(|version| numbered(&directory, version)).collect()).await
}
