//! Reads the file system's rows from one member.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::timeout;

use super::member::{Member, context};
use crate::model::limits::OPERATION_TIMEOUT;
use crate::model::service::{Marker, Page, ReaderId};
use crate::store::database::Database;

/// How many bytes of rows [`Reader::copy_to`] writes per transaction.
const TRANSACTION_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Reader {
    pub(super) member: Arc<Member>,
    pub(super) id: ReaderId,
}

impl Reader {
    /// Starts reading a member's checkpoints.
    pub(crate) async fn of_checkpoints(member: Arc<Member>, marker: Marker) -> Result<Self, String> {
        let id = member.ask(|client| client.read_checkpoints(context(), marker)).await?;
        Ok(Reader {
            id: id.ok_or(
                "the member is still catching up, or too many backups and checks are running; try again later",
            )?,
            member,
        })
    }

    pub(crate) async fn next_page(&self) -> Result<Page, String> {
        let page = self.member.ask(|client| client.next_page(context(), self.id)).await;
        let page = page.and_then(|page| page.ok_or_else(|| "the transfer was interrupted; try again".into()));
        page.map_err(|problem| format!("cannot read the database of the member at {}: {problem}", self.member.endpoint))
    }

    /// Writes the remaining pages to a database, until it matches the member's state as of a single op. `on_page` is
    /// called with the size of each page in bytes.
    pub(crate) async fn copy_to(&self, database: &Database, mut on_page: impl FnMut(u64)) -> Result<(), String> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        loop {
            let page = self.next_page().await?;
            let size = page.rows.iter().map(|(key, value)| key.len() + value.as_ref().map_or(0, |value| value.len()));
            let size: usize = size.sum();
            on_page(size as u64);
            rows.extend(page.rows);
            bytes += size;

            if page.is_last || bytes >= TRANSACTION_BYTES {
                write_rows(database, std::mem::take(&mut rows)).await?;
                bytes = 0;
            }
            if page.is_last {
                return Ok(());
            }
        }
    }

    /// Closes the reader. Without this call, the member closes it after a minute.
    pub(crate) async fn end(self) {
        drop(timeout(OPERATION_TIMEOUT, self.member.client.end_reading(context(), self.id)).await);
    }
}

/// Writes rows in one transaction, on a blocking thread. A row without a value is deleted.
async fn write_rows(database: &Database, rows: Vec<(Bytes, Option<Bytes>)>) -> Result<(), String> {
    let target = database.clone();
    let write = move || target.write(rows.iter().map(|(key, value)| (key, value)));
    let written = tokio::task::spawn_blocking(write).await.map_err(|bug| bug.to_string())?;
    written.map_err(|error| format!("cannot write to {database:?}: {error}"))
}
