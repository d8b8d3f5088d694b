//! The files and variables through which one run passes its lock to the next.
//!
//! A ticket is never passed as an argument, because every user on a host can read those, and it never appears in a
//! message.
//!
//! `--claim` also requires the lock's name, so that the wrong ticket cannot run the command under a different lock.

use std::ffi::OsStr;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use daemon::files::NewFile;
use lock_client::{AcquireError, ClaimError, LockName, Ticket, TicketError, TransferError};
use serde_json::json;
use wire::{input, secret};

use crate::cluster::change::Change;
use crate::cluster::held_locks::HeldLocks;
use crate::cluster::session::{close, connect};
use crate::options::arguments::Common;
use crate::options::locking::{CancelTicket, TicketOptions};
use crate::output::failure::{Failure, exit};
use crate::output::text::quoted;
use crate::output::{print, print_json};
use crate::process::on_main_thread;

/// The lease of the session that cancels a ticket, and the timeout for its response.
const CANCEL_LEASE: Duration = Duration::from_secs(15);
/// Maximum size of a ticket file. The ticket for the longest name is about 400 bytes.
const FILE_MAX_BYTES: u64 = 4096;

/// Checks the options before a lock is acquired or a ticket is used. Returns the ticket to claim.
pub(super) fn prepare(options: &TicketOptions, names: &[LockName]) -> Result<Option<Ticket>, Failure> {
    let TicketOptions { transfer, ticket, ticket_env, claim, claim_env, .. } = options;
    // `--ticket` and `--claim` read a ticket in the same way, but only `--ticket` lets the run acquire the lock without
    // it.
    let file = ticket.as_ref().or(claim.as_ref());
    let variable = ticket_env.as_ref().or(claim_env.as_ref());

    if let Some(path) = transfer {
        reject_literal_ticket(path)?;
    }
    let uses_ticket = transfer.is_some() || file.is_some() || variable.is_some();
    if uses_ticket && names.len() > 1 {
        return Err(Failure::usage("a ticket can transfer only one lock; pass a single lock name"));
    }
    // This file is just a trial run, so that a bad path fails before the command is run.
    if let Some(path) = transfer {
        drop(new_file(path, names).map_err(Failure::usage)?);
    }

    let Some((source, ticket)) = read(file, variable)? else { return Ok(None) };
    if !names.contains(ticket.name()) {
        return Err(Failure::usage(format!(
            "the ticket in {source} is for another lock, {}; pass that lock name, or use a different ticket",
            quoted(ticket.name().as_str())
        )));
    }
    Ok(Some(ticket))
}

/// Reads the ticket from the file or else the variable, if either is given. Also returns a description of its source.
fn read(file: Option<&PathBuf>, variable: Option<&String>) -> Result<Option<(String, Ticket)>, Failure> {
    let (source, text) = match (file, variable) {
        (Some(path), _) => {
            reject_literal_ticket(path)?;
            secret::check_file(path)
                .map_err(|problem| Failure::usage(format!("cannot use the ticket file: {problem}")))?;
            (format!("the file {}", path.display()), input::read_text(path, FILE_MAX_BYTES))
        }
        (None, Some(name)) => {
            reject_literal_ticket(name)?;
            let Some(value) = input::variable(name) else {
                return Err(Failure::usage(format!(
                    "the variable {name} is empty or not exported; export it with the transfer ticket as its value"
                )));
            };
            (format!("the variable {name}"), Ok(value.to_string_lossy().into_owned()))
        }
        (None, None) => return Ok(None),
    };
    match text.and_then(|text| text.parse::<Ticket>().map_err(|error| error.to_string())) {
        Ok(ticket) => Ok(Some((source, ticket))),
        Err(problem) => Err(Failure::usage(format!("cannot read a ticket from {source}: {problem}"))),
    }
}

/// `lockctl cancel-ticket`. A spent ticket is not an error, because its lock is no longer parked either.
pub(crate) fn cancel(options: &CancelTicket, common: &Common) -> Result<u8, Failure> {
    let (_, ticket) = read(options.file.as_ref(), options.env.as_ref())?.expect("the parser requires one of them");
    on_main_thread(async {
        let client = connect(common, CANCEL_LEASE, common.connect_timeout()).await?;
        let claimed = client.claim_timeout(&ticket, CANCEL_LEASE).await.map(drop);
        close(&client).await;
        let name = ticket.name().as_str();
        match claimed {
            Ok(()) | Err(ClaimError::Spent) if common.json => {
                print_json(&json!({ "name": name, "cancelled": claimed.is_ok() }))?;
            }
            Ok(()) => print(&format!("freed {}\n", quoted(name)))?,
            Err(ClaimError::Spent) => print("the ticket was already used or has expired\n")?,
            Err(ClaimError::Acquire(error @ (AcquireError::Timeout { .. } | AcquireError::SessionLost))) => {
                return Err(Change::of_lock("release", ticket.name()).unanswered(error));
            }
            Err(ClaimError::Acquire(error)) => return Err(error.into()),
            Err(error) => return Err(Failure::usage(error)),
        }
        Ok(exit::OK)
    })
}

/// Parks the lock and writes its ticket, if the options ask for that.
pub(super) async fn transfer(options: &TicketOptions, names: &[LockName], held: &mut HeldLocks) -> Result<(), Failure> {
    let (Some(path), Some(within)) = (&options.transfer, options.within) else { return Ok(()) };
    let failed = |status, problem| Failure::new(status, format!("the lock was not transferred: {problem}"));
    let mut file = new_file(path, names).map_err(|problem| failed(exit::SYSTEM, problem))?;
    let (ticket, result) = match held.transfer(within).await {
        Ok(ticket) => (ticket, Ok(())),
        Err(TransferError::Unknown(ticket)) => {
            let unknown = Change::of_lock("transfer", ticket.name()).unanswered("no primary responded in time");
            let hint = format!("if the lock is parked, claim it as usual with the ticket in {}", path.display());
            (ticket, Err(unknown.with_hint(&hint)))
        }
        Err(error @ TransferError::NotHeld) => return Err(failed(exit::LOST, error.to_string())),
        Err(error) => return Err(failed(exit::UNAVAILABLE, error.to_string())),
    };
    if let Err(error) = writeln!(file, "{ticket}").and_then(|()| file.replace()) {
        // Without its ticket, the lock would stay parked until the deadline.
        drop(held.client.claim_timeout(&ticket, held.client.lease()).await);
        return Err(failed(exit::SYSTEM, format!("cannot write the ticket to {}: {error}", path.display())));
    }
    result
}

/// Creates the file for a ticket, which only gets its final path with [`NewFile::replace`]. A mistyped path must not
/// destroy data, so this fails if the path exists, unless it is a regular file that is empty or contains a ticket for
/// the same lock.
fn new_file(path: &Path, names: &[LockName]) -> Result<NewFile, String> {
    let refused = |problem: &str| format!("cannot use {} for --transfer: {problem}", path.display());
    // `input::path` catches typos, such as a `~` that the shell did not expand. Symbolic links are not followed,
    // because `replace` would replace the link itself.
    let existing = input::path(path.as_os_str())?.symlink_metadata();
    let means_stdout_or_directory = path == "-" || path.to_string_lossy().ends_with('/');
    if means_stdout_or_directory {
        return Err(refused("the path must be a regular file"));
    }

    // A path without readable metadata counts as new. `NewFile::new` fails below if its directory is unusable.
    if let Ok(existing) = existing {
        if !existing.is_file() {
            return Err(refused("the path must be a regular file"));
        }
        let text = input::read_text(path, FILE_MAX_BYTES).map_err(|problem| refused(&problem))?;
        let is_ticket_of_this_lock = text.parse::<Ticket>().is_ok_and(|old| names.contains(old.name()));
        if !text.trim().is_empty() && !is_ticket_of_this_lock {
            return Err(refused("the file contains something other than a ticket for this lock; choose another path"));
        }
    }

    // Only the owner may read the file, because anyone who reads the ticket can claim the lock.
    NewFile::new(path, 0o600).map_err(|error| refused(&error.to_string()))
}

/// Fails if the user passed the ticket itself instead of the name of its file or variable.
fn reject_literal_ticket(argument: impl AsRef<OsStr>) -> Result<(), Failure> {
    match argument.as_ref().to_string_lossy().parse::<Ticket>() {
        Ok(_) | Err(TicketError::Damaged) => Err(Failure::usage(
            "do not pass the ticket itself, because other users can see the command line; pass the path of its file, \
             or the name of its variable without '$'",
        )),
        Err(_) => Ok(()),
    }
}
