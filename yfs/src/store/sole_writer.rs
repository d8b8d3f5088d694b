//! Detects whether another store is using the same directory in the bucket (Y12).
//!
//! A copy of the members' directories has the same id as the original, and each would treat the other's objects as
//! unused. Every primary therefore writes a note with a committed op to the bucket. A later primary in the same history
//! has executed that op before it becomes active, so one that has not must belong to another history. It then leaves a
//! second note, and no store deletes objects until an operator has removed that note.

use rsm::Handle;

use super::server::submit;
use super::state::machine::Store;
use crate::client::bucket::Bucket;
use crate::model::change::Command;

/// Name of the object that holds an op and the id of the process that wrote it.
const WRITER_OBJECT: &str = "writer";
/// Name of the object that is created once two stores have used the directory.
pub(crate) const SHARED_OBJECT: &str = "shared";

/// One member's part in this check.
pub(super) struct Writer {
    /// A random id for this process.
    id: u128,
}

impl Writer {
    pub(super) fn new() -> Self {
        Writer { id: rand::random() }
    }

    /// Fails unless this store is the only one using the directory. Also renews the note, and returns whether that
    /// succeeded, since a full bucket rejects the note but must not stop deletions.
    pub(super) async fn confirm(&self, handle: &Handle, bucket: &Bucket) -> Result<bool, String> {
        let progress =
            async || handle.visit(|store: &mut Store| store.ops()).await.ok_or("the member is shutting down");
        let note = bucket.read_small_object(WRITER_OBJECT).await?;
        let (_, last_op) = progress().await?;
        // This proves that no successor has written the note, and commits an op after `last_op`.
        submit(handle, &Command::NOTHING).await.map_err(|refusal| refusal.to_string())?;

        // This primary became active after `inherited_op`, so no predecessor in its history can have noted a later op.
        let (inherited_op, _) = progress().await?;
        if let Some((noted_op, writer)) = note.as_deref().and_then(parse)
            && writer != self.id
            && noted_op > inherited_op
        {
            bucket
                .write_small_object(SHARED_OBJECT, "Two copies of a yfs store have used this folder.\n".into())
                .await?;
        }

        let renewed = bucket.write_small_object(WRITER_OBJECT, format!("{} {}\n", last_op + 1, self.id)).await;
        let is_shared = bucket.read_small_object(SHARED_OBJECT).await?.is_some();
        if let Err(line) = &renewed {
            bucket.warn(&format!("{line}; will try again later"));
        }
        if is_shared {
            return Err(shared_directory_message(bucket));
        }
        Ok(renewed.is_ok())
    }
}

/// Explains the [`SHARED_OBJECT`] object.
pub(crate) fn shared_directory_message(bucket: &Bucket) -> String {
    format!(
        "two copies of this store have used the bucket {}, so both have stopped cleaning up unused data to avoid \
         deleting each other's files; shut down one copy permanently, then delete the object '{SHARED_OBJECT}' from \
         the bucket (it is next to the object 'id')",
        bucket.address
    )
}

fn parse(note: &[u8]) -> Option<(u64, u128)> {
    let (op, id) = std::str::from_utf8(note).ok()?.trim_end().split_once(' ')?;
    Some((op.parse().ok()?, id.parse().ok()?))
}
