//! One operation's changes, which are applied to the caches and appended to the log as a single record.
//!
//! An operation first acquires all its locks and loads everything that it needs, and then makes its edit without
//! waiting. If it is dropped while waiting, it has therefore changed nothing.

use bytes::Bytes;

use super::cache::Written;
use super::held::Held;
use super::holes::Filled;
use super::pending::NewExtents;
use super::privileges::CAPABILITIES;
use super::session::Session;
use crate::model::change::{Change, ExtentId, Record};
use crate::model::inode::{Entry, Extra, Ino, Inode, Name, Time};
use crate::model::limits::BLOCK_BYTES;
use crate::model::ranges::Ranges;

/// An operation's edit.
#[derive(Debug)]
pub(crate) struct Edit<'a> {
    session: &'a Session,
    held: Vec<&'a Held>,
    changes: Vec<Change>,
    extents: NewExtents,
}

impl<'a> Edit<'a> {
    /// Starts editing these inodes, which must be locked exclusively.
    pub(crate) fn new(session: &'a Session, held: impl IntoIterator<Item = &'a Held>) -> Self {
        let held: Vec<&Held> = held.into_iter().collect();
        Edit { session, held, changes: Vec::new(), extents: NewExtents::default() }
    }

    /// Creates an inode, whose cache already holds the initial state.
    pub(crate) fn create(&mut self, new: &Held) {
        self.changes.push(Change::Create(new.ino(), new.inode()));
    }

    /// Changes an inode. Its change time is updated before `change` is called.
    pub(crate) fn update(&mut self, held: &Held, change: impl FnOnce(&mut Inode)) {
        let mut cache = held.cache();
        cache.inode.changed_at = Time::after(cache.inode.changed_at);
        change(&mut cache.inode);
        if cache.inode.size == 0 {
            cache.filled = Filled::All;
        }
        self.changes.push(Change::Update(held.ino(), cache.inode.clone()));
    }

    /// Adds a directory entry, either at the position of a removed entry or at the end. Adding a subdirectory also
    /// increments the directory's link count.
    pub(crate) fn add_entry(&mut self, dir: &Held, name: &Name, child: &Held, free_place: Option<u64>) {
        let ino = child.ino();
        let kind = child.cache().inode.kind().as_raw_mode();
        let is_directory = child.cache().inode.is_directory();
        let mut place = 0;
        self.update_directory(dir, |inode| {
            if let Extra::Directory { entries, next_position: next_place, .. } = &mut inode.extra {
                place = free_place.unwrap_or(*next_place);
                *next_place += u64::from(free_place.is_none());
                *entries += 1;
            }
            inode.links += u32::from(is_directory);
        });
        self.set_entry(dir, name, Some(Entry { ino, kind, position: place }));
    }

    /// Removes a directory entry, and returns its position.
    pub(crate) fn remove_entry(&mut self, dir: &Held, name: &Name, child: &Held) -> Option<u64> {
        let place = dir.cache().entries.get(name).flatten().map(|entry| entry.position);
        let is_directory = child.cache().inode.is_directory();
        self.update_directory(dir, |inode| {
            if let Extra::Directory { entries, .. } = &mut inode.extra {
                *entries -= 1;
            }
            inode.links -= u32::from(is_directory);
        });
        self.set_entry(dir, name, None);
        place
    }

    /// Removes one link to an inode. A directory has only one name, so its link count drops to 0.
    pub(crate) fn unlink(&mut self, child: &Held) {
        self.update(child, |inode| inode.links = if inode.is_directory() { 0 } else { inode.links - 1 });
        if child.cache().inode.links == 0 {
            self.session.open_files.before_last_unlink(child.ino());
        }
    }

    /// Sets or removes an extended attribute.
    pub(crate) fn set_attribute(&mut self, held: &Held, name: &Name, value: Option<Bytes>) {
        let mut cache = held.cache();
        match &value {
            Some(value) => cache.attributes.insert(name.clone(), value.clone()),
            None => cache.attributes.remove(name),
        };
        self.changes.push(Change::Attribute(held.ino(), name.clone(), value));
    }

    /// Removes the capabilities of an executable whose content is changing.
    pub(crate) fn remove_capabilities(&mut self, held: &Held) {
        if held.cache().attributes.contains_key(CAPABILITIES) {
            self.set_attribute(held, &Name::from_static(CAPABILITIES), None);
        }
    }

    /// Replaces the byte-range locks.
    pub(crate) fn set_ranges(&mut self, held: &Held, ranges: Ranges) {
        held.cache().ranges = ranges.clone();
        self.changes.push(Change::Ranges(held.ino(), ranges));
    }

    /// Overwrites part of a block. The block must be cached if `Blocks::must_load` says so.
    pub(crate) fn write(&mut self, held: &Held, block: u32, offset: usize, data: &[u8]) {
        let ino = held.ino();
        let written = held.cache().blocks.write(block, offset, data, self.session.copies.has_patches());
        match written {
            Written::Whole(bytes) if bytes.len() == BLOCK_BYTES && self.session.is_low_on_memory() => {
                self.write_extent(held, block, bytes);
            }
            Written::Whole(bytes) => self.changes.push(Change::Block { ino, block, bytes }),
            Written::Part => {
                let offset = u32::try_from(offset).expect("a block is smaller than 4 GiB");
                self.changes.push(Change::Write { ino, block, offset, bytes: Bytes::copy_from_slice(data) });
            }
        }
    }

    /// Writes whole blocks to a new extent.
    pub(crate) fn write_extent(&mut self, held: &Held, first: u32, data: Bytes) {
        held.cache().blocks.set_extent(first, &data);
        let count = u32::try_from(data.len() / BLOCK_BYTES).expect("an extent is small");
        // The log assigns the extent's number.
        let extent = ExtentId { mount: self.session.mount, number: 0 };
        self.changes.push(Change::Refer { ino: held.ino(), first, count, extent, copies: Vec::new() });
        self.extents.data.push(data);
        self.extents.size_before = held.cache().inode.size;
    }

    /// Zeroes a range of data. The blocks at both ends must be cached.
    pub(crate) fn clear(&mut self, held: &Held, from: u64, to: u64) {
        let ino = held.ino();
        self.session.note_overwrite(ino, from, to, held.cache().inode.size);
        let to_replace = held.cache().blocks.clear(from, to);
        self.changes.push(Change::Clear { ino, from, to });
        self.changes.extend(to_replace.into_iter().map(|(block, bytes)| Change::Block { ino, block, bytes }));
    }

    /// Appends the record to the log.
    pub(crate) fn finish(self) {
        let locks: Vec<(Ino, u64)> = self.held.iter().map(|held| (held.ino(), held.token())).collect();
        let number = self.session.log.append(Record { locks, changes: self.changes }, self.extents);
        for held in &self.held {
            held.note_record(number);
            self.session.kernel.reclaim(held.ino());
        }
    }

    fn update_directory(&mut self, dir: &Held, change: impl FnOnce(&mut Inode)) {
        self.update(dir, |inode| {
            inode.modified_at = inode.changed_at;
            change(inode);
        });
    }

    fn set_entry(&mut self, dir: &Held, name: &Name, entry: Option<Entry>) {
        dir.cache().entries.set(name.clone(), entry);
        entry.inspect(|entry| self.session.losses.paths.lock().add(dir.ino(), name.clone(), entry.ino));
        self.changes.push(Change::Entry(dir.ino(), name.clone(), entry));
    }
}
