//! Keeps an upgraded store's state in a database.
//!
//! From time to time, the recent changes are written in a single transaction, called a *checkpoint*. The snapshot in
//! `rsm` is then only a *marker*, which identifies the file system and an op.
//!
//! ```text
//! "YFS" | format, 2 | id of the file system | op
//! ```
//!
//! # Rules
//!
//! - **Y7.** The database holds exactly the state after one committed op. A checkpoint is atomic, and so
//!   is the switch to a copy of another member's database.
//! - **Y8.** A member only stores or installs a marker if its database durably includes that op, so `rsm` only releases
//!   log entries that the database has.
//! - **Y9.** A member skips the ops that its database includes. It only uses a database once a marker or the `Upgrade`
//!   command has specified its id.
//! - **Y10.** Answers and hashes do not depend on when checkpoints happen. Each page is verified when it
//!   is read. A failed read stops the member and never becomes an answer, not even the absence of a row.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use rsm::SnapshotPart;
use serde::{Deserialize, Serialize};

use super::image::Image;
use super::keys;
use super::machine::{Head, Store, Upgraded};
use super::replays::RemovedMounts;
use super::rows::{Base, Changes, Rows};
use crate::model::service::{Marker, Totals};

const MARKER_START: &[u8; 4] = b"YFS\x02";
/// The format version, stored as the first byte of [`HeadRow`].
const FORMAT: u8 = 2;
/// The format version if blocks can have patches. Older versions of yfs reject it.
const FORMAT_WITH_PATCHES: u8 = 3;
/// The format version if mounts can also replay their logs. [`RemovedMounts`] then follows the other fields.
const FORMAT_WITH_REPLAYS: u8 = 4;

/// A checkpoint starts when the recent changes take up this much memory, in bytes.
const CHANGES_BYTES: usize = 32 << 20;
/// A checkpoint starts after this many bytes of commands, which limits how long a restart takes.
const COMMANDS_BYTES: usize = 8 << 20;
/// Execution waits for the running checkpoint when the recent changes take up this much memory, in bytes.
const CHANGES_MAX_BYTES: usize = 512 << 20;

/// A member's database.
pub(crate) trait Disk: Debug + Send {
    /// Returns the latest checkpoint, if it belongs to this file system and includes the op.
    fn open(&mut self, marker: Marker) -> Option<Arc<dyn Base>>;

    /// Whether [`Disk::fetch`] would return immediately. If not, this starts copying from another member.
    fn prepare(&mut self, marker: Marker) -> bool;

    /// Like [`Disk::open`], but waits for a copy from another member if necessary.
    fn fetch(&mut self, marker: Marker) -> Result<Arc<dyn Base>, String>;

    /// Starts a checkpoint. A file system's first checkpoint starts from an empty database.
    fn write(&mut self, changes: Changes, is_first: bool);

    /// Returns the checkpoint that was started, if it is durable.
    fn written(&mut self, waits: bool) -> Option<Arc<dyn Base>>;
}

/// How far the state and the database have advanced.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// Last op that `rsm` has delivered.
    pub(super) applied_op: u64,
    /// Last op that the state includes.
    pub(super) included_op: u64,
    /// First op whose command this version does not know.
    pub(super) first_unknown_op: Option<u64>,
    /// Op of the last durable checkpoint, or 0.
    durable_op: u64,
    /// Op of the checkpoint that is being written.
    writing_op: Option<u64>,
    /// Total size of the commands since the last checkpoint started, in bytes.
    command_bytes: usize,
}

/// The row that holds everything except the objects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HeadRow {
    format: u8,
    pub(crate) op: u64,
    head: Head,
    upgraded: Option<Upgraded>,
    pub(crate) totals: Totals,
}

impl HeadRow {
    pub(crate) fn new(op: u64, head: &Head, image: &Image) -> Self {
        let format = match head.removed_mounts {
            Some(_) => FORMAT_WITH_REPLAYS,
            None if head.has_patches => FORMAT_WITH_PATCHES,
            None => FORMAT,
        };
        HeadRow { format, op, head: head.clone(), upgraded: head.upgraded.clone(), totals: image.totals }
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.head.removed_mounts.as_ref().map_or_else(|| keys::encode(self), |removed| keys::encode(&(self, removed)))
    }

    pub(crate) fn decode(row: &[u8]) -> Result<Self, String> {
        if !matches!(row.first(), Some(FORMAT..=FORMAT_WITH_REPLAYS)) {
            return Err("the database was written by a newer version of yfs".into());
        }
        let malformed = |_| "the file system's header is damaged";
        let (mut saved, rest) = postcard::take_from_bytes::<HeadRow>(row).map_err(malformed)?;
        if saved.format == FORMAT_WITH_REPLAYS {
            saved.head.removed_mounts = Some(postcard::from_bytes::<RemovedMounts>(rest).map_err(malformed)?);
        }
        Ok(saved)
    }

    pub(crate) fn read(base: &dyn Base) -> Result<Self, String> {
        HeadRow::decode(&base.get(&keys::HEAD).ok_or("the file system's header is missing")?)
    }

    pub(crate) fn head(&self) -> Head {
        let mut head = self.head.clone();
        head.upgraded.clone_from(&self.upgraded);
        head.has_patches = self.format >= FORMAT_WITH_PATCHES;
        head
    }

    pub(crate) fn marker(&self) -> Marker {
        Marker { id: self.upgraded.as_ref().map_or(0, |upgraded| upgraded.id), op: self.op }
    }
}

impl Marker {
    /// Whether a state at this marker includes the other one.
    pub(crate) fn includes(self, other: Marker) -> bool {
        self.id == other.id && self.op >= other.op
    }

    pub(crate) fn to_snapshot(self) -> Vec<u8> {
        [&MARKER_START[..], &keys::encode(&self)].concat()
    }

    /// Returns `None` if the snapshot is not a marker.
    pub(super) fn from_snapshot(snapshot: &[u8]) -> Option<Self> {
        postcard::from_bytes(snapshot.strip_prefix(MARKER_START)?).ok()
    }
}

impl Store {
    /// The marker for the ops that `rsm` has delivered, or `None` without a database.
    pub(super) fn marker(&self) -> Option<Marker> {
        self.head.upgraded.as_ref().map(|upgraded| Marker { id: upgraded.id, op: self.progress.applied_op })
    }

    /// All rows of the current state, as a checkpoint would store them.
    pub(crate) fn all_rows(&self) -> Rows {
        let mut rows = self.image.rows.clone();
        rows.set(keys::HEAD, Some(HeadRow::new(self.progress.included_op, &self.head, &self.image).encode()));
        rows
    }

    /// Starts and finishes checkpoints as needed, after a command of this size.
    pub(super) fn after_command(&mut self, bytes: usize) {
        let Some(marker) = self.marker() else { return };
        let is_new = self.progress.durable_op == 0 && self.progress.writing_op.is_none();
        // The member may have executed the upgrade before it restarted (Y9).
        if is_new && let Some(base) = self.disk.open(marker) {
            return self.adopt(base).expect("the disk has read the head");
        }
        self.progress.command_bytes += bytes;
        let recent_bytes = self.image.rows.recent_bytes();
        self.finish_checkpoint(recent_bytes >= CHANGES_MAX_BYTES);
        if is_new || recent_bytes >= CHANGES_BYTES || self.progress.command_bytes >= COMMANDS_BYTES {
            self.checkpoint();
        }
    }

    /// Starts a checkpoint, unless one is running or the database is up to date.
    pub(crate) fn checkpoint(&mut self) {
        self.finish_checkpoint(false);
        let Progress { included_op: included, durable_op: durable, writing_op: writing, .. } = self.progress;
        let Some(Marker { id, .. }) = self.marker() else { return };
        if writing.is_some() {
            return;
        }
        if durable == included {
            // The disk may have moved the checkpoint to a smaller file, and the old one takes up space while it is
            // open.
            if let Some(base) = self.disk.open(Marker { id, op: durable }) {
                self.image.rows.rebase(base);
            }
        } else {
            self.image.rows = self.all_rows();
            self.disk.write(self.image.rows.freeze(), durable == 0);
            self.progress.writing_op = Some(included);
            self.progress.command_bytes = 0;
        }
    }

    /// Switches to the running checkpoint if it is durable.
    pub(crate) fn finish_checkpoint(&mut self, waits: bool) {
        if let Some(op) = self.progress.writing_op
            && let Some(base) = self.disk.written(waits)
        {
            self.image.rows.rebase(base);
            self.progress.durable_op = op;
            self.progress.writing_op = None;
        }
    }

    /// Returns the next part of a marker, which is empty until the database includes the op (Y8).
    pub(super) fn marker_part(&mut self, marker: Marker) -> SnapshotPart {
        self.finish_checkpoint(false);
        if self.progress.durable_op >= marker.op {
            return SnapshotPart { bytes: marker.to_snapshot(), is_last: true };
        }
        self.checkpoint();
        SnapshotPart { bytes: Vec::new(), is_last: false }
    }

    pub(super) fn restore_marker(&mut self, marker: Marker) -> Result<(), String> {
        self.finish_checkpoint(true);
        let base = self.disk.fetch(marker)?;
        self.progress.applied_op = marker.op;
        self.adopt(base)
    }

    /// Replaces the state with that of a checkpoint.
    fn adopt(&mut self, base: Arc<dyn Base>) -> Result<(), String> {
        let saved = HeadRow::read(&*base)?;
        self.head = saved.head();
        self.image = Image::new(Rows::with_base(base), saved.totals);
        let applied = self.progress.applied_op;
        self.progress =
            Progress { applied_op: applied, included_op: saved.op, durable_op: saved.op, ..Progress::default() };
        Ok(())
    }
}
