//! The records of a mount that the store has not confirmed, in order. This has no I/O: see `log.rs`.
//!
//! A record can be sent when its extents are stored. If the bucket does not take them, the record can be
//! *diverted*: it then carries the data itself, to the database of the members. This keeps the order of the records.

use std::collections::{BTreeSet, HashMap, VecDeque};

use bytes::Bytes;

use crate::model::blocks::start_of;
use crate::model::change::{Change, Command, CopyId, ExtentId, MountId, Record};
use crate::model::inode::{Ino, Inode};
use crate::model::limits::{BLOCK_BYTES, BLOCKS_PER_RECORD, COMMAND_MAX_BYTES, COMMANDS_MAX, PENDING_MAX_BYTES};

/// Number of an operation in the log of its mount. The first is 1.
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

/// Blocks that go to the database, or stay there, although they belong into an extent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Diverted {
    pub(super) ino: Ino,
    pub(super) first: u32,
    pub(super) count: u32,
    /// A program has written them. Otherwise the mount only tried to move them.
    pub(super) is_new: bool,
}

#[derive(Debug)]
pub(super) struct Pending {
    mount: MountId,
    entries: VecDeque<Entry>,
    /// Number of the oldest entries that the store may have executed. They must not change.
    sent: usize,
    /// Number of records that the store has confirmed. One operation can have several records.
    confirmed: u64,
    /// Number of the last operation.
    last: RecordNumber,
    /// Number of the last extent. Extents are numbered in the order of their records, because the
    /// store's members remove unused extents up to the last one that they know.
    last_extent: u64,
    /// Extents whose upload has not begun.
    pub(super) to_store: VecDeque<Extent>,
    /// Sizes of the extents of diverted records, until the bucket works again. They limit the data that is
    /// diverted during an outage, and show when it ends.
    abandoned: HashMap<ExtentId, usize>,
    /// Size of the records in bytes.
    pub(super) record_bytes: usize,
    /// Size of the extents of the records, and of the abandoned ones, in bytes.
    pub(super) extent_bytes: usize,
}

/// A record with what it needs to be committed.
#[derive(Debug)]
struct Entry {
    /// The last operation that is complete with this record.
    number: RecordNumber,
    record: Record,
    /// The extents to which it refers. The members or the bucket must have them first.
    extents: Vec<Extent>,
    /// See [`NewExtents::size_before`].
    size_before: u64,
    /// It comes from an earlier session.
    is_replayed: bool,
}

impl Pending {
    /// The numbers of the extents follow `last_extent`.
    pub(super) fn new(mount: MountId, last_extent: u64) -> Self {
        let record_bytes = 0;
        let extent_bytes = 0;
        Pending {
            mount,
            entries: VecDeque::default(),
            sent: 0,
            confirmed: 0,
            last: 0,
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

    /// Whether a record changes data, names or attributes. Notes and moves of data do not count.
    pub(super) fn has_changes_of_programs(&self) -> bool {
        self.entries.iter().any(|entry| entry.update().is_some())
    }

    /// Whether the bucket has still not taken an extent of a diverted record.
    pub(super) fn has_abandoned(&self) -> bool {
        !self.abandoned.is_empty()
    }

    /// Whether the record of this extent was diverted.
    pub(super) fn is_abandoned(&self, extent: ExtentId) -> bool {
        self.abandoned.contains_key(&extent)
    }

    /// Whether the oldest record waits for its extents.
    pub(super) fn is_blocked(&self) -> bool {
        self.entries.front().is_some_and(|entry| !entry.is_ready())
    }

    /// Whether the oldest record comes from an earlier session.
    pub(super) fn is_replaying(&self) -> bool {
        self.entries.front().is_some_and(|entry| entry.is_replayed)
    }

    /// Marks all records as those of an earlier session.
    pub(super) fn mark_as_replay(&mut self) {
        self.entries.iter_mut().for_each(|entry| entry.is_replayed = true);
    }

    /// Adds the record of an operation, and names its extents.
    pub(super) fn append(&mut self, mut record: Record, new: NewExtents) -> RecordNumber {
        self.last += 1;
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
            number: self.last,
            record,
            extents,
            size_before: new.size_before,
            is_replayed: false,
        });
        self.last
    }

    /// Notes which members have an extent. Returns `false` if no record refers to it.
    pub(super) fn on_stored(&mut self, stored: ExtentId, by: &[CopyId]) -> bool {
        if let Some(bytes) = self.abandoned.remove(&stored) {
            self.extent_bytes -= bytes;
            return false;
        }
        self.set_copies(|extent| extent == stored, by);
        true
    }

    /// A member was replaced, so all extents have to be stored again.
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

    /// The files whose new data is not stored yet, up to an operation.
    pub(super) fn uploading(&self, upto: RecordNumber) -> BTreeSet<Ino> {
        let entries = self.entries.iter().take_while(|entry| entry.number <= upto);
        entries.filter(|entry| !entry.is_ready()).filter_map(|entry| Some(entry.update()?.0)).collect()
    }

    /// The last change that needs none of the uploads, or 0. If the log is full, it is the last change of all,
    /// because operations on other files then wait for room.
    pub(super) fn last_independent(&self) -> RecordNumber {
        if self.record_bytes >= PENDING_MAX_BYTES {
            return self.last;
        }
        let uploading = self.uploading(self.last);
        let last = self.entries.iter().rev().find(|entry| entry.is_independent_of(&uploading));
        last.map_or(0, |entry| entry.number)
    }

    /// Lets the records up to an operation be sent without the extents that are not stored.
    /// Returns the blocks of these extents.
    pub(super) fn divert(&mut self, upto: RecordNumber) -> Vec<Diverted> {
        let mut diverted = Vec::new();
        // The entries that were sent must not change. The others are taken out, and put back in the same order.
        for mut entry in self.entries.split_off(self.sent) {
            if entry.number > upto || entry.is_ready() {
                self.entries.push_back(entry);
                continue;
            }

            self.record_bytes -= entry.record.size_bytes();
            let update = entry.update().map(|(_, inode)| inode.clone());
            let blocks = self.abandon_unstored_extents(&mut entry, &mut diverted);

            // An extent can exceed the size of a record, so new records before this one carry the blocks.
            let parts = match update {
                Some(inode) => entry.parts(&inode, &blocks),
                // Without an update, the record only moves data that the store has.
                None => Vec::new(),
            };
            for entry in parts.into_iter().chain([entry]) {
                self.record_bytes += entry.record.size_bytes();
                self.entries.push_back(entry);
            }
        }
        diverted
    }

    /// Removes the extents that are not stored from an entry, together with the changes that refer to them. Adds them
    /// to `diverted`. Returns their blocks, each with its file and its number in that file.
    fn abandon_unstored_extents(&mut self, entry: &mut Entry, diverted: &mut Vec<Diverted>) -> Vec<(Ino, u32, Bytes)> {
        let is_new = entry.update().is_some();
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

    /// Encodes the oldest records as commits, for a request of about `limit_bytes` at most. Returns each commit with
    /// the number of its records.
    pub(super) fn commits(&mut self, limit_bytes: usize) -> Vec<(Bytes, usize)> {
        // The store executes records in order, so a record that waits for its extents holds up all later ones.
        let mut rest = self.entries.iter().take_while(|entry| entry.is_ready()).map(|entry| &entry.record).peekable();
        let mut commits = Vec::new();
        let mut taken = 0;
        let commits_max = COMMANDS_MAX.min(limit_bytes.div_ceil(COMMAND_MAX_BYTES));
        while commits.len() < commits_max && rest.peek().is_some() {
            // A commit takes at least one record, and further ones while they fit.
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
            let number = self.confirmed + taken as u64 + 1;
            let commit = if self.is_replaying() {
                Command::Replay { mount, number, records }
            } else {
                Command::Commit { mount, number, records }
            };
            taken += count;
            commits.push((Bytes::from(postcard::to_vec(&commit).expect("a commit can be encoded")), count));
        }

        // An earlier request may have carried more records than this one.
        self.sent = self.sent.max(taken);
        commits
    }

    /// The store has confirmed the oldest records. Returns the last operation that it has.
    pub(super) fn on_confirmed(&mut self, count: usize) -> RecordNumber {
        self.sent -= count;
        self.confirmed += count as u64;
        let mut written = 0;
        for entry in self.entries.drain(..count) {
            self.record_bytes -= entry.record.size_bytes();
            self.extent_bytes -= entry.extents.iter().map(|(_, data)| data.len()).sum::<usize>();
            written = entry.number;
        }
        written
    }

    /// Drops the records that the store has executed without a confirmation. `executed` counts all records of
    /// the session. Returns `false` if the store cannot have executed that many, or has confirmed more.
    pub(super) fn drop_executed(&mut self, executed: u64) -> bool {
        let count = executed.checked_sub(self.confirmed).filter(|count| *count <= self.sent as u64);
        count.map(|count| self.on_confirmed(count as usize)).is_some()
    }

    /// The records that replace the file locks of an inode, in order.
    pub(super) fn lock_records(&self) -> impl Iterator<Item = (Ino, Record)> {
        self.entries.iter().filter_map(|entry| match entry.record.changes[..] {
            [Change::Ranges(ino, _)] => Some((ino, entry.record.clone())),
            _ => None,
        })
    }

    /// Removes all records. Returns those that programs rely on, as they were before their extents were stored.
    /// The others are notes about open files and their locks, or only move data.
    pub(super) fn take_changes(&mut self) -> Vec<(Record, NewExtents)> {
        self.forget_copies();
        let empty = Pending { last: self.last, ..Pending::new(self.mount, self.last_extent) };
        let changes = std::mem::replace(self, empty).entries.into_iter().filter(|entry| entry.update().is_some());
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

    /// An inode that it changes. Each change of data, names or attributes also updates an inode.
    fn update(&self) -> Option<(Ino, &Inode)> {
        self.record.changes.iter().find_map(|change| match change {
            Change::Update(ino, inode) => Some((*ino, inode)),
            _ => None,
        })
    }

    /// Whether it is a change that does not concern the files whose data is being uploaded.
    fn is_independent_of(&self, uploading: &BTreeSet<Ino>) -> bool {
        // The directory of a new file does not count, because it also changes when large files are copied.
        for change in &self.record.changes {
            if let Change::Create(ino, inode) | Change::Update(ino, inode) = change
                && !inode.is_directory()
                && !uploading.contains(ino)
            {
                return true;
            }
        }

        // A change of directories is independent if it locks no uploading file. A record without an update is only a
        // note or a move of data.
        let is_change = self.update().is_some();
        is_change && !self.record.locks.iter().any(|(ino, _)| uploading.contains(ino))
    }

    /// Returns the records that write these blocks before this record. After each, the size of the file covers
    /// exactly the data that is written.
    fn parts(&self, inode: &Inode, blocks: &[(Ino, u32, Bytes)]) -> Vec<Entry> {
        // A program loses its capabilities with the first change of its content.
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
