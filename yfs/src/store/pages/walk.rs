//! Reads a database file's trees directly, bypassing redb and its cache.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use super::format::{self, HEADER_BYTES, Link, Node, PAGE_BYTES, Widths};

/// What a walk finds, in key order. The walk stops if the visitor returns an error.
pub(crate) enum Found<'a> {
    /// A verified page and its offset.
    Page(u64, &'a [u8]),
    /// A key and its value in a verified page.
    Row(&'a [u8], &'a [u8]),
    /// A page is damaged. If the walk continues, it corrects a single flipped bit or reports a gap.
    Damage(io::Error),
    /// Rows are lost here.
    Gap,
}

pub(super) type Visitor<'a> = &'a mut dyn FnMut(Found<'_>) -> io::Result<()>;

/// A visitor that stops the walk at the first damage.
pub(super) fn stop_at_damage(found: Found<'_>) -> io::Result<()> {
    if let Found::Damage(error) = found { Err(error) } else { Ok(()) }
}

/// Visits all rows in a file that no process is writing to.
pub(crate) fn walk_rows(file: &File, visit: Visitor<'_>) -> io::Result<()> {
    walk_last_commit(file, &header(file)?, None, visit)
}

pub(super) fn header(file: &File) -> io::Result<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    read_at(file, &mut header, 0).map(|()| header)
}

fn read_at(file: &File, bytes: &mut [u8], offset: u64) -> io::Result<()> {
    file.read_exact_at(bytes, offset).map_err(|error| match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => io::Error::new(kind, "the database file is truncated"),
        _ => error,
    })
}

/// Visits the leaves of the application's tables that may have keys in this range, or all leaves.
pub(super) fn walk_last_commit(
    file: &File,
    header: &[u8; HEADER_BYTES],
    keys: Option<&Range<&[u8]>>,
    visit: Visitor<'_>,
) -> io::Result<()> {
    let mut slot = format::last_commit_slot(header);
    if !format::is_intact_slot(&slot) {
        visit(Found::Damage(damage_error(0)))?;
        if !correct_bit_flip(&mut slot, usize::MAX, format::is_intact_slot) {
            return visit(Found::Gap);
        }
    }
    let [list, _] = format::table_list_roots(&slot);
    tables(file, list, visit)?.into_iter().try_for_each(|(root, widths)| walk(file, root, widths, keys, visit))
}

/// Returns the roots of the tables in a list. The visitor sees everything except rows.
pub(super) fn tables(file: &File, list: Option<Link>, visit: Visitor<'_>) -> io::Result<Vec<(Link, Widths)>> {
    let mut tables = Vec::new();
    let mut note = |found: Found<'_>| {
        let Found::Row(_, definition) = found else { return visit(found) };
        tables.extend(format::table(definition));
        Ok(())
    };
    list.map_or(Ok(()), |list| walk(file, list, Widths::default(), None, &mut note))?;
    Ok(tables)
}

/// Visits the pages and rows of the B-tree below `link`, in key order. With a `range`, it skips subtrees that cannot
/// contain such a key. A page that cannot be repaired is reported as a gap, and the walk continues after it.
pub(super) fn walk(
    file: &File,
    link: Link,
    widths: Widths,
    range: Option<&Range<&[u8]>>,
    visit: Visitor<'_>,
) -> io::Result<()> {
    let Some(page) = read_page(file, link, widths, visit)? else { return visit(Found::Gap) };
    visit(Found::Page(link.offset, &page))?;

    match format::node(&page, widths).ok_or_else(|| damage_error(link.offset))? {
        Node::Leaf(rows) => {
            for (key, value) in rows {
                visit(Found::Row(key, value))?;
            }
        }
        Node::Branch { children, keys } => {
            // The keys separate the children, so there is one more child than there are keys.
            let child_for = |wanted: &[u8]| keys.partition_point(|key| *key < wanted);
            let wanted = match range {
                Some(range) => child_for(range.start)..=child_for(range.end),
                None => 0..=keys.len(),
            };
            for index in wanted {
                walk(file, children[index], widths, range, visit)?;
            }
        }
    }
    Ok(())
}

/// Reads and verifies a page. Reports damage to the visitor, and corrects a single flipped bit in memory. Returns
/// `None` if the page is lost.
fn read_page(file: &File, link: Link, widths: Widths, visit: Visitor<'_>) -> io::Result<Option<Vec<u8>>> {
    let mut page = vec![0; link.bytes];
    if let Err(error) = read_at(file, &mut page, link.offset) {
        visit(Found::Damage(error))?;
        return Ok(None);
    }

    let is_whole = |page: &[u8]| format::checksum(page, widths) == Some(link.checksum);
    if is_whole(&page) {
        return Ok(Some(page));
    }

    visit(Found::Damage(damage_error(link.offset)))?;
    // The flipped bit may be in the fields that determine the used length, so always search a minimum length.
    let suspect_bytes = format::used_bytes(&page, widths).unwrap_or(0).max(PAGE_BYTES);
    let is_corrected = correct_bit_flip(&mut page, suspect_bytes, is_whole);
    Ok(if is_corrected { Some(page) } else { None })
}

/// Tries flipping each bit in the first `suspect_bytes`. The checksum has 128 bits, so a match must be the original.
fn correct_bit_flip(bytes: &mut [u8], suspect_bytes: usize, is_whole: impl Fn(&[u8]) -> bool) -> bool {
    (0..8 * suspect_bytes.min(bytes.len())).any(|bit| {
        bytes[bit / 8] ^= 1 << (bit % 8);
        let is_found = is_whole(bytes);
        bytes[bit / 8] ^= u8::from(!is_found) << (bit % 8);
        is_found
    })
}

pub(super) fn damage_error(offset: u64) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the page at offset {offset} is damaged"))
}
