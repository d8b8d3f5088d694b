//! The objects of the file system at one moment.
//!
//! A copy takes constant time and shares its memory with the original. So the store can answer
//! questions and write snapshots from copies while it executes further commands.

use std::ops::RangeBounds;

use bytes::Bytes;
use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::model::blocks::{block_of, cleared, start_of};
use crate::model::change::{ExtentId, Token, Used};
use crate::model::inode::{Entry, Extra, Ino, Inode, Name};
use crate::model::limits::BLOCK_BYTES;
use crate::model::ranges::{RangeLock, Ranges};
use crate::model::service::Block;

/// Space that each object takes beside its text and data, in bytes. It covers keys and map nodes.
const OBJECT_BYTES: u64 = 100;

/// Identifies an object. All objects of an inode are neighbours.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) ino: Ino,
    pub(crate) part: Part,
}

/// Parts of an inode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Part {
    Inode,
    Ranges,
    Attribute(Name),
    Entry(Name),
    Block(u32),
}

/// The value of a part. The variant is the same as that of the key's [`Part`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Object {
    Inode(Box<Known>),
    /// Locks on ranges of a file.
    Ranges(Ranges),
    Attribute(Bytes),
    Entry(Entry),
    /// At most [`BLOCK_BYTES`]. The rest of the block is zeros.
    Block(Bytes),
    /// This block and those after it are in an extent.
    Run(Run),
}

/// Consecutive blocks of a file that are consecutive in an extent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) extent: ExtentId,
    /// Number of the first block in the extent.
    pub(crate) first: u32,
    /// Number of blocks.
    pub(crate) count: u32,
}

/// An inode, and the newest lock under which a mount has used it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Known {
    pub(crate) inode: Inode,
    pub(crate) lock: LockAge,
}

/// Tells which of two locks is newer: the number of the lock service, then the fencing token.
pub(crate) type LockAge = (u32, Token);

/// All objects.
#[derive(Clone, Debug, Default)]
pub(crate) struct Image {
    objects: OrdMap<Key, Object>,
    /// The extents that files refer to, each with the number of blocks that are in use.
    extents: OrdMap<ExtentId, u32>,
    used: Used,
}

impl Key {
    pub(crate) fn new(ino: Ino, part: Part) -> Self {
        Key { ino, part }
    }
}

impl Image {
    pub(crate) fn used(&self) -> Used {
        self.used
    }

    /// The objects of these keys, in order.
    pub(crate) fn range(&self, keys: impl RangeBounds<Key>) -> impl Iterator<Item = (&Key, &Object)> {
        self.objects.range(keys)
    }

    /// All parts of an inode.
    pub(crate) fn parts(&self, ino: Ino) -> impl Iterator<Item = (&Key, &Object)> {
        self.range(Key::new(ino, Part::Inode)..=Key::new(ino, Part::Block(u32::MAX)))
    }

    pub(crate) fn known(&self, ino: Ino) -> Option<&Known> {
        match self.objects.get(&Key::new(ino, Part::Inode)) {
            Some(Object::Inode(known)) => Some(known),
            _ => None,
        }
    }

    pub(crate) fn inode(&self, ino: Ino) -> Option<&Inode> {
        self.known(ino).map(|known| &known.inode)
    }

    pub(crate) fn entry(&self, dir: Ino, name: &Name) -> Option<Entry> {
        match self.objects.get(&Key::new(dir, Part::Entry(name.clone()))) {
            Some(Object::Entry(entry)) => Some(*entry),
            _ => None,
        }
    }

    /// The blocks from `first` up to `end` that are not zeros.
    pub(crate) fn blocks(&self, ino: Ino, first: u32, end: u32) -> Vec<(u32, Block)> {
        let mut found = Vec::new();
        for (start, object) in self.run_over(ino, first).into_iter().chain(self.objects_in(ino, first, end)) {
            match object {
                Object::Block(bytes) => found.push((start, Block::Here(bytes))),
                Object::Run(run) => {
                    let blocks = (0..run.count).map(|index| (start + index, Block::In(run.extent, run.first + index)));
                    found.extend(blocks.filter(|(block, _)| (first..end).contains(block)));
                }
                _ => {}
            }
        }
        found
    }

    /// The run that begins before a block and contains it.
    fn run_over(&self, ino: Ino, block: u32) -> Option<(u32, Object)> {
        let before = Key::new(ino, Part::Block(0))..Key::new(ino, Part::Block(block));
        let (key, object) = self.objects.range(before).next_back()?;
        match (&key.part, object) {
            (Part::Block(start), Object::Run(run)) if start + run.count > block => Some((*start, object.clone())),
            _ => None,
        }
    }

    /// The blocks and runs that begin from `first` up to `end`.
    fn objects_in(&self, ino: Ino, first: u32, end: u32) -> Vec<(u32, Object)> {
        let keys = Key::new(ino, Part::Block(first))..Key::new(ino, Part::Block(end.max(first)));
        let number = |(key, object): (&Key, &Object)| match key.part {
            Part::Block(block) => Some((block, object.clone())),
            _ => None,
        };
        self.range(keys).filter_map(number).collect()
    }

    /// All extents that the file system needs.
    pub(crate) fn extents(&self) -> impl Iterator<Item = ExtentId> {
        self.extents.keys().copied()
    }

    pub(crate) fn has_extent(&self, extent: ExtentId) -> bool {
        self.extents.contains_key(&extent)
    }

    /// Sets or removes an object.
    pub(crate) fn set(&mut self, key: Key, object: Option<Object>) {
        let added = object.as_ref().map_or(0, |object| space(&key, object));
        if let Some(Object::Run(run)) = &object {
            *self.extents.entry(run.extent).or_insert(0) += run.count;
            self.used.disk += u64::from(run.count) * BLOCK_BYTES as u64;
        }
        let before = match object {
            Some(object) => self.objects.insert(key.clone(), object),
            None => self.objects.remove(&key),
        };
        if let Some(Object::Run(run)) = &before
            && let Some(blocks) = self.extents.get_mut(&run.extent)
        {
            *blocks -= run.count;
            self.used.disk -= u64::from(run.count) * BLOCK_BYTES as u64;
            if *blocks == 0 {
                self.extents.remove(&run.extent);
            }
        }
        self.used.memory = self.used.memory + added - before.map_or(0, |before| space(&key, &before));
    }

    /// Removes an inode with everything that belongs to it.
    pub(crate) fn remove_inode(&mut self, ino: Ino) {
        let keys: Vec<Key> = self.parts(ino).map(|(key, _)| key.clone()).collect();
        keys.into_iter().for_each(|key| self.set(key, None));
    }

    /// Overwrites a part of a block, which is not in an extent.
    pub(crate) fn write(&mut self, ino: Ino, block: u32, offset: usize, bytes: &Bytes) {
        let mut whole = match self.objects.get(&Key::new(ino, Part::Block(block))) {
            Some(Object::Block(before)) => before.to_vec(),
            _ => Vec::new(),
        };
        whole.resize(whole.len().max(offset + bytes.len()), 0);
        whole[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.set_block(ino, block, whole.into());
    }

    /// Replaces a block.
    pub(crate) fn set_block(&mut self, ino: Ino, block: u32, bytes: Bytes) {
        self.remove_blocks(ino, block, block.saturating_add(1));
        self.set(Key::new(ino, Part::Block(block)), Some(Object::Block(bytes)));
    }

    /// Replaces blocks by those of an extent.
    pub(crate) fn set_run(&mut self, ino: Ino, first: u32, run: Run) {
        self.remove_blocks(ino, first, first + run.count);
        self.set(Key::new(ino, Part::Block(first)), Some(Object::Run(run)));
    }

    /// Removes the blocks from `first` up to `end`. A run that is only partly in this range keeps its
    /// other blocks.
    fn remove_blocks(&mut self, ino: Ino, first: u32, end: u32) {
        for (start, object) in self.run_over(ino, first).into_iter().chain(self.objects_in(ino, first, end)) {
            self.set(Key::new(ino, Part::Block(start)), None);
            let Object::Run(run) = object else { continue };
            if start < first {
                let run = Run { count: first - start, ..run };
                self.set(Key::new(ino, Part::Block(start)), Some(Object::Run(run)));
            }
            if start + run.count > end {
                let removed = end - start;
                let run = Run { first: run.first + removed, count: run.count - removed, ..run };
                self.set(Key::new(ino, Part::Block(end)), Some(Object::Run(run)));
            }
        }
    }

    /// Replaces the bytes from `from` up to `to` by zeros. A block in an extent is removed even if
    /// it is covered only partly.
    pub(crate) fn clear(&mut self, ino: Ino, from: u64, to: u64) {
        let (first, end) = (block_of(from), block_of(to.saturating_add(BLOCK_BYTES as u64 - 1)));
        let edges =
            [first, end.saturating_sub(1)].map(|edge| match self.objects.get(&Key::new(ino, Part::Block(edge))) {
                Some(Object::Block(bytes)) => cleared(bytes, start_of(edge), from, to).map(|left| (edge, left)),
                _ => None,
            });
        self.remove_blocks(ino, first, end);
        edges.into_iter().flatten().for_each(|(edge, left)| self.set_block(ino, edge, left));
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
        Object::Ranges(ranges) => ranges.0.len() * size_of::<RangeLock>(),
        Object::Inode(known) => match &known.inode.extra {
            Extra::Link(target) => size_of::<Known>() + target.len(),
            Extra::None | Extra::Directory { .. } => size_of::<Known>(),
        },
    };
    OBJECT_BYTES + (name + value) as u64
}
