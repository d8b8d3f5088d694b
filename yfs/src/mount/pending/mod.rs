//! A mount's records that the store has not confirmed yet, in order. The I/O is done in `log.rs`.
//!
//! A record can be sent once its extents are stored. If the bucket does not accept them, the record can be *diverted*,
//! which means that it carries the data itself, to the members' database. This preserves the order of the records.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bytes::Bytes;

use crate::model::blocks::start_of;
use crate::model::change::{Change, Command, CopyId, ExtentId, MountId, Record};
use crate::model::inode::{Ino, Inode};
use crate::model::limits::{BLOCK_BYTES, BLOCKS_PER_RECORD, COMMAND_MAX_BYTES, COMMANDS_MAX, PENDING_MAX_BYTES};

/// An operation's sequence number in its mount's log, starting at 1.
pub(crate) type RecordNumber = u64;

/// An extent with its data.
pub(super) type Extent = (ExtentId, Bytes);

/// The data of a record's new extents.
#[derive(Debug, Default)]
pub(crate) struct NewExtents {
    /// In the order of the changes that refer to them.
    pub(super) data: Vec<Bytes>,
    /// Size of the file before the record, in bytes.
    pub(super) size_before: u64,
}

/// Blocks that go to the database, or stay there, even though they belong in an extent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diverted {
    pub(super) ino: Ino,
    pub(super) first: u32,
    pub(super) count: u32,
    /// Whether an application wrote them. Otherwise, the mount was only trying to move them.
    pub(super) is_new: bool,
}

#[derive(Debug)]
pub(super) struct Pending {
    mount: MountId,
    entries: VecDeque<Entry>,
    /// How many of the oldest entries the store may have executed. These must not change.
    sent_entries: usize,
    /// Number of records that the store has confirmed. One operation can have several records.
    confirmed_records: u64,
    /// Sequence number of the last operation.
    last_number: RecordNumber,
    /// The last extent number assigned. Extents are numbered in record order, because the store's members remove unused
    /// extents up to the last one that they know about.
    last_extent: u64,
    /// Extents whose upload has not started.
    pub(super) to_store: VecDeque<Extent>,
    /// Sizes of the diverted records' extents, kept until the bucket works again. They limit how much data is diverted
    /// during an outage, and reveal when it ends.
    abandoned: HashMap<ExtentId, usize>,
    /// Size of the records in bytes.
    pub(super) record_bytes: usize,
    /// Total size of the records' extents and the abandoned ones, in bytes.
    pub(super) extent_bytes: usize,
}

/// A record, and everything needed to commit it.
#[derive(Debug)]
struct Entry {
    /// The last operation that is complete once this record is stored.
    number: RecordNumber,
    record: Record,
    /// The extents that it refers to. The members or the bucket must have them first.
    extents: Vec<Extent>,
    /// See [`NewExtents::size_before`].
    size_before: u64,
    /// Whether it comes from an earlier session.
    is_replayed: bool,
}

impl Pending {
    /// Extents will be numbered starting after `last_extent`.
    pub(super) fn new(mount: MountId, last_extent: u64) -> Self {
        let record_bytes = 0;
        let extent_bytes = 0;
        Pending {
            mount,
            entries: VecDeque::default(),
            sent_entries: 0,
            confirmed_records: 0,
            last_number: 0,
            last_extent,
            to_store: VecDeque::default(),
            abandoned: HashMap::default(),
            record_bytes,
            extent_bytes,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.record_bytes + self.extent_bytes
    }

    /// Whether any record changes data, names or attributes. Notes and data moves do not count.
    pub(super) fn has_application_changes(&self) -> bool {
        self.entries.iter().any(|entry| entry.updated_inode().is_some())
    }

    /// Whether the bucket has yet to accept an extent from a diverted record.
    pub(super) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    /// Whether this extent's record was diverted.
    pub(super) fn is_abandoned(&self, extent: ExtentId) -> bool {
        self.abandoned.contains_key(&extent)
    }

    /// Whether the oldest record is waiting for its extents.
    pub(super) fn is_blocked(&self) -> bool {
        self.entries.front().is_some_and(|entry| !entry.is_ready())
    }

    /// Whether the oldest record comes from an earlier session.
    pub(super) fn is_replaying(&self) -> bool {
        self.entries.front().is_some_and(|entry| entry.is_replayed)
    }

    /// Marks all records as coming from an earlier session.
    pub(super) fn mark_as_replay(&mut self) {
        for entry in &mut self.entries {
            entry.is_replayed = true;
        }
    }

    /// Appends an operation's record, and assigns ids to its extents.
    pub(super) fn append(&mut self, mut record: Record, new: NewExtents) -> RecordNumber {
        self.last_number += 1;
        let unnamed = record.changes.iter_mut().filter_map(|change| match change {
            Change::Refer { extent, .. } => Some(extent),
            _ => None,
        });
        let name = |(extent, data): (&mut ExtentId, Bytes)| {
            self.last_extent += 1;
            self.extent_bytes += data.len();
            *extent = ExtentId { mount: self.mount, number: self.last_extent };
            (*extent, data)
        };
        let extents: Vec<Extent> = unnamed.zip(new.data).map(name).collect();
        self.to_store.extend(extents.iter().cloned());
        self.record_bytes += record.size_bytes();
        self.entries.push_back(Entry {
            number: self.last_number,
            record,
            extents,
            size_before: new.size_before,
            is_replayed: false,
        });
        self.last_number
    }

    /// Records which members have an extent. Returns `false` if no record refers to it.
    pub(super) fn on_stored(&mut self, stored: ExtentId, by: &[CopyId]) -> bool {
        if let Some(bytes) = self.abandoned.remove(&stored) {
            self.extent_bytes -= bytes;
            return false;
        }
        self.set_copies(|extent| extent == stored, by);
        true
    }

    /// Marks all extents as needing to be stored again, because a member was replaced.
    pub(super) fn forget_copies(&mut self) {
        self.set_copies(|_| true, &[]);
        self.to_store = self.entries.iter().flat_map(|entry| entry.extents.iter().cloned()).collect();
    }

    fn set_copies(&mut self, is_meant: impl Fn(ExtentId) -> bool, by: &[CopyId]) {
        for entry in self.entries.iter_mut().filter(|entry| entry.extents.iter().any(|(id, _)| is_meant(*id))) {
            self.record_bytes -= entry.record.size_bytes();
            for change in &mut entry.record.changes {
                if let Change::Refer { extent, copies, .. } = change
                    && is_meant(*extent)
                {
                    *copies = by.to_vec();
                }
            }
            self.record_bytes += entry.record.size_bytes();
        }
    }

    /// The files whose new data, up to the given operation, has not been stored yet.
    pub(super) fn uploading_files(&self, upto: RecordNumber) -> BTreeSet<Ino> {
        let entries = self.entries.iter().take_while(|entry| entry.number <= upto);
        entries.filter(|entry| !entry.is_ready()).filter_map(|entry| Some(entry.updated_inode()?.0)).collect()
    }

    /// The last change that needs none of the uploads, or 0. If the log is full, this is simply the last change,
    /// because operations on other files are then waiting for room.
    pub(super) fn last_independent(&self) -> RecordNumber {
        if self.record_bytes >= PENDING_MAX_BYTES {
            return self.last_number;
        }
        let uploading = self.uploading_files(self.last_number);
        let last = self.entries.iter().rev().find(|entry| entry.is_independent_of(&uploading));
        last.map_or(0, |entry| entry.number)
    }

    /// Lets the records up to the given operation be sent without their unstored extents, and returns those extents'
    /// blocks.
    pub(super) fn divert(&mut self, upto: RecordNumber) -> Vec<Diverted> {
        let mut diverted = Vec::new();
        // Entries that have been sent must not change. Take the others out, and put them back in the same order.
        for mut entry in self.entries.split_off(self.sent_entries) {
            if entry.number > upto || entry.is_ready() {
                self.entries.push_back(entry);
                continue;
            }

            self.record_bytes -= entry.record.size_bytes();
            let update = entry.updated_inode().map(|(_, inode)| inode.clone());
            let blocks = self.abandon_unstored_extents(&mut entry, &mut diverted);

            // An extent can be larger than a record, so its blocks go into new records before this one.
            let parts = match update {
                Some(inode) => entry.parts(&inode, &blocks),
                // Without an update, the record only moves data that the store already has.
                None => Vec::new(),
            };
            for entry in parts.into_iter().chain([entry]) {
                self.record_bytes += entry.record.size_bytes();
                self.entries.push_back(entry);
            }
        }
        diverted
    }

    /// Removes an entry's unstored extents, along with the changes that refer to them, and adds them to `diverted`.
    /// Returns their blocks, each with its file and its block number in that file.
    fn abandon_unstored_extents(&mut self, entry: &mut Entry, diverted: &mut Vec<Diverted>) -> Vec<(Ino, u32, Bytes)> {
        let is_new = entry.updated_inode().is_some();
        let mut blocks = Vec::new();
        for change in std::mem::take(&mut entry.record.changes) {
            // The list of copies is empty until the extent is stored.
            if let Change::Refer { ino, first, count, extent, ref copies } = change
                && copies.is_empty()
                && let Some((_, data)) = entry.extents.iter().find(|(id, _)| *id == extent)
            {
                self.abandoned.insert(extent, data.len());
                diverted.push(Diverted { ino, first, count, is_new });
                let offsets = (0..data.len()).step_by(BLOCK_BYTES);
                for (block, offset) in (first..).zip(offsets) {
                    blocks.push((ino, block, data.slice(offset..offset + BLOCK_BYTES)));
                }
            } else {
                entry.record.changes.push(change);
            }
        }
        entry.extents.retain(|(id, _)| !self.abandoned.contains_key(id));
        blocks
    }

    /// Encodes the oldest records as commits, for a request of up to roughly `limit_bytes`. Returns each commit with
    /// its record count.
    pub(super) fn encode_commits(&mut self, limit_bytes: usize) -> Vec<(Bytes, usize)> {
        // The store executes records in order, so a record that is waiting for its extents holds up all later ones.
        let mut rest = self.entries.iter().take_while(|entry| entry.is_ready()).map(|entry| &entry.record).peekable();
        let mut commits = Vec::new();
        let mut taken = 0;
        let commits_max = COMMANDS_MAX.min(limit_bytes.div_ceil(COMMAND_MAX_BYTES));
        while commits.len() < commits_max && rest.peek().is_some() {
            // A commit contains at least one record, and as many more as fit.
            let mut records = Vec::new();
            let mut bytes = 0;
            while let Some(record) =
                rest.next_if(|record| records.is_empty() || bytes + record.size_bytes() <= COMMAND_MAX_BYTES)
            {
                bytes += record.size_bytes();
                records.push(record.clone());
            }

            let count = records.len();
            let mount = self.mount;
            let number = self.confirmed_records + taken as u64 + 1;
            let commit = if self.is_replaying() {
                Command::Replay { mount, number, records }
            } else {
                Command::Commit { mount, number, records }
            };
            taken += count;
            commits.push((Bytes::from(postcard::to_vec(&commit).expect("a commit can be encoded")), count));
        }

        // An earlier request may have carried more records than this one.
        self.sent_entries = self.sent_entries.max(taken);
        commits
    }

    /// Called when the store has confirmed the oldest records. Returns the last operation that it now has.
    pub(super) fn on_confirmed(&mut self, count: usize) -> RecordNumber {
        self.sent_entries -= count;
        self.confirmed_records += count as u64;
        let mut written = 0;
        for entry in self.entries.drain(..count) {
            self.record_bytes -= entry.record.size_bytes();
            self.extent_bytes -= entry.extents.iter().map(|(_, data)| data.len()).sum::<usize>();
            written = entry.number;
        }
        written
    }

    /// Drops the records that the store executed without us seeing a confirmation. `executed` counts all of the
    /// session's records. Returns `false` if the store cannot have executed that many, or has already confirmed more.
    pub(super) fn drop_executed(&mut self, executed: u64) -> bool {
        let count = executed.checked_sub(self.confirmed_records).filter(|count| *count <= self.sent_entries as u64);
        count.map(|count| self.on_confirmed(count as usize)).is_some()
    }

    /// The records that replace an inode's file locks, in order.
    pub(super) fn lock_records(&self) -> impl Iterator<Item = (Ino, Record)> {
        self.entries.iter().filter_map(|entry| match entry.record.changes[..] {
            [Change::Ranges(ino, _)] => Some((ino, entry.record.clone())),
            _ => None,
        })
    }

    /// Removes all records, and returns those that applications rely on, as they were before their extents were stored.
    /// The others are notes about open files and their locks, or only move data.
    pub(super) fn take_changes(&mut self) -> Vec<(Record, NewExtents)> {
        self.forget_copies();
        let empty = Pending { last_number: self.last_number, ..Pending::new(self.mount, self.last_extent) };
        let changes =
            std::mem::replace(self, empty).entries.into_iter().filter(|entry| entry.updated_inode().is_some());
        let parts = |Entry { record, extents, size_before, .. }| {
            (record, NewExtents { data: extents.into_iter().map(|(_, data)| data).collect(), size_before })
        };
        changes.map(parts).collect()
    }
}

impl Entry {
    /// Whether all its extents are stored.
    fn is_ready(&self) -> bool {
        let lacks_copies = |change: &Change| matches!(change, Change::Refer { copies, .. } if copies.is_empty());
        self.extents.is_empty() || !self.record.changes.iter().any(lacks_copies)
    }

    /// An inode that it changes. Every change to data, names or attributes also updates an inode.
    fn updated_inode(&self) -> Option<(Ino, &Inode)> {
        self.record.changes.iter().find_map(|change| match change {
            Change::Update(ino, inode) => Some((*ino, inode)),
            _ => None,
        })
    }

    /// Whether it is a change that does not involve the files whose data is being uploaded.
    fn is_independent_of(&self, uploading: &BTreeSet<Ino>) -> bool {
        // A new file's directory does not count, because it also changes when large files are copied.
        for change in &self.record.changes {
            if let Change::Create(ino, inode) | Change::Update(ino, inode) = change
                && !inode.is_directory()
                && !uploading.contains(ino)
            {
                return true;
            }
        }

        // A directory change is independent if it locks no file that is being uploaded. A record without an update is
        // only a note or a data move.
        let is_change = self.updated_inode().is_some();
        is_change && !self.record.locks.iter().any(|(ino, _)| uploading.contains(ino))
    }

    /// Returns records that write these blocks ahead of this record. After each one, the file size covers exactly the
    /// data written so far.
    fn parts(&self, inode: &Inode, blocks: &[(Ino, u32, Bytes)]) -> Vec<Entry> {
        // An executable loses its capabilities on the first change to its content.
        let attributes = self.record.changes.iter().filter(|change| matches!(change, Change::Attribute(..)));
        let part = |some: &[(Ino, u32, Bytes)]| {
            let (ino, last, _) = some[some.len() - 1];
            let size = inode.size.min(self.size_before.max(start_of(last + 1)));
            let blocks = some.iter().cloned().map(|(ino, block, bytes)| Change::Block { ino, block, bytes });
            let update = Change::Update(ino, Inode { size, ..inode.clone() });
            let changes = attributes.clone().cloned().chain(blocks).chain([update]).collect();
            let record = Record { locks: self.record.locks.clone(), changes };
            Entry {
                number: self.number - 1,
                record,
                extents: Vec::new(),
                size_before: 0,
                is_replayed: self.is_replayed,
            }
        };
        blocks.chunks(BLOCKS_PER_RECORD).map(part).collect()
    }
}

#[cfg(test)]
mod tests;
