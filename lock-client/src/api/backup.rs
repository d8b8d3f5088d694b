//! Fetching a backup from one member.

use std::io::{self, Write};
use std::time::Duration;

use lock_protocol::{BackupAnswer, BackupHeader, BackupRequest, BackupWriter, Refusal};
use wire::Tls;

use crate::api::members::dial_member;
use crate::error::QueryError;
use crate::shell::connection::dial::context;

/// Longest wait for the member to collect its state. It does so in small parts and serves clients
/// in between.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(300);
/// Longest wait for one part of the state.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupFailure {
    /// The member could not be asked, or its answer did not fit the question.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The member refused.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The backup could not be written, or the received state does not match its checksum.
    #[error("{0}")]
    Write(#[from] io::Error),
}

/// Backs up the state of one member. Needs a tokio runtime.
///
/// Calls `place` for the destination when the first part is ready. Returns the backup's header and
/// the destination, which is not flushed.
///
/// # Errors
/// See [`BackupFailure`]. The destination then contains no usable backup.
pub async fn fetch_backup<W: Write>(
    endpoint: &str,
    tls: Option<&Tls>,
    place: impl FnOnce() -> io::Result<W>,
) -> Result<(BackupHeader, W), BackupFailure> {
    let failed = |why: String| QueryError::Refused(format!("{endpoint}: {why}"));
    let connected = dial_member(endpoint, tls).await?;
    let service = &connected.server.service;
    let ask = async |request, limit| match tokio::time::timeout(limit, service.backup(context(), request)).await {
        Ok(Ok(answer)) => answer.map_err(BackupFailure::from),
        Ok(Err(error)) => Err(failed(format!("the connection broke: {error}")).into()),
        Err(_) => Err(failed(format!("no answer within {limit:?}")).into()),
    };
    let other = || failed("it answered another question".into());
    let BackupAnswer::Begun(header) = ask(BackupRequest::Begin, BEGIN_TIMEOUT).await? else {
        return Err(other().into());
    };
    let mut writer = BackupWriter::begin(place()?, header.clone())?;
    while writer.written() < header.state_bytes {
        let request = BackupRequest::Part { op: header.op, offset: writer.written() };
        match ask(request, PART_TIMEOUT).await? {
            BackupAnswer::Part(part) if !part.is_empty() => writer.part(&part)?,
            _ => return Err(other().into()),
        }
    }
    Ok((header, writer.finish()?))
}
