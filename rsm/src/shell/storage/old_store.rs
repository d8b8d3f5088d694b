//! Reads the store of a stopped member, in any durability mode, without writing to it.

use std::path::Path;

use nvm_log::{Outcome, Store, StoreContents};

use crate::shell::commit_note;
use crate::shell::node::StartError;
use crate::shell::storage::format::{self, FormatError};
use crate::shell::storage::store::{decode, to_log_identity};
use crate::shell::storage::{evidence, memory_file};
use crate::{ClusterId, Control, Identity, Incarnation, MemberId, StoredState, View};

/// What remains of a member.
#[derive(Debug)]
#[non_exhaustive]
pub struct OldStore {
    /// The control record, the snapshot and the readable entries. The last entries may be uncommitted.
    pub stored: StoredState,
    /// The cluster, if the store records one.
    pub cluster: Option<ClusterId>,
    /// See [`highest_op`].
    pub highest_op: u64,
    /// Whether the log and snapshot were in memory that is not available.
    pub lacks_memory: bool,
    /// Whether an incomplete log tail that may have been durable was dropped.
    pub has_uncertain_end: bool,
    /// Whether the member has stopped because the cluster lacks its committed entries.
    pub is_diverged: bool,
}

/// Reads a member's data directory. In `ring` mode, the log comes from `memory_dir`. Returns `None` if there is no
/// store.
///
/// # Errors
/// Fails if the store is in use or cannot be read.
pub fn read_old_store(dir: &Path, memory_dir: &Path) -> Result<Option<OldStore>, StartError> {
    // These errors' messages contain advice meant for a member that is starting up.
    let damage = match read(dir, memory_dir) {
        Err(StartError::Store { error: nvm_log::Error::NotFound { .. }, .. }) => return Ok(None),
        Err(StartError::Store { error: nvm_log::Error::Damaged { part, detail }, .. }) => {
            format!("the {part} is damaged ({detail})")
        }
        Err(StartError::Format { error: FormatError::Malformed { what }, .. }) => format!("the {what} is malformed"),
        other => return other.map(Some),
    };
    let problem = format!("{damage}; keep this directory, and restore from other directories or from a backup");
    Err(StartError::Content { dir: dir.to_owned(), problem })
}

/// Like [`read_old_store`], but with the errors that a member reports at startup.
fn read(dir: &Path, memory_dir: &Path) -> Result<OldStore, StartError> {
    let in_format = |error| StartError::Format { dir: dir.to_owned(), error };
    let mut contents = contents_of(dir)?;
    let (control, location) = match contents.control.take() {
        Some(blob) => decode_any_control(&blob).map_err(in_format)?,
        None => (Control::default(), LogLocation::SameDirectory),
    };

    let mut lacks_memory = false;
    match location {
        LogLocation::SameDirectory => {}
        LogLocation::ProcessMemory => lacks_memory = true,
        LogLocation::SharedMemory(incarnation) => {
            let owner = Identity { member: MemberId(contents.identity.member), incarnation };
            match read_current_memory(dir, memory_dir, owner) {
                Some(memory) => contents = memory,
                None => lacks_memory = true,
            }
        }
    }

    let cluster = control.config.as_ref().map(|config| config.last.cluster);
    let highest_op = highest_op_in(&contents);
    let outcome = contents.outcome.clone();
    let stored = StoredState { control, ..decode(contents).map_err(in_format)? };
    let has_uncertain_end = match outcome {
        Outcome::Uncertain { .. } => true,
        // The store knows which ops are damaged, and `highest_op` includes them.
        Outcome::Corrupt { .. } => false,
        // The log looks complete, but the member may have noted the flush of a later entry in a separate file.
        _ => commit_note::read_flush_note(dir).is_some_and(|note| note.lost_ops(&stored).is_some()),
    };
    let is_diverged = evidence::check(dir).is_err();
    Ok(OldStore { stored, cluster, highest_op, lacks_memory, has_uncertain_end, is_diverged })
}

/// The location of the log and snapshot that belong to a control record.
enum LogLocation {
    SameDirectory,
    /// `ring` mode: in this incarnation's shared memory.
    SharedMemory(Incarnation),
    /// `epoch-ss` mode: they were lost when the member's process exited.
    ProcessMemory,
}

/// Decodes a control record of any durability mode. Its format shows where the log is.
fn decode_any_control(blob: &[u8]) -> Result<(Control, LogLocation), FormatError> {
    match format::control_of(blob) {
        Ok(control) => return Ok((control, LogLocation::SameDirectory)),
        Err(FormatError::Mode { .. }) => {}
        Err(error) => return Err(error),
    }
    if let Ok((incarnation, _, control)) = format::decode_mirrored_incarnation(blob) {
        return Ok((control, LogLocation::SharedMemory(incarnation)));
    }
    if format::memory_of(blob).is_ok() {
        // The directory is itself a `ring` mode shared memory, which has a log but no view.
        return Ok((Control::default(), LogLocation::SameDirectory));
    }
    let (_, control) = format::decode_incarnation(blob)?;
    Ok((control, LogLocation::ProcessMemory))
}

/// The log and the snapshot in `memory_dir`. Returns `None` if they cannot be read, belong to another store, or are not
/// the memory that the data directory `dir` records as current (S14).
fn read_current_memory(dir: &Path, memory_dir: &Path, owner: Identity) -> Option<StoreContents> {
    let mut memory = Store::read(memory_dir).ok()?;
    if memory.identity != to_log_identity(owner) {
        return None;
    }

    // A memory without a number is not filled yet.
    let blob = memory.control.take()?;
    let id = format::memory_of(&blob).ok()?;
    if memory_file::read(dir).excludes(owner.incarnation, id) {
        return None;
    }
    Some(memory)
}

/// The last view that a store in any durability mode knows to be decided, found without reading its log. Returns `None`
/// if the store has no view, is in use, or cannot be read.
pub fn stored_view(dir: &Path) -> Option<View> {
    let blob = Store::read_control(dir).ok()??;
    let control = format::control_of(&blob)
        .or_else(|_| format::decode_mirrored_incarnation(&blob).map(|(.., control)| control))
        .or_else(|_| format::decode_incarnation(&blob).map(|(_, control)| control));
    Some(control.ok()?.config?.last)
}

/// Returns the highest op number in the store, including those in damaged ranges, or 0 if it has no ops. The store must
/// not be in use.
///
/// # Errors
/// Fails if there is no store, it is in use, or it cannot be read.
pub fn highest_op(dir: &Path) -> Result<u64, StartError> {
    contents_of(dir).map(|contents| highest_op_in(&contents))
}

fn contents_of(dir: &Path) -> Result<StoreContents, StartError> {
    Store::read(dir).map_err(|error| StartError::Store { dir: dir.to_owned(), error })
}

fn highest_op_in(contents: &StoreContents) -> u64 {
    let lost = match &contents.outcome {
        Outcome::Corrupt { ranges } => ranges.iter().map(|range| *range.end()).max(),
        _ => None,
    };
    let snapshot = contents.snapshot.as_ref().map(|(meta, _)| meta.op);
    let logged = contents.frames.last().map(nvm_log::Frame::last_op);
    [Some(contents.last_op), lost, snapshot, logged].into_iter().flatten().max().unwrap_or_default()
}
