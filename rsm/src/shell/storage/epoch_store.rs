//! The store for `epoch-ss` mode, in which only the control record is kept in files.
//!
//! The incarnation ends when the process exits (see `stable_control`), so the replica's own memory is the only copy
//! needed, and an entry counts as durable as soon as the replica has it.

use std::path::Path;

use crate::shell::node::StartError;
use crate::shell::storage::stable_control::{IncarnationState, StableControl};
use crate::shell::storage::store::RecordStore;
use crate::{Control, Durability, Entry, Identity, MemberId, SnapshotImage, StoredState, Viewstamp};

/// The store for `epoch-ss` mode.
#[derive(Debug)]
pub(crate) struct EpochStore(StableControl);

impl EpochStore {
    /// Starts a new incarnation of the member in `dir`.
    pub(crate) fn open(dir: &Path, member: MemberId) -> Result<(EpochStore, StoredState), StartError> {
        let (mut stable, found) = StableControl::open(dir, Durability::EpochSs, member)?;
        let recovered = begin_anew(&mut stable, dir, member, found)?;
        Ok((EpochStore(stable), recovered))
    }
}

/// Starts an incarnation with no log or state.
pub(crate) fn begin_anew(
    stable: &mut StableControl,
    dir: &Path,
    member: MemberId,
    before: Option<IncarnationState>,
) -> Result<StoredState, StartError> {
    let life = IncarnationState::after(before);
    let view = life.control.config.as_ref().map_or(0, |config| config.last.number);
    tracing::info!(%member, view, "starting with an empty log and state");
    let identity = Identity { member, incarnation: life.incarnation };
    let control = life.control.clone();
    stable.begin(life).map_err(|error| StartError::Store { dir: dir.to_owned(), error })?;
    Ok(StoredState { identity, control, snapshot: None, skipped: None, entries: Vec::new(), dead_bytes: 0 })
}

impl RecordStore for EpochStore {
    fn append(&mut self, _: &Entry) -> Result<(), nvm_log::Error> {
        Ok(())
    }

    fn truncate_after(&mut self, _: u64) -> Result<(), nvm_log::Error> {
        Ok(())
    }

    fn set_control(&mut self, control: &Control) -> Result<(), nvm_log::Error> {
        self.0.set(control)
    }

    fn require_revision(&mut self, revision: u32) -> Result<(), nvm_log::Error> {
        self.0.require_revision(revision)
    }

    fn write_snapshot_part(&mut self, _: Viewstamp, _: u64, _: &[u8]) -> Result<(), nvm_log::Error> {
        Ok(())
    }

    fn write_snapshot(&mut self, _: &SnapshotImage) -> Result<(), nvm_log::Error> {
        Ok(())
    }

    fn install(&mut self, _: &SnapshotImage, _: bool, control: &Control) -> Result<(), nvm_log::Error> {
        self.0.set(control)
    }

    fn release_prefix(&mut self, _: u64) -> Result<(), nvm_log::Error> {
        Ok(())
    }

    fn flush(&mut self) -> Result<(), nvm_log::Error> {
        self.0.flush()
    }

    fn close(self) -> Result<(), nvm_log::Error> {
        self.0.close()
    }
}
