//! Answers mounts' queries from an image of the store.

use super::image::{Image, Object};
use super::keys::{self, Key, Part};
use super::machine::Head;
use super::space;
use crate::model::inode::{Ino, Name};
use crate::model::limits::{BLOCK_BYTES, BLOCKS_MAX, ENTRIES_MAX};
use crate::model::ranges::{RangeLock, Ranges};
use crate::model::service::{Block, FoundInode, Query, StoreAnswer};

/// Maximum total size of the answers to one request, in bytes. They must fit in a frame.
const ANSWERS_MAX_BYTES: usize = 3 << 20;

/// Answers all queries. Returns `None` if the answers do not fit in a frame.
pub(crate) fn answer(head: &Head, image: &Image, asks: Vec<Query>) -> Option<Vec<StoreAnswer>> {
    let mut size_bytes = 0;
    let mut answers = Vec::with_capacity(asks.len());
    for ask in asks {
        let answer = match ask {
            Query::Inode(ino) => inode(image, ino),
            Query::Mount(mount) => StoreAnswer::Mount(head.mounts.contains_key(&mount)),
            Query::Entry(dir, name) => StoreAnswer::Entry(image.entry(dir, &name)),
            Query::Entries(dir, after) => entries(image, dir, after),
            Query::BlockCount(ino) => StoreAnswer::BlockCount(image.block_count(ino)),
            Query::Seek { ino, from, wants_data } => space::seek(image, ino, from, wants_data),
            Query::Untidy { ino, window } => StoreAnswer::Untidy(space::untidy_pieces(image, ino, window)),
            Query::Blocks { ino, first, count } | Query::PatchedBlocks { ino, first, count } => {
                StoreAnswer::Blocks(image.blocks(ino, first, first.saturating_add(count.min(BLOCKS_MAX))))
            }
        };
        size_bytes += size_of_answer(&answer);
        if size_bytes > ANSWERS_MAX_BYTES {
            return None;
        }
        answers.push(answer);
    }
    Some(answers)
}

fn inode(image: &Image, ino: Ino) -> StoreAnswer {
    let found = image.inode(ino).map(|inode| {
        let mut found = FoundInode { inode, attributes: Vec::new(), ranges: Ranges::default() };
        for (key, object) in image.parts(ino, Part::Ranges, Part::Entry(Name::new())) {
            match (key.part, object) {
                (Part::Attribute(name), Object::Attribute(value)) => found.attributes.push((name, value)),
                (_, Object::Ranges(ranges)) => found.ranges = ranges,
                _ => {}
            }
        }
        Box::new(found)
    });
    StoreAnswer::Inode(found)
}

fn entries(image: &Image, dir: Ino, after: Name) -> StoreAnswer {
    let entry = |(key, object): (Key, Object)| match (key.part, object) {
        (Part::Entry(name), Object::Entry(entry)) => Some((name, entry)),
        _ => None,
    };
    let from = keys::after(&Key::new(dir, Part::Entry(after)).to_bytes());
    let mut found = image.range(from, Key::new(dir, Part::Block(0)).to_bytes()).filter_map(entry);
    let entries: Vec<_> = found.by_ref().take(ENTRIES_MAX).collect();
    StoreAnswer::Entries { entries, is_last: found.next().is_none() }
}

/// A rough upper bound in bytes.
fn size_of_answer(answer: &StoreAnswer) -> usize {
    match answer {
        StoreAnswer::Inode(Some(found)) => {
            let attributes = found.attributes.iter().map(|(name, value)| 8 + name.len() + value.len());
            200 + attributes.sum::<usize>() + found.ranges.0.len() * size_of::<RangeLock>()
        }
        StoreAnswer::Entries { entries, .. } => entries.iter().map(|(name, _)| 40 + name.len()).sum(),
        StoreAnswer::Blocks(blocks) => {
            let size = |block: &Block| match block {
                Block::Here(bytes) => bytes.len(),
                Block::In(..) => 0,
                Block::Patched(patched) => patched.patches.size_bytes().max(BLOCK_BYTES),
            };
            blocks.iter().map(|(_, block)| 40 + size(block)).sum()
        }
        StoreAnswer::Untidy(pieces) => 10 * (1 + pieces.len()),
        StoreAnswer::Inode(None)
        | StoreAnswer::Entry(_)
        | StoreAnswer::Mount(_)
        | StoreAnswer::BlockCount(_)
        | StoreAnswer::Sought(_)
        | StoreAnswer::NotBefore(_) => 40,
    }
}
