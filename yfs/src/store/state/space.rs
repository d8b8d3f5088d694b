//! Finds holes in files, and data that wastes space.

use super::image::{Image, Object};
use super::keys::Part;
use crate::model::blocks::block_of;
use crate::model::inode::Ino;
use crate::model::limits::EXTENT_MAX_BLOCKS;
use crate::model::service::{Block, StoreAnswer};

/// Maximum number of objects that one search for a hole reads.
const SEARCHED_MAX: usize = 1024;
/// A block shorter than this stays in the database, because it would take up a whole block in an extent.
const MOVED_MIN_BYTES: usize = 1024;
/// A window with this many separate pieces to move is rewritten as a whole.
const PIECES_MAX: usize = 4;

/// Finds the first block at or after `from` that has data, or that is a hole. A long search for a hole returns
/// `NotBefore`, and the mount continues it with another request.
pub(super) fn seek(image: &Image, ino: Ino, from: u32, wants_data: bool) -> StoreAnswer {
    // A run holds consecutive blocks in one extent under the first block's key, so an earlier key can cover `from`.
    let objects = image.parts(ino, Part::Block(from.saturating_sub(EXTENT_MAX_BLOCKS)), Part::Block(u32::MAX));
    let ranges = objects.filter_map(|(key, object)| match (key.part, object) {
        (Part::Block(start), Object::Run(run)) => Some(start..start + run.count),
        (Part::Block(start), _) => Some(start..start.saturating_add(1)),
        _ => None,
    });
    let mut ranges = ranges.filter(|range| range.end > from);
    if wants_data {
        return StoreAnswer::Sought(ranges.next().map(|range| range.start.max(from)));
    }

    // The hole starts at the first gap between the ranges that have data.
    let mut hole = from;
    for _ in 0..SEARCHED_MAX {
        match ranges.next() {
            Some(range) if range.start <= hole => hole = range.end,
            _ => return StoreAnswer::Sought(Some(hole)),
        }
    }
    StoreAnswer::NotBefore(hole)
}

/// Returns the pieces of a window that should move to new extents, each as its first block and block count. A window is
/// an aligned range of a file, as large as the largest extent.
pub(super) fn untidy_pieces(image: &Image, ino: Ino, window: u32) -> Vec<(u32, u32)> {
    let first = window.saturating_mul(EXTENT_MAX_BLOCKS);
    // The incomplete block at the end of the file stays where it is.
    let whole_blocks = image.inode(ino).map_or(0, |inode| block_of(inode.size));
    let end = whole_blocks.min(first.saturating_add(EXTENT_MAX_BLOCKS));
    if first >= end {
        return Vec::new();
    }

    let blocks = image.blocks(ino, first, end);
    let pieces =
        consecutive_runs(blocks.iter().filter(|(_, block)| wastes_space(image, block)).map(|(number, _)| *number));
    if pieces.len() < PIECES_MAX {
        return pieces;
    }

    // Each piece would become a small extent, so instead move every whole range between holes that contains a piece.
    let mut whole = consecutive_runs(blocks.iter().map(|(number, _)| *number));
    whole.retain(|(first, count)| pieces.iter().any(|(start, _)| (*first..first + count).contains(start)));
    whole
}

/// Whether a block takes up space in the database, or is in an extent that is less than two thirds in use.
fn wastes_space(image: &Image, block: &Block) -> bool {
    match block {
        Block::Here(bytes) => bytes.len() >= MOVED_MIN_BYTES,
        Block::Patched(_) => true,
        Block::In(extent, _) => {
            image.extent_use(*extent).is_some_and(|usage| 3 * usage.used_blocks < 2 * usage.total_blocks)
        }
    }
}

/// Groups consecutive numbers into runs, each given as its first number and length.
fn consecutive_runs(numbers: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
    let mut rows: Vec<(u32, u32)> = Vec::new();
    for number in numbers {
        match rows.last_mut() {
            Some((first, count)) if *first + *count == number => *count += 1,
            _ => rows.push((number, 1)),
        }
    }
    rows
}
