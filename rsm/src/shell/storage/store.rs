//! Opening or formatting a member's store, and writing records to it.
//!
//! A store is used only if it belongs to this member, no other process has it open, and no durable entry is missing. If
//! missing entries are the only problem, the member asks the others for them ([`crate::core::repair`]). Otherwise, it
//! rejects the store and overwrites nothing. A directory is formatted only if it is empty or its store was abandoned,
//! and this creates a new incarnation (S10).
//!
//! If the store cannot tell whether the end of its log was torn or damaged ([`Outcome::Uncertain`]), it counts as torn.
//! After a power failure, this is nearly always right, because the frames of an unfinished flush may be written in any
//! order, and rejecting such a log could stop a whole cluster. The log does count as damaged if a [`FlushNote`] proves
//! that it was longer. Without that evidence, the member can lose entries that it has acknowledged.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nvm_log::medium::Medium;
use nvm_log::{
    Finding, Options, Outcome, ScrubReport, ScrubStep, Scrubbed, SkippedFrames, SnapshotMeta, Store, StoreContents,
};

use crate::core::flush_note::FlushNote;
use crate::core::repair::{Damaged, Repair};
use crate::shell::commit_note;
use crate::shell::storage::format::{self, FormatError, SNAPSHOT_TAG};
use crate::shell::storage::skipped_reader::SkippedReader;
use crate::{
    Control, Entry, Identity, Incarnation, MemberId, Mirror, Skipped, SnapshotImage, StartError, StoredState, Viewstamp,
};

/// Maximum size of a frame excluding its body, in bytes.
const FRAME_OVERHEAD_BYTES: u64 = 128;

/// The store that a `RecordWriter` needs. After a method has failed, no other may be
/// called.
pub trait RecordStore: Send + 'static {
    /// Appends an entry. Durable after the next flush.
    fn append(&mut self, entry: &Entry) -> Result<(), nvm_log::Error>;
    /// Removes all entries above an op. Durable after the next flush.
    fn truncate_after(&mut self, op: u64) -> Result<(), nvm_log::Error>;
    /// Replaces the control record. Durable after the next flush.
    fn set_control(&mut self, control: &Control) -> Result<(), nvm_log::Error>;
    /// Makes binaries older than this [`wire::REVISION`] reject the store. Durable on return. Does nothing by default.
    fn require_revision(&mut self, _revision: u32) -> Result<(), nvm_log::Error> {
        Ok(())
    }
    /// Stores which memory has a copy of this member's log (S14). Durable on return. Does nothing
    /// by default.
    fn set_mirror(&mut self, _mirror: Option<Mirror>) -> Result<(), nvm_log::Error> {
        Ok(())
    }
    /// Writes part of a snapshot at this offset. Offset 0 starts a new snapshot. The parts have no effect until the
    /// snapshot is complete.
    fn write_snapshot_part(&mut self, at: Viewstamp, offset: u64, part: &[u8]) -> Result<(), nvm_log::Error>;
    /// Writes the rest of a snapshot and switches to it. Durable after the next flush.
    fn write_snapshot(&mut self, image: &SnapshotImage) -> Result<(), nvm_log::Error>;
    /// Reserves room for a snapshot that will be installed. By default there is always room.
    fn reserve_snapshot(&mut self, _bytes: u64) -> Result<(), nvm_log::Error> {
        Ok(())
    }
    /// Replaces the state and the log with a snapshot in one atomic step. With `keep_suffix`, the entries after the
    /// snapshot are kept. Durable after the next flush.
    fn install(&mut self, image: &SnapshotImage, keep_suffix: bool, control: &Control) -> Result<(), nvm_log::Error>;
    /// Rewrites the log's last entries in place of damaged ones. Atomic, and durable on return. Returns `false` and
    /// changes nothing if that is impossible.
    fn repair(&mut self, _entries: &[Arc<Entry>]) -> Result<bool, nvm_log::Error> {
        Ok(false)
    }
    /// Checks about this many bytes, and returns what is damaged. By default nothing is checked.
    /// This call may read the page cache, so a running member uses steps that read the device instead.
    fn scrub(&mut self, _budget_bytes: u64) -> Result<Vec<Finding>, nvm_log::Error> {
        Ok(Vec::new())
    }
    /// Plans a scrub step for another thread. By default, there is nothing to check.
    fn next_scrub_step(&self, _budget_bytes: u64) -> Option<ScrubStep> {
        None
    }
    /// Takes the result of that step, and returns what is damaged.
    fn conclude_scrub(&mut self, _report: Result<ScrubReport, nvm_log::Error>) -> Result<Scrubbed, nvm_log::Error> {
        Ok(Scrubbed::default())
    }
    /// Frees the space used by the entries up to an op.
    fn release_prefix(&mut self, op: u64) -> Result<(), nvm_log::Error>;
    /// Makes everything written so far durable.
    fn flush(&mut self) -> Result<(), nvm_log::Error>;
    /// Counters since the store was opened. All 0 by default.
    fn statistics(&self) -> nvm_log::Statistics {
        nvm_log::Statistics::default()
    }
    /// Makes everything durable and closes the store cleanly.
    fn close(self) -> Result<(), nvm_log::Error>;
}

impl<M: Medium + Send + 'static> RecordStore for Store<M> {
    fn append(&mut self, entry: &Entry) -> Result<(), nvm_log::Error> {
        Store::append(self, &format::frame_of(entry))
    }

    fn truncate_after(&mut self, op: u64) -> Result<(), nvm_log::Error> {
        Store::truncate_after(self, op)
    }

    fn set_control(&mut self, control: &Control) -> Result<(), nvm_log::Error> {
        let blob = with_revision_of(self, &format::control_blob(control));
        Store::set_control(self, &blob)
    }

    fn require_revision(&mut self, revision: u32) -> Result<(), nvm_log::Error> {
        let (marked, blob) = format::split_revision(self.control().unwrap_or_default());
        if revision <= marked || revision < format::WITH_REVISION_MIN {
            return Ok(());
        }
        let blob = if blob.is_empty() { format::control_blob(&Control::default()) } else { blob.to_vec() };
        Store::set_control(self, &format::with_revision(revision, &blob))?;
        Store::flush(self)
    }

    fn write_snapshot_part(&mut self, at: Viewstamp, offset: u64, part: &[u8]) -> Result<(), nvm_log::Error> {
        if offset == 0 {
            self.begin_snapshot(meta_of(at))?;
        }
        let expected = Some((meta_of(at), offset));
        assert_eq!(self.unfinished_snapshot(), expected, "parts of a snapshot come one after the other");
        self.append_snapshot(part)
    }

    fn write_snapshot(&mut self, image: &SnapshotImage) -> Result<(), nvm_log::Error> {
        let meta = meta_of(image.viewstamp);
        let written = match self.unfinished_snapshot() {
            Some((begun, bytes)) if begun == meta => bytes,
            _ => {
                self.begin_snapshot(meta)?;
                0
            }
        };
        image.from(written).try_for_each(|part| self.append_snapshot(part))?;
        self.finish_snapshot()
    }

    fn reserve_snapshot(&mut self, bytes: u64) -> Result<(), nvm_log::Error> {
        Store::reserve_snapshot(self, bytes)
    }

    fn install(&mut self, image: &SnapshotImage, keep_suffix: bool, control: &Control) -> Result<(), nvm_log::Error> {
        let blob = with_revision_of(self, &format::control_blob(control));
        install_with(self, image, keep_suffix, &blob)
    }

    fn repair(&mut self, entries: &[Arc<Entry>]) -> Result<bool, nvm_log::Error> {
        use nvm_log::Error::{Full, NotContiguous, OutOfRange};
        let frames: Vec<_> = entries.iter().map(|entry| format::frame_of(entry)).collect();
        // The damaged part takes up space until the entries after it are released, so both must fit.
        let need_bytes: u64 = frames.iter().map(|frame| frame.body.len() as u64 + FRAME_OVERHEAD_BYTES).sum();
        let used_bytes = Store::statistics(self).ring_used_bytes;
        if used_bytes + need_bytes > self.log_bytes() / 2 {
            tracing::warn!(
                used_bytes,
                need_bytes,
                "the damaged log is too full to be repaired; this member will recover by copying the data from the \
                 others"
            );
            return Ok(false);
        }
        match Store::repair(self, &frames) {
            Err(error @ (Full { .. } | NotContiguous { .. } | OutOfRange { .. })) => {
                tracing::warn!(%error, "the log cannot be repaired; this member will recover by copying the data \
                     from the others");
                Ok(false)
            }
            result => result.map(|()| true),
        }
    }

    fn scrub(&mut self, budget_bytes: u64) -> Result<Vec<Finding>, nvm_log::Error> {
        Store::scrub(self, budget_bytes).map(|scrubbed| scrubbed.findings)
    }

    fn next_scrub_step(&self, budget_bytes: u64) -> Option<ScrubStep> {
        Store::next_scrub_step(self, budget_bytes)
    }

    fn conclude_scrub(&mut self, report: Result<ScrubReport, nvm_log::Error>) -> Result<Scrubbed, nvm_log::Error> {
        Store::conclude_scrub(self, report)
    }

    fn release_prefix(&mut self, op: u64) -> Result<(), nvm_log::Error> {
        Store::release_prefix(self, op)
    }

    fn flush(&mut self) -> Result<(), nvm_log::Error> {
        Store::flush(self)
    }

    fn statistics(&self) -> nvm_log::Statistics {
        Store::statistics(self)
    }

    fn close(self) -> Result<(), nvm_log::Error> {
        Store::close(self)
    }
}

/// A new control record with the same revision as the store's current one.
pub(crate) fn with_revision_of<M: Medium>(store: &Store<M>, blob: &[u8]) -> Vec<u8> {
    format::with_revision(format::split_revision(store.control().unwrap_or_default()).0, blob)
}

/// Installs a snapshot with an encoded control record.
pub(crate) fn install_with<M: Medium>(
    store: &mut Store<M>,
    image: &SnapshotImage,
    keep_suffix: bool,
    blob: &[u8],
) -> Result<(), nvm_log::Error> {
    store.begin_snapshot(meta_of(image.viewstamp))?;
    let stored = image.from(0).try_for_each(|part| store.append_snapshot(part));
    stored.and_then(|()| store.install_snapshot(keep_suffix, blob)).map_err(|error| match error {
        // The store only knows the size of the part that it has.
        nvm_log::Error::NoSpace { .. } => nvm_log::Error::NoSpace { bytes: image.size_bytes() },
        error => error,
    })
}

fn meta_of(viewstamp: Viewstamp) -> SnapshotMeta {
    SnapshotMeta { view: viewstamp.view, op: viewstamp.op, tag: SNAPSHOT_TAG }
}

/// Why a store's contents cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The store belongs to another member.
    #[error("the data directory belongs to member {found}")]
    OtherMember {
        /// The owner of the store.
        found: MemberId,
    },
    /// Durable entries are damaged or missing.
    #[error("log entries {ops} were written to disk but are lost")]
    Damaged {
        /// The lost ops.
        ops: String,
    },
    /// The store has a format that this binary does not know.
    #[error(transparent)]
    Format(#[from] FormatError),
}

/// Converts an identity to its [`nvm_log`] equivalent, for formatting a new store.
pub fn to_log_identity(identity: Identity) -> nvm_log::Identity {
    let Identity { member, incarnation } = identity;
    nvm_log::Identity { cluster: [0; 16], member: member.0, incarnation: incarnation.0.to_le_bytes() }
}

/// The contents of an opened store, for this member's replica.
///
/// # Errors
/// See [`Refusal`].
pub fn stored_state(opened: StoreContents, member: MemberId) -> Result<StoredState, Refusal> {
    match contents(opened, member)? {
        Contents::Whole(recovered) => Ok(recovered),
        Contents::Damaged(Damaged { lost_ops: ops, .. }) => Err(Refusal::Damaged { ops }),
    }
}

/// The contents of an opened store, which may be damaged.
///
/// # Errors
/// See [`Refusal`].
pub fn contents(opened: StoreContents, member: MemberId) -> Result<Contents, Refusal> {
    check_member(&opened, member)?;
    let Outcome::Corrupt { ranges } = &opened.outcome else { return Ok(Contents::Whole(decode(opened)?)) };
    let ops: Vec<String> = ranges.iter().map(|range| format!("{} to {}", range.start(), range.end())).collect();
    let last_lost = ranges.iter().map(|range| *range.end()).max().unwrap_or(u64::MAX);
    Ok(Contents::Damaged(Damaged { recovered: decode(opened)?, lost_ops: ops.join(", "), last_lost_op: last_lost }))
}

impl Contents {
    /// Treats the log as damaged if the note proves that its tail is lost. Opening the store drops that tail for good,
    /// so this also applies to a log that looks clean.
    #[must_use]
    pub fn check_against_note(self, note: Option<FlushNote>) -> Contents {
        let Some((first, last_lost)) = note.and_then(|note| note.lost_ops(self.stored_state())) else { return self };
        let ops = format!("{first} to {last_lost}");
        Contents::Damaged(match self {
            Contents::Whole(recovered) => Damaged { recovered, lost_ops: ops, last_lost_op: last_lost },
            Contents::Damaged(damaged) if damaged.last_lost_op >= last_lost => damaged,
            Contents::Damaged(damaged) => {
                Damaged { lost_ops: format!("{}, {ops}", damaged.lost_ops), last_lost_op: last_lost, ..damaged }
            }
        })
    }

    /// Adds the skipped entries to a damaged log. Its member has no replica that could ask for them, but others may
    /// need them for their own repairs.
    #[must_use]
    pub fn add_skipped_if_damaged(mut self, read_skipped: impl FnOnce() -> Vec<Entry>) -> Contents {
        if let Contents::Damaged(Damaged { recovered, .. }) = &mut self
            && recovered.skipped.is_some()
        {
            recovered.skipped = None;
            recovered.entries.splice(..0, read_skipped());
        }
        self
    }

    /// The stored state, complete or not.
    pub fn stored_state(&self) -> &StoredState {
        match self {
            Contents::Whole(recovered) | Contents::Damaged(Damaged { recovered, .. }) => recovered,
        }
    }
}

/// The contents of an opened store.
#[derive(Clone, Debug)]
pub enum Contents {
    /// Everything that was durable.
    Whole(StoredState),
    /// Durable entries are missing. The other members may have them.
    Damaged(Damaged),
}

pub(crate) fn check_member(opened: &StoreContents, member: MemberId) -> Result<(), Refusal> {
    match opened.identity.member {
        found if found == member.0 => Ok(()),
        found => Err(Refusal::OtherMember { found: MemberId(found) }),
    }
}

/// Opens the store in `dir`, or formats one if there is none.
pub(crate) fn open_or_format(
    dir: &Path,
    options: &Options,
    member: MemberId,
) -> Result<(Store, StoreContents), nvm_log::Error> {
    match Store::open(dir, options) {
        Err(nvm_log::Error::NotFound { .. }) => {
            let identity = Identity { member, incarnation: Incarnation(rand::random()) };
            Store::format(dir, options, to_log_identity(identity))?;
            Store::open(dir, options)
        }
        opened => opened,
    }
}

/// Opens or formats the member's store in `dir` and reads its contents.
pub(crate) fn open(
    dir: &Path,
    options: &Options,
    member: MemberId,
) -> Result<(Store, Contents, SkippedReader), StartError> {
    let in_dir = |error| StartError::Store { dir: dir.to_owned(), error };
    let (store, opened) = open_or_format(dir, options, member).map_err(in_dir)?;
    if let Outcome::Uncertain { dropped_bytes } = &opened.outcome {
        tracing::warn!(
            dropped_bytes,
            "the end of the log was torn or damaged; fetching the missing entries from the other members"
        );
    }
    report(dir, &opened);
    let mut skipped = SkippedReader::open(dir, &opened).map_err(in_dir)?;
    let contents = contents(opened, member).map_err(|refusal| start_error(refusal, dir.to_owned(), member))?;
    let contents =
        contents.check_against_note(commit_note::read_flush_note(dir)).add_skipped_if_damaged(|| skipped.read_now());
    Ok((store, contents, skipped))
}

/// Replaces a member's store with an empty one under a new incarnation. The new store contains the last view, so the
/// member asks to be listed and never creates a cluster.
pub(crate) fn begin_anew(
    dir: &Path,
    options: &Options,
    store: Store,
    repair: &Repair,
) -> Result<(Store, StoredState), nvm_log::Error> {
    drop(store);
    let former = repair.identity();
    Store::remove(dir)?;
    let (mut store, opened) = open_or_format(dir, options, former.member)?;
    let control = Control::inherited(repair.last_view().cloned());
    Store::set_control(&mut store, &format::control_blob(&control))?;
    Store::flush(&mut store)?;
    let incarnation = Incarnation(u128::from_le_bytes(opened.identity.incarnation));
    let identity = Identity { member: former.member, incarnation };
    Ok((store, StoredState { identity, control, snapshot: None, skipped: None, entries: Vec::new(), dead_bytes: 0 }))
}

pub(crate) fn start_error(refusal: Refusal, dir: PathBuf, member: MemberId) -> StartError {
    match refusal {
        Refusal::OtherMember { found } => StartError::OtherMember { dir, found, member },
        Refusal::Damaged { ops } => StartError::Damaged { dir, ops },
        Refusal::Format(error) => StartError::Format { dir, error },
    }
}

/// Logs what the store holds, unless it is new. The default log filter in `rsm-service` selects this line by this
/// module's path.
pub(crate) fn report(dir: &Path, opened: &StoreContents) {
    if opened.outcome == Outcome::Fresh {
        return;
    }
    let snapshot_op = opened.snapshot.as_ref().map_or(0, |(meta, _)| meta.op);
    tracing::info!(
        dir = %dir.display(),
        member = opened.identity.member,
        outcome = ?opened.outcome,
        volatile = opened.volatile,
        snapshot_op,
        snapshot_bytes = opened.snapshot.as_ref().map_or(0, |(_, state)| state.len()),
        last_op = opened.last_op,
        scanned_frames = opened.scanned_frames,
        scanned_bytes = opened.scanned_bytes,
        skipped_bytes = opened.skipped.as_ref().map_or(0, SkippedFrames::bytes),
        replayed_entries = opened.frames.iter().filter(|frame| frame.last_op() > snapshot_op).count(),
        elapsed_ms = opened.elapsed.as_secs_f64() * 1e3,
        "store opened",
    );
}

pub(super) fn decode(opened: StoreContents) -> Result<StoredState, FormatError> {
    let identity = Identity {
        member: MemberId(opened.identity.member),
        incarnation: Incarnation(u128::from_le_bytes(opened.identity.incarnation)),
    };
    let control = match &opened.control {
        Some(blob) => format::control_of(blob)?,
        None => Control::default(),
    };
    let snapshot = match opened.snapshot {
        Some((meta, _)) if meta.tag != SNAPSHOT_TAG => {
            return Err(FormatError::Version { what: "snapshot", found: meta.tag, known: SNAPSHOT_TAG });
        }
        Some((meta, state)) => {
            let viewstamp = Viewstamp { view: meta.view, op: meta.op };
            Some(Arc::new(SnapshotImage::of(viewstamp, state)))
        }
        None => None,
    };
    let skipped = opened.skipped.map(|frames| {
        let (view, op) = frames.previous();
        Skipped { previous: Viewstamp { view, op }, bytes: frames.bytes() }
    });
    // Decode one frame at a time, because a log may be gigabytes in size.
    let entries = opened.frames.into_iter().map(|frame| format::entry_of(&frame)).collect::<Result<_, _>>()?;
    Ok(StoredState { identity, control, snapshot, skipped, entries, dead_bytes: 0 })
}
