//! The file system's objects at one point in time.
//!
//! As with [`Rows`], cloning takes constant time, and the clone is unaffected by later changes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::{self, Key, Part, decode, encode};
use super::rows::{Order, Rows};
use crate::model::blocks::{block_of, cleared, start_of};
use crate::model::change::{ExtentId, Token};
use crate::model::inode::{Entry, Extra, Ino, Inode, Name};
use crate::model::limits::{BLOCK_BYTES, EXTENT_MAX_BLOCKS};
use crate::model::patches::{Patched, Patches, overwrite};
use crate::model::ranges::{RangeLock, Ranges};
use crate::model::service::{Block, Totals};

/// Per-object overhead on top of its text and data, in bytes, which covers keys and map nodes.
const OBJECT_BYTES: u64 = 100;

/// The value of a part. Its variant matches that of the key's [`Part`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Object {
    Inode(Box<StoredInode>),
    /// A file's byte-range locks.
    Ranges(Ranges),
    Attribute(Bytes),
    Entry(Entry),
    /// At most [`BLOCK_BYTES`]. The rest of the block is zeros.
    Block(Bytes),
    /// This block and those after it are in an extent.
    Run(Run),
    Patched(Patched),
}

impl Object {
    /// The extent blocks that this object depends on.
    pub(crate) fn run(&self) -> Option<Run> {
        match *self {
            Object::Run(run) => Some(run),
            Object::Patched(Patched { extent, index, .. }) => Some(Run { extent, first: index, count: 1 }),
            _ => None,
        }
    }
}

/// Consecutive blocks of a file that are also consecutive in an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) extent: ExtentId,
    /// Index of the first block within the extent.
    pub(crate) first: u32,
    /// Number of blocks.
    pub(crate) count: u32,
}

/// An inode, and the newest lock under which a mount has used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredInode {
    pub(crate) inode: Inode,
    pub(crate) lock: LockAge,
}

/// Orders locks by age: first by lock service number, then by fencing token.
pub(crate) type LockAge = (u32, Token);

/// How much of an extent is used by files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ExtentUse {
    /// Number of blocks in use.
    pub(crate) used_blocks: u32,
    /// Total number of blocks. Format 1 snapshots do not include this, so it may be too small, and may differ between
    /// members. No command's result depends on it.
    pub(crate) total_blocks: u32,
}

/// All objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    pub(crate) rows: Rows,
    pub(crate) totals: Totals,
    /// Extents that are no longer used by any file. This is not part of the replicated state.
    pub(super) dropped: imbl::Vector<ExtentId>,
}

impl Image {
    pub(crate) fn new(rows: Rows, totals: Totals) -> Self {
        Image { rows, totals, dropped: imbl::Vector::new() }
    }

    /// The objects in the rows from `from` up to `to`, in order.
    pub(crate) fn range(&self, from: Bytes, to: Bytes) -> impl Iterator<Item = (Key, Object)> {
        let rows = self.rows.range(from, to, Order::Ascending);
        rows.filter_map(|(key, value)| Some((Key::from_bytes(&key)?, decode(&value))))
    }

    /// The parts of an inode from `from` up to `to`.
    pub(crate) fn parts(&self, ino: Ino, from: Part, to: Part) -> impl Iterator<Item = (Key, Object)> {
        self.range(Key::new(ino, from).to_bytes(), Key::new(ino, to).to_bytes())
    }

    fn get(&self, ino: Ino, part: Part) -> Option<Object> {
        self.rows.get(&Key::new(ino, part).to_bytes()).map(|value| decode(&value))
    }

    pub(crate) fn stored_inode(&self, ino: Ino) -> Option<StoredInode> {
        match self.get(ino, Part::Inode) {
            Some(Object::Inode(known)) => Some(*known),
            _ => None,
        }
    }

    pub(crate) fn inode(&self, ino: Ino) -> Option<Inode> {
        self.stored_inode(ino).map(|known| known.inode)
    }

    pub(crate) fn entry(&self, dir: Ino, name: &Name) -> Option<Entry> {
        match self.get(dir, Part::Entry(name.clone())) {
            Some(Object::Entry(entry)) => Some(entry),
            _ => None,
        }
    }

    /// Number of blocks in a file that are not holes.
    pub(crate) fn block_count(&self, ino: Ino) -> u32 {
        self.rows.get(&keys::block_count(ino)).map_or(0, |value| decode(&value))
    }

    /// The blocks from `first` up to `end` that are not zeros.
    pub(crate) fn blocks(&self, ino: Ino, first: u32, end: u32) -> Vec<(u32, Block)> {
        let mut found = Vec::new();
        for (start, object) in self.run_spanning(ino, first).into_iter().chain(self.objects_in(ino, first, end)) {
            match object {
                Object::Block(bytes) => found.push((start, Block::Here(bytes))),
                Object::Patched(patched) => found.push((start, Block::Patched(patched))),
                Object::Run(run) => {
                    let blocks = (0..run.count).map(|index| (start + index, Block::In(run.extent, run.first + index)));
                    found.extend(blocks.filter(|(block, _)| (first..end).contains(block)));
                }
                _ => {}
            }
        }
        found
    }

    /// The run that starts before a block and contains it.
    fn run_spanning(&self, ino: Ino, block: u32) -> Option<(u32, Object)> {
        let [from, to] = [block.saturating_sub(EXTENT_MAX_BLOCKS), block].map(|at| Key::new(ino, Part::Block(at)));
        let (key, value) = self.rows.range(from.to_bytes(), to.to_bytes(), Order::Descending).next()?;
        match (Key::from_bytes(&key)?.part, decode(&value)) {
            (Part::Block(start), Object::Run(run)) if start + run.count > block => Some((start, Object::Run(run))),
            _ => None,
        }
    }

    /// The blocks and runs that start in the range from `first` up to `end`.
    fn objects_in(&self, ino: Ino, first: u32, end: u32) -> impl Iterator<Item = (u32, Object)> {
        self.parts(ino, Part::Block(first), Part::Block(end)).filter_map(|(key, object)| match key.part {
            Part::Block(block) => Some((block, object)),
            _ => None,
        })
    }

    /// All extents that the file system needs, in order.
    pub(crate) fn extents(&self) -> impl Iterator<Item = ExtentId> {
        self.rows.range(keys::EXTENTS, keys::END, Order::Ascending).filter_map(|(key, _)| keys::extent(&key))
    }

    /// Returns `None` if no file refers to the extent.
    pub(crate) fn extent_use(&self, extent: ExtentId) -> Option<ExtentUse> {
        self.rows.get(&keys::of_extent(extent)).map(|value| decode(&value))
    }

    pub(crate) fn has_extent(&self, extent: ExtentId) -> bool {
        self.extent_use(extent).is_some()
    }

    /// Sets or removes an object, and updates the derived data: the totals, the file's block count, and extent usage.
    pub(crate) fn set(&mut self, key: Key, object: Option<Object>) {
        let row = key.to_bytes();
        let before: Option<Object> = self.rows.get(&row).map(|value| decode(&value));
        self.rows.set(row, object.as_ref().map(encode));

        let added = Footprint::of(&key, object.as_ref());
        let removed = Footprint::of(&key, before.as_ref());
        self.totals.object_bytes = self.totals.object_bytes + added.bytes - removed.bytes;
        self.totals.inodes = self.totals.inodes + added.inodes - removed.inodes;
        if added.blocks != removed.blocks {
            let count = u64::from(self.block_count(key.ino)) + added.blocks - removed.blocks;
            let value = if count > 0 { Some(encode(&count)) } else { None };
            self.rows.set(keys::block_count(key.ino), value);
        }

        // Count the new object first, so that an extent that both objects use is not dropped in between.
        if let Some(run) = object.as_ref().and_then(Object::run) {
            self.change_use(run.extent, |was| ExtentUse {
                used_blocks: was.used_blocks + run.count,
                total_blocks: was.total_blocks.max(run.first + run.count),
            });
        }
        if let Some(run) = before.as_ref().and_then(Object::run) {
            self.change_use(run.extent, |was| ExtentUse { used_blocks: was.used_blocks - run.count, ..was });
        }
    }

    fn change_use(&mut self, extent: ExtentId, change: impl FnOnce(ExtentUse) -> ExtentUse) {
        let was = self.extent_use(extent).unwrap_or_default();
        let is = Some(change(was)).filter(|is| is.used_blocks > 0);
        self.rows.set(keys::of_extent(extent), is.as_ref().map(encode));
        self.dropped.extend(is.is_none().then_some(extent));
        let is = is.unwrap_or_default();
        let totals = &mut self.totals;
        totals.used_bytes = totals.used_bytes + start_of(is.used_blocks) - start_of(was.used_blocks);
        totals.extent_bytes = totals.extent_bytes + start_of(is.total_blocks) - start_of(was.total_blocks);
    }

    /// Removes up to `limit` of an inode's objects, starting with the inode itself. Returns whether none are left.
    pub(crate) fn remove_inode(&mut self, ino: Ino, limit: usize) -> bool {
        let parts = self.range(Key::new(ino, Part::Inode).to_bytes(), keys::block_count(ino));
        let keys: Vec<Key> = parts.map(|(key, _)| key).take(limit.saturating_add(1)).collect();
        let is_all = keys.len() <= limit;
        for key in keys.into_iter().take(limit) {
            self.set(key, None);
        }
        is_all
    }

    /// Overwrites part of a block. Extents are immutable, so a block in an extent gets a *patch*, which stores the new
    /// bytes alongside the reference to the extent.
    pub(crate) fn write(&mut self, ino: Ino, block: u32, offset: usize, bytes: &Bytes) {
        let at = |block: u32| Key::new(ino, Part::Block(block));
        let found =
            self.get(ino, Part::Block(block)).map(|object| (block, object)).or_else(|| self.run_spanning(ino, block));
        let mut patched = match found {
            Some((_, Object::Patched(patched))) => patched,
            Some((start, Object::Run(run))) => self.split_run(ino, start, run, block),
            // Either the row holds the block's bytes directly, or the block is a hole.
            found => {
                let mut whole = if let Some((_, Object::Block(before))) = found { before.into() } else { Vec::new() };
                overwrite(&mut whole, offset, bytes);
                return self.set(at(block), Some(Object::Block(whole.into())));
            }
        };

        patched.patches.add(offset, bytes);
        // If the patches cover the whole block, the extent is no longer needed.
        let object = match patched.patches.whole() {
            Some(whole) => Object::Block(whole),
            None => Object::Patched(patched),
        };
        self.set(at(block), Some(object));
    }

    /// Splits the run that starts at `start` around one of its blocks, and returns that block without patches. The
    /// caller must store it, which also replaces the run if `block` is its first block.
    fn split_run(&mut self, ino: Ino, start: u32, run: Run, block: u32) -> Patched {
        let blocks_before = block - start;
        let index = run.first + blocks_before;

        // Part of the run remains after each step, so the extent stays in use throughout.
        if blocks_before + 1 < run.count {
            let rest = Run { first: index + 1, count: run.count - blocks_before - 1, ..run };
            self.set(Key::new(ino, Part::Block(block + 1)), Some(Object::Run(rest)));
        }
        if blocks_before > 0 {
            self.set(Key::new(ino, Part::Block(start)), Some(Object::Run(Run { count: blocks_before, ..run })));
        }
        Patched { extent: run.extent, index, patches: Patches::default() }
    }

    /// Replaces a block.
    pub(crate) fn set_block(&mut self, ino: Ino, block: u32, bytes: Bytes) {
        self.remove_blocks(ino, block, block.saturating_add(1));
        self.set(Key::new(ino, Part::Block(block)), Some(Object::Block(bytes)));
    }

    /// Replaces blocks with those of an extent.
    pub(crate) fn set_run(&mut self, ino: Ino, first: u32, run: Run) {
        self.remove_blocks(ino, first, first + run.count);
        self.set(Key::new(ino, Part::Block(first)), Some(Object::Run(run)));
    }

    /// Removes the blocks from `first` up to `end`. A run that is only partly in this range keeps its other blocks. A
    /// run consists of consecutive blocks in one extent, and is stored under the first block's key.
    fn remove_blocks(&mut self, ino: Ino, first: u32, end: u32) {
        let objects = self.run_spanning(ino, first).into_iter().chain(self.objects_in(ino, first, end));
        let run_of = |object| if let Object::Run(run) = object { Some(run) } else { None };
        let found: Vec<(u32, Option<Run>)> = objects.map(|(start, object)| (start, run_of(object))).collect();

        for (start, run) in found {
            let key = Key::new(ino, Part::Block(start));
            let Some(run) = run else {
                self.set(key, None);
                continue;
            };

            // Store the part after the range first, so that the extent stays in use throughout.
            if start + run.count > end {
                let removed = end - start;
                let rest = Run { first: run.first + removed, count: run.count - removed, ..run };
                self.set(Key::new(ino, Part::Block(end)), Some(Object::Run(rest)));
            }
            if start < first {
                self.set(key, Some(Object::Run(Run { count: first - start, ..run })));
            } else {
                self.set(key, None);
            }
        }
    }

    /// Zeroes the bytes from `from` up to `to`. A block in an extent is removed even if it is only partly covered,
    /// unless it is patched. The mount sends the remainder of such a block in the same record.
    pub(crate) fn clear(&mut self, ino: Ino, from: u64, to: u64) {
        let mut first = block_of(from);
        let mut end = block_of(to.saturating_add(BLOCK_BYTES as u64 - 1));

        // An older mount does not know that a patched block is in an extent, and does not send its remainder. A patched
        // block at either edge therefore gets the zeros as a patch, and is not removed.
        if first < end {
            let keeps_first = self.clear_patched(ino, first, from, to);
            first += u32::from(keeps_first);
        }
        if first < end {
            let keeps_last = self.clear_patched(ino, end - 1, from, to);
            end -= u32::from(keeps_last);
        }
        if first >= end {
            return;
        }

        // A plain block at either edge keeps its bytes outside the range, which are put back after the removal.
        let edges = [first, end.saturating_sub(1)].map(|edge| match self.get(ino, Part::Block(edge)) {
            Some(Object::Block(bytes)) => cleared(&bytes, start_of(edge), from, to).map(|left| (edge, left)),
            _ => None,
        });
        self.remove_blocks(ino, first, end);
        for (edge, left) in edges.into_iter().flatten() {
            self.set_block(ino, edge, left);
        }
    }

    /// Writes zeros into a patched block that is only partly cleared. Returns whether it is such a block.
    fn clear_patched(&mut self, ino: Ino, block: u32, from: u64, to: u64) -> bool {
        let [from, to] = [from, to].map(|at| at.saturating_sub(start_of(block)).min(BLOCK_BYTES as u64) as usize);
        let is_part = to - from < BLOCK_BYTES && matches!(self.get(ino, Part::Block(block)), Some(Object::Patched(_)));
        if is_part && from < to {
            self.write(ino, block, from, &vec![0; to - from].into());
        }
        is_part
    }
}

/// What one object contributes to the image's counters.
#[derive(Default)]
struct Footprint {
    bytes: u64,
    inodes: u64,
    blocks: u64,
}

impl Footprint {
    fn of(key: &Key, object: Option<&Object>) -> Self {
        let Some(object) = object else { return Footprint::default() };
        let is_inode = matches!(object, Object::Inode(_));
        Footprint { bytes: space(key, object), inodes: is_inode.into(), blocks: blocks_of(object) }
    }
}

/// Number of data blocks in an object.
fn blocks_of(object: &Object) -> u64 {
    match object {
        Object::Block(_) | Object::Patched(_) => 1,
        Object::Run(run) => run.count.into(),
        Object::Inode(_) | Object::Ranges(_) | Object::Attribute(_) | Object::Entry(_) => 0,
    }
}

fn space(key: &Key, object: &Object) -> u64 {
    let name = match &key.part {
        Part::Attribute(name) | Part::Entry(name) => name.len(),
        Part::Inode | Part::Ranges | Part::Block(_) => 0,
    };
    let value = match object {
        Object::Attribute(bytes) | Object::Block(bytes) => bytes.len(),
        Object::Entry(_) | Object::Run(_) => 0,
        Object::Patched(patched) => patched.patches.size_bytes(),
        Object::Ranges(ranges) => ranges.0.len() * size_of::<RangeLock>(),
        Object::Inode(known) => match &known.inode.extra {
            Extra::Link(target) => size_of::<StoredInode>() + target.len(),
            Extra::None | Extra::Directory { .. } => size_of::<StoredInode>(),
        },
    };
    OBJECT_BYTES + (name + value) as u64
}
