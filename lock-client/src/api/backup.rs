//! Fetching a backup from one member.

use std::io::{self, Write};
use std::time::Duration;

use lock_protocol::{AuxiliaryAnswer, AuxiliaryCall, BackupAnswer, BackupHeader, BackupRequest, BackupWriter, Refusal};
use tarpc::client::RpcError;
use wire::{Tls, readable};

use crate::api::members::dial_member;
use crate::error::QueryError;
use crate::shell::connection::dial::{context, describe_rpc_error};

/// How long to wait for the member to collect its state. It does so in small parts, serving clients in between.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(300);
/// How long to wait for one part of the state.
const PART_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupFailure {
    /// The member could not be queried, or sent an unexpected response.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The member rejected the request.
    #[error("{0}")]
    Refused(#[from] Refusal),
    /// The backup could not be written, or the received state does not match its checksum.
    #[error("{0}")]
    Write(#[from] io::Error),
}

/// Backs up one member's state. Requires a tokio runtime.
///
/// Calls `place` to obtain the destination once the first chunk is ready. Returns the backup's header
/// and the destination, without flushing it.
///
/// # Errors
/// See [`BackupFailure`]. After an error, the destination does not contain a usable backup.
pub async fn fetch_backup<W: Write>(
    endpoint: &str,
    tls: Option<&Tls>,
    place: impl FnOnce() -> io::Result<W>,
) -> Result<(BackupHeader, W), BackupFailure> {
    let connected = dial_member(endpoint, tls).await?;
    let service = &connected.server.service;
    let ask = async |request, limit| answer_within(limit, endpoint, service.backup(context(), request)).await;
    let other = || failed(endpoint, "the member sent an unexpected response; this is a bug, so please report it");
    let BackupAnswer::Begun(header) = ask(BackupRequest::Begin, BEGIN_TIMEOUT).await? else {
        return Err(other());
    };
    // A restore learns the old cluster's members from this member's view, and warns if that view is older than the
    // state. The view is therefore read second.
    let answer = answer_within(PART_TIMEOUT, endpoint, service.auxiliary(context(), AuxiliaryCall::BackupView)).await?;
    let AuxiliaryAnswer::BackupView(view) = answer else { return Err(other()) };

    let mut writer = BackupWriter::begin(place()?, header.clone(), &view)?;
    while writer.written() < header.state_bytes {
        // The op number identifies the state that the member collected for `Begin`.
        let request = BackupRequest::Part { op: header.op, offset: writer.written() };
        match ask(request, PART_TIMEOUT).await? {
            // Accepting empty parts could make this loop run forever.
            BackupAnswer::Part(part) if !part.is_empty() => writer.part(&part)?,
            _ => return Err(other()),
        }
    }
    Ok((header, writer.finish()?))
}

async fn answer_within<T>(
    limit: Duration,
    endpoint: &str,
    call: impl Future<Output = Result<Result<T, Refusal>, RpcError>>,
) -> Result<T, BackupFailure> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(answer)) => answer.map_err(BackupFailure::from),
        Ok(Err(error)) => Err(failed(endpoint, &describe_rpc_error(error))),
        Err(_) => Err(failed(endpoint, &format!("no answer within {}", readable(limit)))),
    }
}

fn failed(endpoint: &str, why: &str) -> BackupFailure {
    QueryError::Refused(format!("{endpoint}: {why}")).into()
}
