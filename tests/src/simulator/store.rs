//! A member's store: the real log on a simulated medium, written by the real log writer, with a model alongside it.
//!
//! The real code opens whatever a crash or damage leaves behind. The result must contain everything that was reported
//! as durable, and may also contain a prefix of what was in flight. A damaged store may be rejected instead.

use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;

use nvm_log::sim::{Sim, SimDisk};
use nvm_log::{Backend, FlushProofMode, Outcome, SkippedFrames};
use rsm::storage::{
    Contents, Damaged, RecordStore, RecordWriter, WriterEvent, contents, read_skipped, stored_state, to_log_identity,
};
use rsm::{Control, Entry, Identity, Record, RecordNumber, StoredState, Viewstamp};

use super::damage::Places;
use super::dice::Dice;
use super::image::{Image, last_viewstamp};
use super::medium_plan::{Durability, MediumPlan};
use super::mutation::{Bug, Mutation};
use super::note_file::NoteFile;
use super::survival::Survival;

/// Number of writes and flushes that a log writer may still complete after the last full group.
const BEGUN_MAX_OPERATIONS: u64 = 8;
/// Approximate number of writes and flushes when a store is opened.
const RECOVERY_OPERATIONS: u64 = 9;
/// Minimum sector size in bytes. A medium with smaller units is memory.
const SECTOR_BYTES: usize = 512;
/// Maximum number of bytes that an interrupted write may complete.
const CUT_MAX_BYTES: u64 = 1024;
/// In memory, a flush proof is written after this many flushes. On other media, it is written after every flush.
const MEMORY_LINE_FLUSHES: usize = 16;
/// Maximum number of times that opening a store is interrupted.
const INTERRUPTIONS_MAX: usize = 3;

/// How a process terminates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    /// A clean stop: everything that was requested is written, and the store is closed.
    Clean,
    /// The process dies, but the machine stays up and keeps everything that was stored.
    Process,
    /// The machine dies, or its medium fails. An arbitrary part of the unflushed data survives.
    Machine,
}

/// What the next process finds.
#[derive(Debug)]
pub(crate) struct Reopened {
    /// Records that were in flight and became durable.
    pub(crate) records: Vec<Record>,
    /// Number of lost records.
    pub(crate) lost: usize,
    /// Released entries that are still present.
    pub(crate) released: Vec<Arc<Entry>>,
    pub(crate) outcome: Outcome,
    /// The newest snapshot was damaged, so the previous one was used.
    pub(crate) fell_back: bool,
    pub(crate) reading: Reading,
    /// Number of interrupted attempts to open the store before this one.
    pub(crate) interruptions: u64,
}

/// How much of the log was read when the store was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    Everything,
    /// Everything, because the log is more than half full.
    FullLog,
    FromIndex,
    /// Only from the index onwards, so damage to earlier entries went unnoticed.
    PastDamage,
}

/// Result of a flush.
#[derive(Debug, Default)]
pub(crate) struct Flushed {
    pub(crate) records: Vec<Record>,
    /// Snapshots that were abandoned because the disk was full.
    pub(crate) abandoned_snapshots: Vec<Viewstamp>,
}

/// Why a store cannot be used.
#[derive(Debug)]
pub(crate) enum Unusable {
    /// Opening it failed with this message.
    OpenFailed(String),
    /// Its log lost these ops. Other members must provide them.
    Damaged(String),
    /// Damage to the last flush before a power loss was mistaken for a torn log tail. This can only happen if the flush
    /// mark is written late or is also damaged, and the flush is not noted.
    TakenForTorn,
    /// The contents are not what they should be.
    Wrong(String),
}

/// A member's store.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) identity: Identity,
    /// The contents that no crash can remove.
    pub(crate) durable: Image,
    /// The contents that the core expects: `durable` plus all pending records.
    pub(crate) expected: Image,
    pub(crate) note: NoteFile,
    /// `durable` without the last flushes, which may not be covered by a flush proof yet.
    before_last_flushes: Image,
    last_flushes: VecDeque<Vec<Record>>,
    /// Maximum number of such flushes.
    flushes_per_line: usize,
    /// Whether parts of an unfinished snapshot exist.
    is_in_snapshot: bool,
    pending: VecDeque<(RecordNumber, Record)>,
    last_token: RecordNumber,
    durable_token: RecordNumber,
    /// The last record that the log writer reported as durable, which it may have done before a flush had finished.
    reported_token: RecordNumber,
    /// Records of snapshots that did not fit on the disk.
    abandoned_records: Vec<RecordNumber>,
    /// The snapshot that did not fit on the disk, while more parts of it may arrive.
    abandoned_snapshot: Option<Viewstamp>,
    disk: SimDisk,
    options: nvm_log::Options,
    /// The open store. `None` from when a process exits until the store is reopened.
    writer: Option<RecordWriter<nvm_log::Store<Sim>>>,
    /// What was found when the store was opened, for the next process.
    found: Option<StoredState>,
    /// What was skipped when the store was opened, until the process asks for it.
    skipped: Option<SkippedFrames>,
    /// The open store with a damaged log, and what is left of the log.
    broken: Option<(nvm_log::Store<Sim>, Damaged)>,
    boots: u64,
    /// Whether the machine has died since the store was last opened.
    lost_power: bool,
    /// Whether the medium has been damaged since it was formatted.
    is_damaged: bool,
    /// Whether the medium was damaged while the process was running, and has not been fully repaired.
    is_rotten: bool,
    /// Whether the damage may have hit a flush proof and the frames that it covers.
    is_flush_proof_lost: bool,
    /// Whether the snapshot being written may be damaged.
    is_part_rotten: bool,
    mutation: Mutation,
}

impl Store {
    /// Formats a new store.
    pub(crate) fn format(identity: Identity, plan: &MediumPlan, mutation: Mutation) -> Self {
        let backend = match plan.durability {
            Durability::Memory | Durability::Ring => Backend::Shm,
            Durability::Durable | Durability::Process => Backend::File,
        };
        let witness = if plan.flush_proof_is_sync { FlushProofMode::Sync } else { FlushProofMode::Lazy };
        let options = nvm_log::Options {
            backend,
            ring_bytes: plan.log_bytes,
            witness,
            skip_covered: true,
            ..nvm_log::Options::default()
        };
        let disk = SimDisk::without_history(plan.unit_bytes);
        disk.set_boot_id([1; 16]);
        disk.set_coalescing(plan.unit_bytes >= SECTOR_BYTES);
        let flushes_per_line = if plan.unit_bytes >= SECTOR_BYTES { 1 } else { MEMORY_LINE_FLUSHES };
        let salt = identity.incarnation.0 as u64;
        let formatted = nvm_log::Store::format_on(disk.media(), &options, to_log_identity(identity), salt);
        drop(formatted.expect("an empty simulated medium takes a store"));
        let (store, recovery) = nvm_log::Store::open_on(disk.media(), &options).expect("it was formatted just now");
        Store {
            identity,
            durable: Image::default(),
            expected: Image::default(),
            note: NoteFile::default(),
            before_last_flushes: Image::default(),
            last_flushes: VecDeque::new(),
            flushes_per_line,
            is_in_snapshot: false,
            pending: VecDeque::new(),
            last_token: 0,
            durable_token: 0,
            reported_token: 0,
            abandoned_records: Vec::new(),
            abandoned_snapshot: None,
            disk,
            options,
            writer: Some(RecordWriter::new(store)),
            found: Some(stored_state(recovery, identity.member).expect("it is empty and its own")),
            skipped: None,
            broken: None,
            boots: 1,
            lost_power: false,
            is_damaged: false,
            is_rotten: false,
            is_flush_proof_lost: false,
            is_part_rotten: false,
            mutation,
        }
    }

    /// Takes the contents for a starting process. Only the first call returns them.
    pub(crate) fn take_found(&mut self) -> Option<StoredState> {
        self.found.take()
    }

    /// Takes what the process skipped at startup. Only the first call returns it.
    pub(crate) fn take_skipped(&mut self) -> Option<SkippedFrames> {
        self.skipped.take()
    }

    pub(crate) fn disk(&self) -> &SimDisk {
        &self.disk
    }

    /// Requests a record.
    ///
    /// # Errors
    /// See [`Image::apply`].
    pub(crate) fn request(&mut self, record: Record) -> Result<RecordNumber, String> {
        self.expected.apply(&record)?;
        self.last_token += 1;
        self.pending.push_back((self.last_token, record));
        Ok(self.last_token)
    }

    /// Whether everything up to this record is durable.
    pub(crate) fn is_durable(&self, token: RecordNumber) -> bool {
        token <= self.durable_token
    }

    pub(crate) fn last_token(&self) -> RecordNumber {
        self.last_token
    }

    /// The control record as it would be if the first `begun` pending records were stored.
    pub(crate) fn control_after(&self, begun: usize) -> Control {
        let mut controls = self.pending.iter().take(begun).filter_map(|(_, record)| match record {
            Record::Control(control) | Record::Install { control, .. } => Some(control),
            _ => None,
        });
        controls.next_back().unwrap_or(&self.durable.control).clone()
    }

    /// Number of pending records.
    pub(crate) fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Makes everything up to this record durable.
    ///
    /// # Errors
    /// Fails if the medium fails, in which case the process must exit.
    pub(crate) fn flush(&mut self, token: RecordNumber) -> Result<Flushed, nvm_log::Error> {
        let count = self.pending.iter().take_while(|(first, _)| *first <= token).count();
        let (written, no_room) = self.write(0, count);
        written?;
        if count == 0 {
            return Ok(Flushed::default());
        }
        assert_eq!(self.reported_token, self.durable_token + count as u64, "all that was written is reported");
        self.durable_token = self.reported_token;
        let flushed: Vec<(RecordNumber, Record)> = self.pending.drain(..count).collect();
        let records = self.without_abandoned_snapshots(flushed);
        self.last_flushes.push_back(records.clone());
        while self.last_flushes.len() > self.flushes_per_line {
            for record in self.last_flushes.pop_front().into_iter().flatten() {
                self.before_last_flushes.apply(&record).expect("it fitted when it was asked for");
            }
        }
        for record in &records {
            self.durable.apply(record).expect("it fitted when it was asked for");
        }
        if records.len() < count {
            self.expected = self.durable.clone();
            for (_, record) in &self.pending {
                self.expected.apply(record).expect("it fits without that snapshot, too");
            }
        }
        Ok(Flushed { records, abandoned_snapshots: no_room })
    }

    /// Writes some of the pending records. Also returns the snapshots that did not fit on the disk.
    fn write(&mut self, from: usize, until: usize) -> (Result<(), nvm_log::Error>, Vec<Viewstamp>) {
        let records: Vec<Record> = self.pending.range(from..until).map(|(_, record)| record.clone()).collect();
        let mut no_room = Vec::new();
        let reported_token = &mut self.reported_token;
        let refused = &mut self.abandoned_records;
        let writer = self.writer.as_mut().expect("a process has its store open");
        let written = writer.carry_out(&records, |event| match event {
            WriterEvent::Durable(token) => *reported_token = token,
            WriterEvent::NoRoom(viewstamp) => {
                refused.push(*reported_token + 1); // everything before it is durable by then
                no_room.push(viewstamp);
            }
        });
        (written, no_room)
    }

    /// Removes the records of snapshots that did not fit on the disk, starting from the rejected part.
    fn without_abandoned_snapshots(&mut self, records: Vec<(RecordNumber, Record)>) -> Vec<Record> {
        let refused = std::mem::take(&mut self.abandoned_records);
        let counts = |(token, record): &(RecordNumber, Record)| {
            let is_refused = refused.contains(token);
            match record {
                Record::SnapshotPart { viewstamp, offset, .. } => {
                    let before = if *offset > 0 { self.abandoned_snapshot } else { None };
                    self.abandoned_snapshot = if is_refused { Some(*viewstamp) } else { before };
                    self.is_in_snapshot = self.abandoned_snapshot.is_none();
                    self.is_part_rotten &= self.is_in_snapshot && *offset > 0;
                    true
                }
                Record::Snapshot { image, .. } => {
                    let was_given_up = self.abandoned_snapshot.take() == Some(image.viewstamp);
                    self.is_in_snapshot = false;
                    self.is_part_rotten = false;
                    !was_given_up && !is_refused
                }
                _ => true,
            }
        };
        records.into_iter().filter(counts).map(|(_, record)| record).collect()
    }

    /// Terminates the process at a point where the log writer has completed `begun` pending records and is working on
    /// the next ones. Returns whether only part of the unflushed data survived.
    pub(crate) fn end(&mut self, end: End, begun: usize, dice: &mut Dice) -> bool {
        let waiting = self.pending.len();
        let begun = if end == End::Clean { waiting } else { begun };
        let (written, _) = self.write(0, begun);
        if end != End::Clean && written.is_ok() {
            self.stop_within(BEGUN_MAX_OPERATIONS, dice);
            // The write may fail or succeed. A process can die at either moment.
            drop(self.write(begun, waiting));
        }
        let pending = std::mem::take(&mut self.pending).into();
        self.pending = (1..).zip(self.without_abandoned_snapshots(pending)).collect();
        let writer = self.writer.take().expect("a process has its store open");
        if end == End::Clean && written.is_ok() {
            drop(writer.close());
        }
        self.disk.clear_failures();
        self.found = None;
        end == End::Machine && self.lose_power(dice)
    }

    /// After a few more operations, possibly in the middle of a write, nothing else reaches the medium.
    fn stop_within(&self, operations: u64, dice: &mut Dice) {
        let kept_bytes = if dice.chance(500_000) { dice.below(CUT_MAX_BYTES) as usize } else { 0 };
        self.disk.fail_after(dice.below(operations) as usize, ErrorKind::Other, kept_bytes);
    }

    /// Crashes the machine. Returns whether only part of the unflushed data survived.
    pub(crate) fn lose_power(&mut self, dice: &mut Dice) -> bool {
        self.lost_power = true;
        self.boots += 1;
        self.note.lose_power(self.boots.is_multiple_of(2));
        self.disk.set_boot_id(u128::from(self.boots).to_le_bytes());
        let pieces = self.disk.unflushed_pieces();
        let survival = Survival::draw(dice, pieces);
        let mut kept = 0;
        self.disk.lose_power(|piece| {
            let keeps = survival.keeps(piece, dice);
            kept += usize::from(keeps);
            keeps
        });
        kept > 0 && kept < pieces
    }

    /// Damages the medium. The store must be reopened afterwards.
    pub(crate) fn damage(&mut self, change: impl FnOnce(&SimDisk)) {
        self.writer = None;
        self.found = None;
        self.broken = None;
        self.is_damaged = true;
        change(&self.disk);
    }

    /// Restores the medium to its state before the damage. The store must be reopened afterwards.
    pub(crate) fn undo_damage(&mut self, before: SimDisk, was_damaged: bool) {
        self.writer = None;
        self.found = None;
        self.broken = None;
        self.disk = before;
        self.is_damaged = was_damaged;
    }

    /// Whether the medium was ever damaged.
    pub(crate) fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The entries that the log has lost, or `None` if entries cannot repair it because its tail is lost, both
    /// snapshots are unusable, or there is no room to rewrite what follows the damage.
    pub(crate) fn lost_entries(&self) -> Option<Vec<Viewstamp>> {
        let Some(Damaged { recovered, .. }) = self.damaged() else { return Some(Vec::new()) };
        let covered = recovered.snapshot.as_ref().map_or(0, |image| image.viewstamp.op);
        let begin = recovered.entries.first().map_or(covered, |first| first.previous.op.min(covered));
        let is_lost = |entry: &&Arc<Entry>| entry.viewstamp.op > begin && !self.has_intact_entry(entry.viewstamp);
        let lost: Vec<_> = self.durable.entries.iter().filter(is_lost).map(|entry| entry.viewstamp).collect();
        let first = lost.first()?;
        let goes_on = self.durable.start().op <= covered && self.has_intact_entry(self.durable.last());
        (goes_on && self.has_room_from(*first)).then_some(lost)
    }

    /// Whether the damaged log has room to rewrite its entries from this one onwards. This is tried on a copy of the
    /// medium.
    fn has_room_from(&self, first: Viewstamp) -> bool {
        let entries: Vec<_> =
            self.durable.entries.iter().filter(|entry| entry.viewstamp.op >= first.op).cloned().collect();
        let opened = nvm_log::Store::open_on(self.disk.duplicate().media(), &self.options);
        opened.is_ok_and(|(mut store, _)| RecordStore::repair(&mut store, &entries).is_ok_and(|is_done| is_done))
    }

    /// Whether the log contains this entry intact.
    pub(crate) fn has_intact_entry(&self, viewstamp: Viewstamp) -> bool {
        match self.damaged() {
            Some(Damaged { recovered, .. }) => recovered.entries.iter().any(|entry| entry.viewstamp == viewstamp),
            None => self.durable.holds(viewstamp),
        }
    }

    /// The last entry of a damaged log, if the durable entries after it were silently dropped when the store was
    /// opened.
    pub(crate) fn end_before_silent_loss(&self) -> Option<Viewstamp> {
        let damaged = self.damaged()?;
        let end = damaged.recovered.entries.last()?.viewstamp;
        (damaged.last_lost_op < end.op && end != self.durable.last()).then_some(end)
    }

    /// Damages the medium while the process is running.
    pub(crate) fn rot(&mut self, change: impl FnOnce(&SimDisk) -> Places) -> Places {
        let places = change(&self.disk);
        self.is_damaged = true;
        self.is_rotten = true;
        self.is_flush_proof_lost |= places.is_flush_proof_lost();
        self.is_part_rotten |= self.is_in_snapshot;
        places
    }

    /// Whether some of the damage from [`Store::rot`] may remain.
    pub(crate) fn may_have_bit_rot(&self) -> bool {
        self.is_rotten
    }

    /// Runs a complete scrub. Damage to a snapshot that is still being written only shows up later.
    ///
    /// # Errors
    /// Fails if the medium fails, in which case the process must exit.
    pub(crate) fn scrub(&mut self) -> Result<Vec<nvm_log::Finding>, nvm_log::Error> {
        let writer = self.writer.as_mut().expect("a process has its store open");
        let mut findings = writer.scrub(u64::MAX)?; // the log
        findings.extend(writer.scrub(u64::MAX)?); // the rest
        self.is_rotten = !findings.is_empty() || self.is_part_rotten;
        self.is_flush_proof_lost &= self.is_rotten;
        Ok(findings)
    }

    /// Opens the store, possibly after interrupted attempts.
    ///
    /// # Errors
    /// See [`Unusable`].
    pub(crate) fn reopen(&mut self, interrupt: u64, dice: &mut Dice) -> Result<Reopened, Unusable> {
        self.broken = None;
        let mut interruptions = 0;
        for _ in 0..INTERRUPTIONS_MAX {
            if !dice.chance(interrupt) {
                break;
            }
            self.stop_within(RECOVERY_OPERATIONS, dice);
            drop(nvm_log::Store::open_on(self.disk.media(), &self.options));
            interruptions += u64::from(self.disk.clear_failures());
            if self.options.backend == Backend::File && dice.chance(500_000) {
                self.lose_power(dice);
            }
        }
        let opened = nvm_log::Store::open_on(self.disk.media(), &self.options);
        let (store, mut recovery) = opened.map_err(|error| Unusable::OpenFailed(error.to_string()))?;
        let outcome = recovery.outcome.clone();
        if self.mutation.is(Bug::AcceptsDamage) {
            recovery.outcome = Outcome::Clean;
        }
        self.skipped = recovery.skipped.clone();
        let checked = |found: Contents| {
            found.check_against_note(self.note.content).add_skipped_if_damaged(|| self.skipped_entries())
        };
        let found = match contents(recovery, self.identity.member).map(checked) {
            Ok(Contents::Whole(found)) => found,
            Ok(Contents::Damaged(damaged)) => {
                let ops = damaged.lost_ops.clone();
                self.broken = Some((store, damaged));
                return Err(Unusable::Damaged(ops));
            }
            Err(refusal) => return Err(Unusable::OpenFailed(refusal.to_string())),
        };
        self.accept(store, found, outcome, interruptions)
    }

    /// What is left of the entries that were skipped when the store was last opened.
    fn skipped_entries(&self) -> Vec<Entry> {
        self.skipped.as_ref().map_or_else(Vec::new, |skipped| read_skipped(skipped, &self.disk.media().store))
    }

    /// Accepts the store for the next process if it contains everything it should. That includes the skipped entries,
    /// although the process does not receive them yet.
    fn accept(
        &mut self,
        store: nvm_log::Store<Sim>,
        found: StoredState,
        outcome: Outcome,
        interruptions: u64,
    ) -> Result<Reopened, Unusable> {
        let mut whole = found.clone();
        whole.entries.splice(..0, self.skipped_entries());
        let start = whole.entries.first().map_or(last_viewstamp(&whole), |first| first.previous);
        let reading = match found.skipped {
            Some(skipped) if skipped.previous == start => Reading::FromIndex,
            Some(_) => Reading::PastDamage,
            None if store.statistics().ring_used_bytes > store.log_bytes() / 2 => Reading::FullLog,
            None => Reading::Everything,
        };

        let (durable, records) = self.match_image(&whole)?;
        let fell_back = durable.snapshot != found.snapshot;
        let lost = self.pending.len() - records.len();
        let (durable, released) = durable.aligned_with(&whole);
        self.forget_process(durable);
        self.writer = Some(RecordWriter::new(store));
        self.found = Some(found);
        Ok(Reopened { records, lost, released, outcome, fell_back, reading, interruptions })
    }

    /// The damage, if the log lost entries that other members must provide.
    pub(crate) fn damaged(&self) -> Option<&Damaged> {
        self.broken.as_ref().map(|(_, damaged)| damaged)
    }

    /// Rewrites the last entries of the damaged log, possibly with an interruption. Returns false if there is no room
    /// for them.
    ///
    /// # Errors
    /// Fails if the medium fails, in which case the process must exit.
    pub(crate) fn repair(
        &mut self,
        entries: &[Arc<Entry>],
        interrupt: u64,
        dice: &mut Dice,
    ) -> Result<bool, nvm_log::Error> {
        if dice.chance(interrupt) {
            self.stop_within(RECOVERY_OPERATIONS, dice);
        }
        let (store, _) = self.broken.as_mut().expect("its log is damaged");
        let repaired = RecordStore::repair(store, entries);
        self.disk.clear_failures();
        repaired
    }

    /// Accepts the log once it is complete again.
    ///
    /// # Errors
    /// Fails if its contents differ from what they were.
    pub(crate) fn take_repaired(&mut self, found: StoredState) -> Result<Reopened, Unusable> {
        let (store, _) = self.broken.take().expect("its log was damaged");
        self.accept(store, found, Outcome::Clean, 0)
    }

    /// Finds the matching image, and the records that became durable without having been reported.
    fn match_image(&self, found: &StoredState) -> Result<(Image, Vec<Record>), Unusable> {
        let pending = || self.pending.iter().map(|(_, record)| record);
        if let Some((image, count)) = latest_match(&self.durable, pending(), found, self.is_damaged) {
            return Ok((image, pending().take(count).cloned().collect()));
        }
        let may_be_lazy = self.lost_power || self.flushes_per_line > 1;
        let is_lazy = may_be_lazy && self.options.witness == FlushProofMode::Lazy;
        let noted = self.note.content.map(|note| note.entry).filter(|entry| entry.view == self.durable.view());
        let is_proven = noted.is_some_and(|entry| last_viewstamp(found) < entry);
        let doubtful = self.is_damaged && !is_proven && (is_lazy || self.is_flush_proof_lost);
        let last = self.last_flushes.iter().flatten().chain(pending());
        if doubtful && latest_match(&self.before_last_flushes, last, found, true).is_some() {
            return Err(Unusable::TakenForTorn);
        }
        Err(Unusable::Wrong(format!(
            "{}found {} entries to {}, snapshot {:?}, control {:?}; durable are {} entries from {} to {}, snapshot {:?}, \
             control {:?}; {} records were under way",
            self.first_difference(found),
            found.entries.len(),
            last_viewstamp(found),
            found.snapshot.as_ref().map(|image| image.viewstamp),
            found.control,
            self.durable.entries.len(),
            self.durable.start(),
            self.durable.last(),
            self.durable.snapshot.as_ref().map(|image| image.viewstamp),
            self.durable.control,
            self.pending.len()
        )))
    }

    /// First difference, for a report.
    fn first_difference(&self, found: &StoredState) -> String {
        let mut pairs = found.entries.iter().rev().zip(self.durable.entries.iter().rev());
        let different = pairs.find(|(found, own)| **found != ***own);
        different.map_or_else(String::new, |(found, own)| {
            format!(
                "{} after {} in place of {} after {}; ",
                found.viewstamp, found.previous, own.viewstamp, own.previous
            )
        })
    }

    /// Forgets what only the process knew. Opening the store has made its contents durable.
    fn forget_process(&mut self, durable: Image) {
        self.pending.clear();
        self.last_flushes.clear();
        self.before_last_flushes = durable.clone();
        self.is_in_snapshot = false;
        self.expected = durable.clone();
        self.durable = durable;
        self.last_token = 0;
        self.durable_token = 0;
        self.reported_token = 0;
        self.abandoned_snapshot = None;
        self.lost_power = false;
        self.is_rotten = false;
        self.is_flush_proof_lost = false;
        self.is_part_rotten = false;
    }

    /// Compares the core's view of its store with what it asked the store to hold.
    ///
    /// # Errors
    /// Fails if they differ.
    pub(crate) fn compare(&self, control: &Control, log: &[Viewstamp]) -> Result<(), String> {
        if !same_promises(control, &self.expected.control) {
            return Err(format!("control in memory {control:?}, in the store {:?}", self.expected.control));
        }
        let stored = self.expected.entries.iter().map(|entry| entry.viewstamp);
        let shared = log.len().min(stored.len());
        let tails_agree =
            stored.skip(self.expected.entries.len() - shared).eq(log[log.len() - shared..].iter().copied());
        // The core drops a released prefix only when the snapshot that covers it is durable.
        let ends_agree = log.last().is_none_or(|last| *last == self.expected.last());
        if !tails_agree || !ends_agree {
            let first = self.expected.start();
            let last = self.expected.last();
            return Err(format!("log in memory {:?}.., in the store {first} to {last}", log.last()));
        }
        Ok(())
    }
}

/// Latest image that matches what was found, and the number of records up to it.
fn latest_match<'a>(
    from: &Image,
    records: impl Iterator<Item = &'a Record>,
    found: &StoredState,
    damaged: bool,
) -> Option<(Image, usize)> {
    let mut image = from.clone();
    let mut matched = image.matches_stored(found, damaged).then(|| (image.clone(), 0));
    for (index, record) in records.enumerate() {
        image.apply(record).expect("it fitted when it was asked for");
        if image.matches_stored(found, damaged) {
            matched = Some((image.clone(), index + 1));
        }
    }
    matched
}

/// Compares control records, ignoring the highest known round. That round is merely an optimization, so it is only
/// stored occasionally.
fn same_promises(one: &Control, other: &Control) -> bool {
    let without_round = |control: &Control| {
        let mut control = control.clone();
        if let Some(config) = &mut control.config {
            config.highest_round = 0;
        }
        control
    };
    one == other || without_round(one) == without_round(other)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use rsm::{Incarnation, MemberId, Payload, SnapshotImage};

    use super::*;

    fn entry(view: u64, op: u64, previous: Viewstamp) -> Arc<Entry> {
        Arc::new(Entry { viewstamp: Viewstamp { view, op }, previous, payload: Payload::Batch(vec![vec![op as u8]]) })
    }

    fn store(unit_bytes: usize) -> Store {
        let plan = MediumPlan { unit_bytes, ..MediumPlan::quiet() };
        let identity = Identity { member: MemberId(1), incarnation: Incarnation(1) };
        let mut store = Store::format(identity, &plan, Mutation::named(None));
        let mut previous = Viewstamp::default();
        for op in 1..=4 {
            store.request(Record::Append(entry(1, op, previous))).expect("it fits");
            previous = Viewstamp { view: 1, op };
        }
        store
    }

    #[test]
    fn a_crash_keeps_what_was_flushed_and_any_prefix_of_the_rest() {
        let mut lengths = std::collections::BTreeSet::new();
        for seed in 0..200 {
            let mut store = store(8);
            let mut dice = Dice::new(seed);
            assert_eq!(store.flush(2).expect("written").records.len(), 2);
            store.end(End::Machine, 0, &mut dice);
            let reopened = store.reopen(300_000, &mut dice).expect("a crash is no damage");
            lengths.insert(store.take_found().expect("found").entries.len());
            assert_eq!(store.durable.entries.len() + reopened.lost, 4);
        }
        assert_eq!(lengths.into_iter().collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn a_clean_stop_loses_nothing() {
        let mut store = store(512);
        let mut dice = Dice::new(1);
        store.end(End::Clean, 0, &mut dice);
        let reopened = store.reopen(0, &mut dice).expect("it is whole");
        assert_eq!((reopened.records.len(), reopened.outcome), (4, Outcome::Clean));
    }

    #[test]
    fn a_failed_flush_reports_nothing_and_the_store_opens_again() {
        let mut store = store(512);
        let mut dice = Dice::new(1);
        store.flush(1).expect("written");
        store.disk().fail_after(1, ErrorKind::StorageFull, 0);
        assert!(store.flush(4).is_err() && !store.is_durable(2));
        store.end(End::Machine, 0, &mut dice);
        assert!(store.reopen(0, &mut dice).is_ok());
    }

    #[test]
    fn damage_to_durable_data_is_mostly_refused_or_harmless() {
        let mut refused = 0;
        let mut harmless = 0;
        for offset in (0..0x1_8000 + 2048).step_by(128) {
            let mut store = store(512);
            let mut dice = Dice::new(offset as u64);
            store.flush(4).expect("written");
            store.end(End::Process, 0, &mut dice);
            store.reopen(0, &mut dice).expect("a crash is no damage");
            store.damage(|disk| disk.damage(0, offset..offset + 32, |bytes| bytes.fill(0x5a)));
            match store.reopen(0, &mut dice) {
                Ok(reopened) => harmless += usize::from(reopened.lost == 0),
                Err(Unusable::OpenFailed(_) | Unusable::Damaged(_)) => refused += 1,
                Err(other) => panic!("offset {offset}: {other:?}"),
            }
        }
        assert!(refused > 1 && harmless > 500, "{refused} refused, {harmless} harmless");
    }

    #[test]
    fn a_start_that_finds_less_than_was_durable_is_reported() {
        let mut store = store(512);
        let mut dice = Dice::new(1);
        store.flush(4).expect("written");
        let newer = store.durable.clone();
        let image = store.disk.visible();
        store.end(End::Process, 0, &mut dice);
        store.reopen(0, &mut dice).expect("it is whole");
        store.request(Record::Append(entry(1, 5, newer.last()))).expect("it fits");
        store.flush(1).expect("written");
        // Restore old contents with valid checksums.
        store.damage(|disk| {
            for (which, old) in image.into_iter().enumerate() {
                disk.damage(which, 0..old.len(), |bytes| bytes.copy_from_slice(&old));
            }
        });
        assert_matches!(store.reopen(0, &mut dice), Err(Unusable::Wrong(_)));
    }

    #[test]
    fn an_append_that_leaves_a_gap_is_reported() {
        let mut store = store(512);
        let gap = entry(1, 9, Viewstamp { view: 1, op: 8 });
        assert!(store.request(Record::Append(gap)).expect_err("a gap").contains("ends at (1, 4)"));
    }

    #[test]
    fn a_snapshot_releases_what_it_covers_and_no_more() {
        let mut store = store(512);
        let mut dice = Dice::new(1);
        let image = Arc::new(SnapshotImage::new(Viewstamp { view: 1, op: 3 }));
        store.request(Record::Snapshot { image, release: 2 }).expect("it fits");
        store.flush(5).expect("written");
        assert_eq!(store.durable.entries.front().map(|entry| entry.first_op()), Some(3));
        store.end(End::Clean, 0, &mut dice);
        store.reopen(0, &mut dice).expect("it is whole");
        assert_eq!(store.durable.last().op, 4);
        assert!(store.durable.start().op <= 2);
    }
}
