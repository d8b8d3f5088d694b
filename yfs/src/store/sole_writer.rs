//! Finds out whether another store uses the same directory of the bucket (Y12).
//!
//! A copy of the members' directories has the same id as the original, and would treat the other's objects
//! as unused. So each primary notes a committed op in the bucket. A later primary of the same history has
//! executed that op before it serves. A primary that has not is part of another history. It leaves a second
//! note, and no store deletes objects until an operator has removed that note.

use rsm::Handle;

use super::server::submit;
use super::state::machine::Store;
use crate::client::bucket::Bucket;
use crate::model::change::Command;

/// Name of the object with an op and the id of the process that has written it.
const WRITER: &str = "writer";
/// Name of the object that exists after two stores have used the directory.
pub(crate) const SHARED: &str = "shared";

/// The part of a member.
pub(super) struct Writer {
    /// Random id of this process.
    id: u128,
}

impl Writer {
    pub(super) fn new() -> Self {
        Writer { id: rand::random() }
    }

    /// Returns an error unless this store is the only one that uses the directory. Also renews the note, and returns
    /// whether that has succeeded. A full bucket refuses the note, and must not stop deletions.
    pub(super) async fn confirm(&self, handle: &Handle, bucket: &Bucket) -> Result<bool, String> {
        let progress =
            async || handle.visit(|store: &mut Store| store.ops()).await.ok_or("the member is shutting down");
        let note = bucket.read_note(WRITER).await?;
        let (_, last_op) = progress().await?;
        // This proves that no successor has written the note, and commits an op after `last_op`.
        submit(handle, &Command::NOTHING).await.map_err(|refusal| refusal.to_string())?;

        // This primary began to serve after `inherited_op`. No predecessor in its history can have noted a later op.
        let (inherited_op, _) = progress().await?;
        if let Some((noted_op, writer)) = note.as_deref().and_then(parse)
            && writer != self.id
            && noted_op > inherited_op
        {
            bucket.write_note(SHARED, "Two copies of a yfs store have used this folder.\n".into()).await?;
        }

        let renewed = bucket.write_note(WRITER, format!("{} {}\n", last_op + 1, self.id)).await;
        let is_shared = bucket.read_note(SHARED).await?.is_some();
        if let Err(line) = &renewed {
            bucket.warn(&format!("{line}; will try again later"));
        }
        if is_shared {
            return Err(shared_line(bucket));
        }
        Ok(renewed.is_ok())
    }
}

/// Explains the object [`SHARED`].
pub(crate) fn shared_line(bucket: &Bucket) -> String {
    format!(
        "two copies of this store have used the bucket {}, so both have stopped cleaning up unused data to avoid \
         deleting each other's files; shut down one copy permanently, then delete the object '{SHARED}' from \
         the bucket (it is next to the object 'id')",
        bucket.address
    )
}

fn parse(note: &[u8]) -> Option<(u64, u128)> {
    let (op, id) = std::str::from_utf8(note).ok()?.trim_end().split_once(' ')?;
    Some((op.parse().ok()?, id.parse().ok()?))
}
