//! What a mount knows about an inode while its session holds the inode's lock.
//!
//! A cache belongs to one grant of the lock, and is not used once the grant ends, because another mount may then change
//! the inode. It may contain changes that exist only in the log, so it is only dropped once the store has them.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use rustix::fs::FileType;

use super::holes::Filled;
use crate::model::blocks::{block_of, cleared, start_of};
use crate::model::change::Token;
use crate::model::inode::{Entry, Ino, Inode, Name};
use crate::model::limits::BLOCK_BYTES;
use crate::model::patches::{Patches, overwrite};
use crate::model::ranges::Ranges;
use crate::model::service::FoundInode;

/// Maximum number of inodes to prefetch.
const PREFETCH_MAX: usize = 128;
/// How many entries an application may skip and still count as reading a directory's inodes in order.
const GAP_MAX: usize = 8;

/// The cached state of an inode.
#[derive(Debug)]
pub(crate) struct Cache {
    /// The grant's fencing token.
    pub(crate) token: Token,
    pub(crate) inode: Inode,
    pub(crate) attributes: BTreeMap<Name, Bytes>,
    pub(crate) ranges: Ranges,
    pub(crate) entries: Entries,
    pub(crate) blocks: Blocks,
    pub(super) filled: Filled,
}

/// The cached entries of a directory.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    /// Whether all entries are known.
    pub(crate) is_complete: bool,
    /// The last name loaded, in name order. Loading resumes after it.
    pub(crate) loaded_upto: Name,
    /// `None` for names that do not exist.
    by_name: BTreeMap<Name, Option<Entry>>,
    /// The names in listing order.
    by_position: BTreeMap<u64, Name>,
    last_miss: LastMiss,
}

/// The last entry whose inode was needed but not cached.
#[derive(Debug, Default)]
struct LastMiss {
    name: Name,
    position: u64,
    /// Number of sequential misses, up to and including this one.
    sequential_misses: u32,
    /// Whether those misses follow listing order rather than name order.
    follows_listing_order: bool,
}

/// Number of patches after which a mount replaces the whole block. The store decodes all of a block's patches for each
/// new one, and executes no other commands in the meantime.
const PATCHES_MAX: usize = 64;

/// The cached data of a file.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    /// The file offset beyond which the store has no data that is not cached.
    unknown_below: u64,
    /// Cached blocks. A short block is implicitly padded with zeros.
    known: BTreeMap<u32, CachedBlock>,
    /// Ranges of blocks that are zeros unless they are in `known`, as a map from the first block to the end
    /// (exclusive). The ranges do not touch each other.
    zeros: BTreeMap<u32, u32>,
    /// Small writes to blocks that are not cached, to be applied when the block is loaded.
    patches: BTreeMap<u32, Patches>,
    /// How many times all blocks have been dropped. If this changes while a request to the store is in flight, the
    /// response may be older than the dropped blocks.
    pub(crate) generation: u64,
    /// Number of blocks to load next for an application that is reading sequentially.
    pub(super) read_ahead_blocks: u32,
    /// Whether the last cache cleanup failed to drop the blocks.
    pub(super) are_overdue: bool,
}

/// A cached block.
#[derive(Clone, Debug, Default)]
struct CachedBlock {
    bytes: Bytes,
    /// Whether the store may have it in an extent. If so, it can only be replaced as a whole, unless patches are
    /// enabled.
    is_in_extent: bool,
    /// Number of small writes to it under this grant.
    writes: usize,
}

/// How a write has changed a block.
#[derive(Debug)]
pub(crate) enum Written {
    /// The store has to overwrite part of the block.
    Part,
    /// The store has to replace the block with these bytes.
    Whole(Bytes),
}

impl Cache {
    /// The state of an inode that this mount has just created.
    pub(crate) fn created(token: Token, inode: Inode) -> Self {
        let entries = Entries { is_complete: true, ..Entries::default() };
        let attributes = BTreeMap::new();
        let ranges = Ranges::default();
        let blocks = Blocks::default();
        Cache { token, inode, attributes, ranges, entries, blocks, filled: Filled::All }
    }

    /// The state of an inode loaded from the store, with its block count if that is known.
    pub(crate) fn loaded(token: Token, found: FoundInode, block_count: Option<u32>) -> Self {
        let FoundInode { inode, attributes, ranges } = found;
        let blocks = Blocks { unknown_below: inode.size, ..Blocks::default() };
        let filled = match block_count {
            _ if inode.kind() != FileType::RegularFile => Filled::All,
            Some(count) => Filled::of(count, inode.size),
            None => Filled::Unknown,
        };
        let attributes = attributes.into_iter().collect();
        Cache { token, inode, attributes, ranges, entries: Entries::default(), blocks, filled }
    }

    /// Concatenates blocks for a new extent. Returns `None` if any is not cached, is a hole, or extends past the file's
    /// end.
    pub(super) fn to_extent(&self, first: u32, count: u32) -> Option<(u32, Bytes)> {
        let mut data = Vec::with_capacity(count as usize * BLOCK_BYTES);
        for (index, block) in (1..).zip(first..first + count) {
            data.extend_from_slice(&self.blocks.get(block).filter(|bytes| !bytes.is_empty())?);
            data.resize(index * BLOCK_BYTES, 0);
        }
        (start_of(first + count) <= self.inode.size).then(|| (first, data.into()))
    }

    /// Drops all cached blocks. The store must already have them.
    pub(crate) fn forget_blocks(&mut self) {
        let forgotten = self.blocks.generation + 1;
        self.blocks = Blocks { unknown_below: self.inode.size, generation: forgotten, ..Blocks::default() };
    }
}

impl Entries {
    /// The entry for this name, or `None` if we do not know whether there is one.
    pub(crate) fn get(&self, name: &Name) -> Option<Option<Entry>> {
        match self.by_name.get(name) {
            Some(known) => Some(*known),
            None => self.is_complete.then_some(None),
        }
    }

    pub(crate) fn set(&mut self, name: Name, entry: Option<Entry>) {
        if let Some(entry) = entry {
            self.by_position.insert(entry.position, name.clone());
        }
        let before = if entry.is_none() && self.is_complete {
            self.by_name.remove(&name)
        } else {
            self.by_name.insert(name, entry)
        };
        if let Some(Some(before)) = before
            && entry.is_none_or(|entry| entry.position != before.position)
        {
            self.by_position.remove(&before.position);
        }
    }

    /// Whether an application is reading the directory in order, and will probably need entries that are not cached.
    pub(crate) fn needs_more(&self) -> bool {
        self.last_miss.sequential_misses >= 2 && !self.is_complete
    }

    /// Records that this entry's inode is needed but not cached. If an application is reading the directory in name or
    /// listing order, returns the inodes that it will probably need next. Returns nothing for the first two sequential
    /// misses.
    pub(crate) fn inodes_to_prefetch(&mut self, name: &Name) -> Vec<Ino> {
        let Some(Some(Entry { position: place, .. })) = self.by_name.get(name).copied() else { return Vec::new() };
        // A removal misses on the same inode twice: once for the lookup, and once for the exclusive lock.
        if self.last_miss.name != name {
            self.note_miss(name, place);
        }
        if self.last_miss.sequential_misses <= 2 {
            return Vec::new();
        }

        // The count starts at 32, and doubles with each further sequential miss.
        let count = (4 << self.last_miss.sequential_misses.min(6)).min(PREFETCH_MAX);
        if self.last_miss.follows_listing_order {
            self.after(place).take(count).map(|(_, entry)| entry.ino).collect()
        } else {
            self.after_name(name).take(count).map(|(_, entry)| entry.ino).collect()
        }
    }

    /// Records a cache miss, and whether it follows the previous one in name or listing order.
    fn note_miss(&mut self, name: &Name, place: u64) {
        // Prefetched inodes cause no misses, so the next sequential miss can be that far away.
        let distance_max = PREFETCH_MAX + GAP_MAX;
        let last = &self.last_miss;
        let skipped_by_name = self.after_name(&last.name).take(distance_max).position(|(next, _)| next == name);
        let skipped_by_place = self.after(last.position).take(distance_max).position(|(next, _)| next == name);

        let is_in_order = skipped_by_name.is_some() || skipped_by_place.is_some();
        let in_order = if is_in_order { last.sequential_misses.saturating_add(1) } else { 1 };
        let follows_places = match (skipped_by_place, skipped_by_name) {
            // Both orders can match for a few entries. The right one is the one that skips fewer.
            (Some(by_place), Some(by_name)) => by_place <= by_name,
            (Some(_), None) => true,
            (None, _) => false,
        };
        self.last_miss = LastMiss {
            name: name.clone(),
            position: place,
            sequential_misses: in_order,
            follows_listing_order: follows_places,
        };
    }

    fn after_name(&self, name: &Name) -> impl Iterator<Item = (&Name, Entry)> {
        let later = self.by_name.range::<Name, _>((Bound::Excluded(name), Bound::Unbounded));
        later.filter_map(|(name, entry)| Some((name, (*entry)?)))
    }

    /// Adds the next entries from the store, in name order. Names that this mount has changed in the meantime keep
    /// their new entries.
    pub(crate) fn add(&mut self, entries: Vec<(Name, Entry)>, is_last: bool) {
        if self.is_complete {
            // Another operation has already loaded all entries, and this response may predate later changes.
            return;
        }
        if let Some((name, _)) = entries.last() {
            self.loaded_upto = name.clone();
        }
        for (name, entry) in entries {
            if !self.by_name.contains_key(&name) {
                self.set(name, Some(entry));
            }
        }
        if is_last {
            self.is_complete = true;
            self.by_name.retain(|_, entry| entry.is_some());
        }
    }

    /// The entries after a position, in listing order.
    pub(crate) fn after(&self, place: u64) -> impl Iterator<Item = (&Name, Entry)> {
        let names = self.by_position.range(place.saturating_add(1)..).map(|(_, name)| name);
        names.filter_map(|name| Some((name, (*self.by_name.get(name)?)?)))
    }
}

impl Blocks {
    /// Returns a block, or `None` if it must be read from the store.
    pub(crate) fn get(&self, block: u32) -> Option<Bytes> {
        match self.known.get(&block) {
            Some(known) => Some(known.bytes.clone()),
            None => (start_of(block) >= self.unknown_below || self.is_zeros(block)).then(Bytes::new),
        }
    }

    /// Adds blocks from the store. Blocks in the range that the store did not return are zeros. Cached blocks are left
    /// alone, because their changes may not have reached the store yet.
    pub(crate) fn add(&mut self, first: u32, count: u32, blocks: Vec<(u32, Bytes, bool)>) {
        for (block, bytes, is_in_extent) in blocks {
            if self.get(block).is_none() {
                self.known.insert(block, CachedBlock { bytes, is_in_extent, writes: 0 });
            }
        }
        let end = first.saturating_add(count);
        for (block, patches) in self.patches.extract_if(first..end, |_, _| true) {
            let known = self.known.entry(block).or_default();
            known.bytes = patches.apply_to(&known.bytes);
            known.writes = patches.count();
        }
        self.add_zeros(first, end);
    }

    /// Whether a block must be loaded before part of it is overwritten.
    pub(crate) fn must_load(&self, block: u32, has_patches: bool) -> bool {
        !has_patches || self.patches.get(&block).is_some_and(|patches| patches.count() >= PATCHES_MAX)
    }

    /// Overwrites a block starting at `offset`, and returns what the store has to do. Before a partial write, the
    /// caller must load the block if [`Blocks::must_load`] says so, which means that a partial write to an uncached
    /// block only happens if the store supports patches.
    ///
    /// `has_patches` says whether the store supports patches, which are small writes on top of a block in an extent.
    pub(crate) fn write(&mut self, block: u32, offset: usize, data: &[u8], has_patches: bool) -> Written {
        let is_whole = data.len() == BLOCK_BYTES;
        // If the rest of the block is not cached, keep the write and apply it when the block is loaded.
        if !is_whole && self.get(block).is_none() {
            self.patches.entry(block).or_default().add(offset, data);
            return Written::Part;
        }

        // Only uncached blocks have pending patches. A write to such a block only gets here if it covers the whole
        // block, so the patches are obsolete.
        self.patches.remove(&block);
        let cached = self.known.remove(&block);
        let before = if is_whole { CachedBlock::default() } else { cached.unwrap_or_default() };
        let mut whole = Vec::from(before.bytes);
        overwrite(&mut whole, offset, data);
        let bytes = Bytes::from(whole);

        // An extent is an immutable sequence of blocks outside the store's database, so a block in one either gets a
        // patch, or leaves the extent and is replaced as a whole. The store can overwrite part of any other block.
        let is_patch = before.is_in_extent && has_patches && before.writes < PATCHES_MAX;
        let leaves_extent = before.is_in_extent && !is_patch;
        self.known
            .insert(block, CachedBlock { bytes: bytes.clone(), is_in_extent: is_patch, writes: before.writes + 1 });
        if is_whole || leaves_extent { Written::Whole(bytes) } else { Written::Part }
    }

    /// Replaces blocks with those of a new extent.
    pub(crate) fn set_extent(&mut self, first: u32, data: &Bytes) {
        for (block, start) in (first..).zip((0..data.len()).step_by(BLOCK_BYTES)) {
            self.patches.remove(&block);
            let bytes = data.slice(start..start + BLOCK_BYTES);
            self.known.insert(block, CachedBlock { bytes, is_in_extent: true, writes: 0 });
        }
    }

    /// Returns the cached data just before `offset` that the store has in its database, and that a new extent can
    /// absorb: the start of the block containing `offset`, and up to `count` full blocks before it.
    pub(super) fn data_before(&self, offset: u64, count: u32) -> Vec<u8> {
        let block = block_of(offset);
        let length = offset as usize % BLOCK_BYTES;
        let Some(head) = self.get(block).or((length == 0).then(Bytes::new)) else { return Vec::new() };
        let is_movable = |known: &&CachedBlock| !known.is_in_extent && known.bytes.len() == BLOCK_BYTES;
        let earlier = (block.saturating_sub(count)..block).rev().map_while(|at| self.known.get(&at).filter(is_movable));
        let mut blocks: Vec<&[u8]> = earlier.map(|known| &known.bytes[..]).collect();
        blocks.reverse();
        let mut data = blocks.concat();
        let end = data.len() + length;
        data.extend_from_slice(&head);
        data.resize(end, 0);
        data
    }

    /// Returns the full blocks in a range that the store has in memory, merged into runs of consecutive blocks. Each
    /// run comes with the number of its first block.
    pub(crate) fn blocks_to_move(&self, first: u32, count: u32) -> Vec<(u32, Bytes)> {
        let mut runs: Vec<(u32, Vec<u8>)> = Vec::new();
        for (block, known) in self.known.range(first..first + count) {
            if known.is_in_extent || known.bytes.len() < BLOCK_BYTES {
                continue;
            }
            match runs.last_mut().filter(|(start, data)| *start as usize + data.len() / BLOCK_BYTES == *block as usize)
            {
                Some((_, data)) => data.extend_from_slice(&known.bytes),
                None => runs.push((*block, known.bytes.to_vec())),
            }
        }
        runs.into_iter().map(|(start, data)| (start, data.into())).collect()
    }

    /// Zeroes the bytes from `from` up to `to`. The blocks that contain these two offsets must be cached.
    ///
    /// Returns the blocks that were in an extent and are only partly cleared, which the store has to replace.
    pub(crate) fn clear(&mut self, from: u64, to: u64) -> Vec<(u32, Bytes)> {
        if to >= self.unknown_below {
            self.unknown_below = self.unknown_below.min(from);
        }
        self.patches.retain(|block, _| !(from..to).contains(&start_of(*block)));
        let end = to.min(self.unknown_below);
        self.add_zeros(block_of(from.next_multiple_of(BLOCK_BYTES as u64)), block_of(end));
        let touched = self.known.range(block_of(from)..).map(|(block, _)| *block);
        let touched: Vec<u32> = touched.take_while(|block| start_of(*block) < to).collect();
        let mut to_replace = Vec::new();
        for block in touched {
            let before = self.known.remove(&block).unwrap_or_default();
            let left = cleared(&before.bytes, start_of(block), from, to);
            if before.is_in_extent
                && let Some(bytes) = &left
            {
                to_replace.push((block, bytes.clone()));
            }
            self.known.insert(block, CachedBlock { bytes: left.unwrap_or_default(), ..CachedBlock::default() });
        }
        to_replace
    }

    fn is_zeros(&self, block: u32) -> bool {
        self.zeros.range(..=block).next_back().is_some_and(|(_, end)| block < *end)
    }

    /// Records that the blocks from `first` up to `end` are zeros, except for those in `known`.
    fn add_zeros(&mut self, mut first: u32, mut end: u32) {
        if first >= end {
            return;
        }
        while let Some((start, stop)) = self.zeros.range(..=end).next_back().map(|(start, stop)| (*start, *stop))
            && stop >= first
        {
            self.zeros.remove(&start);
            first = first.min(start);
            end = end.max(stop);
        }
        self.zeros.insert(first, end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_with_many_patches_is_replaced_once() {
        for is_cached in [false, true] {
            let mut blocks = Blocks { unknown_below: u64::MAX, ..Blocks::default() };
            let mut expected = vec![7; BLOCK_BYTES];
            let mut replaced = Vec::new();
            for number in 0..3 * PATCHES_MAX {
                if is_cached || blocks.must_load(0, true) {
                    blocks.add(0, 1, vec![(0, vec![7; BLOCK_BYTES].into(), true)]);
                }
                expected[2 * number] = 1;
                if let Written::Whole(bytes) = blocks.write(0, 2 * number, &[1], true) {
                    replaced.push((number, bytes == expected));
                }
            }
            assert_eq!(replaced, [(PATCHES_MAX, true)]);
        }
    }

    #[test]
    fn a_late_page_of_a_directory_does_not_bring_a_removed_name_back() {
        let name = |text: &str| Name::copy_from_slice(text.as_bytes());
        let entry = |place| Entry { ino: Ino(place), kind: 0, position: place };
        let mut entries = Entries::default();
        entries.add(vec![(name("a"), entry(1))], false);
        entries.set(name("b"), None);
        for _ in 0..2 {
            entries.add(vec![(name("b"), entry(2)), (name("c"), entry(3))], true);
            assert_eq!(entries.get(&name("b")), Some(None));
            assert_eq!(entries.after(0).count(), 2);
        }
    }

    #[test]
    fn inodes_are_prefetched_in_name_order_or_listing_order() {
        let name = |number: u64| Name::from(format!("{number}"));
        let all = (0..2000).map(|number| (name(number), Entry { ino: Ino(number), kind: 0, position: number + 1 }));
        let mut sorted: Vec<(Name, Entry)> = all.collect();
        sorted.sort_by(|one, other| one.0.cmp(&other.0));
        let in_places = |position: usize| position as u64;
        let in_names = |position: usize| sorted[position].1.ino.0;
        let orders: [&dyn Fn(usize) -> u64; 2] = [&in_places, &in_names];
        for (order, misses) in orders.into_iter().flat_map(|order| [(order, 1), (order, 2)]) {
            let mut entries = Entries::default();
            entries.add(sorted.clone(), true);
            let mut loaded = std::collections::BTreeSet::new();
            let mut missed = 0;
            for number in (0..2000).map(order) {
                if !loaded.contains(&number) {
                    loaded.extend((0..misses).flat_map(|_| entries.inodes_to_prefetch(&name(number))).map(|ino| ino.0));
                    missed += 1;
                }
                entries.set(name(number), None);
            }
            assert!(missed < 40, "{missed} of 2000 were missed");
        }
        let mut entries = Entries::default();
        entries.add(sorted.clone(), true);
        let loaded = (0..2000).map(|step| entries.inodes_to_prefetch(&name(step * 919 % 2000)).len()).sum::<usize>();
        assert_eq!(loaded, 0, "a program that opens files at random needs no others");
    }
}
