//! The control record in files, for the modes that keep the log in memory.
//!
//! A member that has lost its memory must not continue with its old incarnation's promises and votes. It does not need
//! them either, because no view counts an incarnation that it does not list (S1, S3, S10). It needs only the last view,
//! which tells it which members can list it, and keeps it from ever creating a second cluster. A new incarnation
//! therefore starts with one durable write, of its number and the last view. In `ring` mode, the record also identifies
//! the mirror (S14).

use std::path::Path;

use nvm_log::{Options, Store};

use crate::shell::node::StartError;
use crate::shell::storage::format::{self, FormatError};
use crate::shell::storage::store::{RecordStore, check_member, open_or_format, start_error, with_revision_of};
use crate::{Control, Durability, Incarnation, MemberId, Mirror};

/// Size of this store's unused log, which is the minimum allowed.
const LOG_BYTES: u64 = 16 << 10;

/// What one incarnation must remember besides its log and snapshot.
#[derive(Clone, Debug)]
pub(crate) struct IncarnationState {
    pub(crate) incarnation: Incarnation,
    /// Only in `ring` mode.
    pub(crate) mirror: Option<Mirror>,
    pub(crate) control: Control,
}

impl IncarnationState {
    /// A new incarnation after an old one.
    pub(crate) fn after(before: Option<IncarnationState>) -> Self {
        let control = Control::inherited(before.and_then(|life| life.control.config).map(|config| config.last));
        IncarnationState { incarnation: Incarnation(rand::random()), mirror: None, control }
    }
}

/// The control record in the data directory.
#[derive(Debug)]
pub(crate) struct StableControl {
    store: Store,
    mode: Durability,
    state: IncarnationState,
    is_flushed: bool,
}

impl StableControl {
    /// Opens or creates the store. Also returns what the last incarnation wrote, if there was one.
    pub(crate) fn open(
        dir: &Path,
        mode: Durability,
        member: MemberId,
    ) -> Result<(Self, Option<IncarnationState>), StartError> {
        let in_dir = |error| StartError::Store { dir: dir.to_owned(), error };
        let options = Options { ring_bytes: LOG_BYTES, ..Options::default() };
        let (store, opened) = open_or_format(dir, &options, member).map_err(in_dir)?;
        check_member(&opened, member).map_err(|refusal| start_error(refusal, dir.to_owned(), member))?;
        let in_format = |error| StartError::Format { dir: dir.to_owned(), error };
        if !opened.frames.is_empty() || opened.snapshot.is_some() {
            // The store has a log, so it belongs to another mode.
            return Err(in_format(FormatError::Mode { stored: format::MODES_WITH_LOG }));
        }
        let found = opened
            .control
            .as_deref()
            .map(|blob| decode_incarnation_state(blob, mode))
            .transpose()
            .map_err(in_format)?;
        let none = IncarnationState { incarnation: Incarnation::NONE, mirror: None, control: Control::default() };
        Ok((StableControl { store, mode, state: none, is_flushed: true }, found))
    }

    /// Starts or continues an incarnation. Durable on return.
    pub(crate) fn begin(&mut self, life: IncarnationState) -> Result<(), nvm_log::Error> {
        self.state = life;
        self.write()?;
        self.flush()
    }

    /// The record's contents.
    pub(crate) fn state(&self) -> &IncarnationState {
        &self.state
    }

    /// The mirror stored in the record.
    pub(crate) fn mirror(&self) -> Option<Mirror> {
        self.state.mirror
    }

    /// Sets the control record. Durable after the next flush.
    pub(crate) fn set(&mut self, control: &Control) -> Result<(), nvm_log::Error> {
        self.state.control.clone_from(control);
        self.write()
    }

    /// Sets the mirror. Durable after the next flush.
    pub(crate) fn set_mirror(&mut self, mirror: Option<Mirror>) -> Result<(), nvm_log::Error> {
        self.state.mirror = mirror;
        self.write()
    }

    fn write(&mut self) -> Result<(), nvm_log::Error> {
        self.is_flushed = false;
        let IncarnationState { incarnation, mirror, control } = &self.state;
        let blob = match self.mode {
            Durability::Ring => format::mirrored_incarnation_blob(*incarnation, *mirror, control),
            _ => format::incarnation_blob(*incarnation, control),
        };
        self.store.set_control(&with_revision_of(&self.store, &blob))
    }

    /// See [`RecordStore::require_revision`]. Later incarnations keep the revision.
    pub(crate) fn require_revision(&mut self, revision: u32) -> Result<(), nvm_log::Error> {
        self.store.require_revision(revision)
    }

    /// Makes the record durable, if it has changed.
    pub(crate) fn flush(&mut self) -> Result<(), nvm_log::Error> {
        if self.is_flushed {
            return Ok(());
        }
        self.store.flush()?;
        self.is_flushed = true;
        Ok(())
    }

    pub(crate) fn close(self) -> Result<(), nvm_log::Error> {
        self.store.close()
    }
}

fn decode_incarnation_state(blob: &[u8], mode: Durability) -> Result<IncarnationState, FormatError> {
    if mode == Durability::Ring {
        let (incarnation, mirror, control) = format::decode_mirrored_incarnation(blob)?;
        return Ok(IncarnationState { incarnation, mirror, control });
    }
    let (incarnation, control) = format::decode_incarnation(blob)?;
    Ok(IncarnationState { incarnation, mirror: None, control })
}
