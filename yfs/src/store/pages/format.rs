//! The parts of redb's file format 3 that are needed to get from the header to each row.
//!
//! The format is specified in the redb crate's design.md. A file in any other format fails verification.

use xxhash_rust::xxh3::xxh3_128;

/// Minimum page size in bytes. Every page starts at a multiple of it.
pub(super) const PAGE_BYTES: usize = 4096;
pub(super) const HEADER_BYTES: usize = SLOTS + 2 * SLOT_BYTES;

/// Offset of the byte whose lowest bit selects the last commit's slot.
const FLAGS: usize = 9;
/// Offset of the two commit slots.
const SLOTS: usize = 64;
const SLOT_BYTES: usize = 128;
/// Number of pages in a region.
const REGION_PAGES: u32 = 1 << 20;
const LEAF: u8 = 1;
const BRANCH: u8 = 2;

/// A page's location and expected checksum.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) offset: u64,
    pub(super) bytes: usize,
    pub(super) checksum: u128,
}

/// A tree's key and value sizes in bytes, if they are fixed. The default applies to the table lists and to the table
/// that holds the rows.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Widths {
    key: Option<usize>,
    value: Option<usize>,
}

/// The contents of a page.
pub(super) enum Node<'a> {
    /// Each key is greater than or equal to all keys in the child before it, and less than those in the next one.
    Branch {
        children: Vec<Link>,
        keys: Vec<&'a [u8]>,
    },
    Leaf(Vec<(&'a [u8], &'a [u8])>),
}

impl Link {
    fn new(number: [u8; 8], checksum: [u8; 16]) -> Self {
        let number = u64::from_le_bytes(number);
        let mask = u64::from(REGION_PAGES - 1);
        let order = number >> 59;
        let region = number >> 20 & mask;
        let page = 1 + region * u64::from(REGION_PAGES) + ((number & mask >> order) << order);
        Link { offset: page * PAGE_BYTES as u64, bytes: PAGE_BYTES << order, checksum: u128::from_le_bytes(checksum) }
    }

    /// Reads the tree root at `offset`, if the flag at offset `flag` is set.
    fn root(bytes: &[u8], flag: usize, offset: usize) -> Option<Self> {
        (*bytes.get(flag)? != 0).then_some(Link::new(array(bytes, offset)?, array(bytes, offset + 8)?))
    }
}

/// Whether the header fields that no checksum covers describe the layout that [`Link`] assumes.
pub(super) fn has_known_layout(header: &[u8; HEADER_BYTES]) -> bool {
    let layout = [PAGE_BYTES as u32, 0, REGION_PAGES].map(u32::to_le_bytes);
    header.starts_with(b"redb\x1a\n\xa9\r\n") && header[12..].starts_with(layout.as_flattened())
}

/// The last commit's slot.
pub(super) fn last_commit_slot(header: &[u8; HEADER_BYTES]) -> Vec<u8> {
    header[SLOTS + usize::from(header[FLAGS] & 1) * SLOT_BYTES..][..SLOT_BYTES].to_vec()
}

pub(super) fn is_intact_slot(slot: &[u8]) -> bool {
    slot.split_last_chunk().is_some_and(|(fields, found)| xxh3_128(fields) == u128::from_le_bytes(*found))
}

/// The roots of the two table lists: the application's, and redb's own.
pub(super) fn table_list_roots(slot: &[u8]) -> [Option<Link>; 2] {
    [Link::root(slot, 1, 8), Link::root(slot, 2, 40)]
}

/// Parses a value in a table list. Returns `None` if the table is empty.
pub(super) fn table(definition: &[u8]) -> Option<(Link, Widths)> {
    let width = |flag: usize| number(definition, flag + 1).filter(|_| definition[flag] != 0);
    Some((Link::root(definition, 9, 10)?, Widths { key: width(42), value: width(47) }))
}

/// A page's checksum, or `None` if the page is malformed.
pub(super) fn checksum(page: &[u8], widths: Widths) -> Option<u128> {
    page.get(..used_bytes(page, widths)?).map(xxh3_128)
}

/// Length of the part of a page that its checksum covers.
pub(super) fn used_bytes(page: &[u8], widths: Widths) -> Option<usize> {
    let (keys, values) = columns(page, widths)?;
    values.unwrap_or(keys).end(page)
}

pub(super) fn node(page: &[u8], widths: Widths) -> Option<Node<'_>> {
    let (keys, values) = columns(page, widths)?;
    let Some(values) = values else {
        let numbers = 8 + 16 * (keys.count + 1);
        let child = |index| Some(Link::new(array(page, numbers + 8 * index)?, array(page, 8 + 16 * index)?));
        let children = (0..=keys.count).map(child).collect::<Option<_>>()?;
        return Some(Node::Branch { children, keys: keys.items(page)? });
    };
    Some(Node::Leaf(keys.items(page)?.into_iter().zip(values.items(page)?).collect()))
}

/// The keys or the values of a page.
#[derive(Clone, Copy)]
struct Column {
    count: usize,
    /// Offset of the first item.
    start: usize,
    width: Option<usize>,
    /// Offset of the table of item end offsets, which only exists if the width is not fixed.
    ends_offset: usize,
}

impl Column {
    fn end_of(self, page: &[u8], index: usize) -> Option<usize> {
        self.width
            .map_or_else(|| number(page, self.ends_offset + 4 * index), |width| Some(self.start + width * (index + 1)))
    }

    fn end(self, page: &[u8]) -> Option<usize> {
        self.end_of(page, self.count.checked_sub(1)?)
    }

    fn items(self, page: &[u8]) -> Option<Vec<&[u8]>> {
        let mut start = self.start;
        let item = |index| self.end_of(page, index).and_then(|end| page.get(std::mem::replace(&mut start, end)..end));
        (0..self.count).map(item).collect()
    }
}

/// A page's keys, and its values if it is a leaf.
fn columns(page: &[u8], widths: Widths) -> Option<(Column, Option<Column>)> {
    let count = usize::from(u16::from_le_bytes(array(page, 2)?));
    let [key_ends, value_ends] = [widths.key, widths.value].map(|width| if width.is_none() { 4 * count } else { 0 });
    match page[0] {
        LEAF => {
            let keys = Column { count, start: 4 + key_ends + value_ends, width: widths.key, ends_offset: 4 };
            Some((keys, Some(Column { count, start: keys.end(page)?, width: widths.value, ends_offset: 4 + key_ends })))
        }
        BRANCH => {
            let ends = 8 + 24 * (count + 1);
            Some((Column { count, start: ends + key_ends, width: widths.key, ends_offset: ends }, None))
        }
        _ => None,
    }
}

fn array<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn number(bytes: &[u8], offset: usize) -> Option<usize> {
    array(bytes, offset).map(|bytes| u32::from_le_bytes(bytes) as usize)
}
