//! Seals and replays another client's log. Every step is safe to repeat, and none needs a lock.

use bytes::Bytes;
use lock_client::SessionId;

use crate::error::Error;
use crate::format::{Changes, Entry, SEAL, decode, is_intact};
use crate::log::Log;
use crate::objects;
use crate::storage::{Storage, in_parallel};

/// The recovery hook. A session has no registered log if it was closing, or if its log has already been replayed.
pub(crate) async fn recover(storage: Storage, dead: SessionId) -> Result<(), Error> {
    for log in Log::registered(&storage).await? {
        if log.name.starts_with(&format!("{dead}-")) {
            replay(&log).await?;
        }
    }
    Ok(())
}

/// Seals a log, applies its changes to the objects, and deletes everything but the seal.
pub(crate) async fn replay(log: &Log) -> Result<(), Error> {
    let storage = &log.storage;
    let end = seal(log).await?;
    // The listing in `seal` may have missed entries that the owner was appending.
    let mut numbers = storage.file_numbers(&log.directory).await?;
    numbers.retain(|number| *number < end);
    let changes = read(log, &numbers).await?;
    in_parallel(changes.iter().map(|(name, object)| objects::store(storage, name, object.clone())).collect()).await?;
    log.delete(numbers).await?;
    storage.delete(vec![log.closing_path()]).await?;
    tracing::info!(log = log.name, objects = changes.len(), "replayed another session's journal log");
    log.unregister().await
}

/// Claims the owner's next entry number, and returns it (J4). An owner that is still appending cannot trim, so at worst
/// the loop continues until its log is full.
async fn seal(log: &Log) -> Result<u64, Error> {
    log.storage.create(&log.closing_path(), Bytes::new()).await?;
    let mut number = log.storage.file_numbers(&log.directory).await?.pop().unwrap_or(1);
    while log.storage.create(&log.entry(number), SEAL).await? != SEAL {
        number += 1;
    }
    Ok(number)
}

/// Returns the last version of each object in these entries. `numbers` must be in ascending order.
async fn read(log: &Log, numbers: &[u64]) -> Result<Changes, Error> {
    let paths: Vec<_> = numbers.iter().map(|number| log.entry(*number)).collect();
    let files = in_parallel(paths.iter().map(|path| log.storage.read_expecting(path, is_intact)).collect()).await?;

    let mut changes = Changes::new();
    for (&number, file) in numbers.iter().zip(files) {
        // An entry is deleted only after its objects are written (J5), so a missing one needs no replay.
        let Some(file) = file else { continue };
        // A slow replay may have put its seal at the number of such a deleted entry.
        if file == SEAL {
            continue;
        }

        match decode::<Entry>(&file) {
            Some(entry) if entry.number == number => changes.extend(entry.changes),
            _ => return Err(Error::Damaged(log.entry(number))),
        }
    }
    Ok(changes)
}
