//! Validates mounts' records, and applies their changes.
//!
//! A *record* contains changes that must be applied atomically, and the locks under which the mount made them. The
//! *image* is the stored file system. Rules Y1 and Y2 are defined in `machine.rs`.
//!
//! A file system can move to another lock service, whose fencing tokens start over. A lock's age is therefore the pair
//! of `lock_service`, which counts these services, and its token.

use std::collections::BTreeSet;

use super::image::{Image, Object, Run, StoredInode};
use super::keys::{Key, Part};
use crate::model::change::{Change, Denial, Record, Token};
use crate::model::inode::Ino;
use crate::model::limits::{BLOCK_BYTES, EXTENT_MAX_BLOCKS, NAME_MAX_BYTES};

/// What a record says about open and unlinked inodes.
#[derive(Debug, Default)]
pub(super) struct Notes {
    pub(super) opened: Vec<Ino>,
    pub(super) closed: Vec<Ino>,
    /// Inodes that have lost their last name.
    pub(super) unnamed: Vec<Ino>,
    /// Number of the last extent, or 0.
    pub(super) last_extent: u64,
}

/// Validates a whole record before applying its first change, so that it is executed completely or not at all (Y1).
///
/// Each change needs a current lock on its inode (Y2), an inode that exists or that it creates, and valid values.
pub(super) fn check(image: &Image, record: &Record, lock_service: u32) -> Result<(), Denial> {
    check_locks(image, &record.locks, lock_service)?;

    // The image does not yet have the inodes that earlier changes in this record create.
    let mut created = BTreeSet::new();
    for change in &record.changes {
        let Some(ino) = changed_inode(change) else { continue };
        let invalid = |problem: &str| Err(Denial::Invalid(format!("inode {ino} {problem}")));
        if !record.locks.iter().any(|(locked, _)| *locked == ino) {
            return invalid("is changed without its lock");
        }

        let exists = image.inode(ino).is_some() || created.contains(&ino);
        if matches!(change, Change::Create(..)) {
            if exists {
                return invalid("exists already");
            }
            created.insert(ino);
        } else if !exists {
            return invalid("does not exist");
        }

        if let Some(problem) = invalid_value_problem(change) {
            return invalid(problem);
        }
    }
    Ok(())
}

/// The inode whose lock a change needs, or `None` for notes about open files, which need no lock (Y2).
fn changed_inode(change: &Change) -> Option<Ino> {
    match change {
        Change::Open(_) | Change::Close(_) => None,
        Change::Create(ino, _)
        | Change::Update(ino, _)
        | Change::Entry(ino, ..)
        | Change::Attribute(ino, ..)
        | Change::Ranges(ino, ..)
        | Change::Write { ino, .. }
        | Change::Block { ino, .. }
        | Change::Refer { ino, .. }
        | Change::Clear { ino, .. } => Some(*ino),
    }
}

/// Validates the lengths and offsets in a change, because they come from a client and [`apply_changes`] relies on them.
/// Returns the problem, phrased to complete a sentence about the inode.
fn invalid_value_problem(change: &Change) -> Option<&'static str> {
    match change {
        Change::Entry(_, name, _) | Change::Attribute(_, name, _) if name.is_empty() || name.len() > NAME_MAX_BYTES => {
            Some("gets an invalid name")
        }
        // `Write` overwrites part of one block, and `offset` is relative to its start. `Block` replaces a whole block.
        Change::Write { offset, bytes, .. } if bytes.is_empty() || *offset as usize + bytes.len() > BLOCK_BYTES => {
            Some("gets data outside a block")
        }
        Change::Clear { from, to, .. } if from > to => Some("is cleared backwards"),
        Change::Block { bytes, .. } if bytes.len() > BLOCK_BYTES => Some("gets too large a block"),
        // `Refer` replaces `count` blocks of the file, starting at block `first`, with those of one extent. An extent
        // is an immutable sequence of blocks outside the database.
        Change::Refer { first, count, .. }
            if *count == 0 || *count > EXTENT_MAX_BLOCKS || first.checked_add(*count).is_none() =>
        {
            Some("gets an invalid extent")
        }
        _ => None,
    }
}

/// Whether the record only changes an inode that was removed on its last close. An operation may still have been using
/// it at that moment.
pub(super) fn is_late(image: &Image, record: &Record) -> bool {
    let is_new = |change: &Change| matches!(change, Change::Create(..));
    matches!(record.locks[..], [(ino, _)] if image.inode(ino).is_none()) && !record.changes.iter().any(is_new)
}

/// Checks that no mount has used newer locks on these inodes (Y2).
fn check_locks(image: &Image, locks: &[(Ino, Token)], lock_service: u32) -> Result<(), Denial> {
    let is_stale = |(ino, token): &&(Ino, Token)| {
        image.stored_inode(*ino).is_some_and(|known| known.lock > (lock_service, *token))
    };
    locks.iter().find(is_stale).map_or(Ok(()), |(ino, _)| Err(Denial::StaleLock(*ino)))
}

/// Remembers that these locks were used.
pub(super) fn register_locks(image: &mut Image, locks: &[(Ino, Token)], lock_service: u32) {
    for (ino, token) in locks {
        let lock = (lock_service, *token);
        if let Some(known) = image.stored_inode(*ino).filter(|known| known.lock < lock) {
            let known = StoredInode { lock, ..known };
            image.set(Key::new(*ino, Part::Inode), Some(Object::Inode(Box::new(known))));
        }
    }
}

/// Applies the changes in a validated record.
pub(super) fn apply_changes(image: &mut Image, record: Record, lock_service: u32) -> Notes {
    let mut notes = Notes::default();
    for change in record.changes {
        match change {
            Change::Create(ino, inode) | Change::Update(ino, inode) => {
                if inode.links == 0 {
                    notes.unnamed.push(ino);
                }
                let lock = image.stored_inode(ino).map(|known| known.lock).unwrap_or_default();
                image.set(Key::new(ino, Part::Inode), Some(Object::Inode(Box::new(StoredInode { inode, lock }))));
            }
            Change::Entry(dir, name, entry) => {
                image.set(Key::new(dir, Part::Entry(name)), entry.map(Object::Entry));
            }
            Change::Attribute(ino, name, value) => {
                image.set(Key::new(ino, Part::Attribute(name)), value.map(Object::Attribute));
            }
            Change::Ranges(ino, ranges) => {
                let ranges = Some(ranges).filter(|ranges| !ranges.0.is_empty());
                image.set(Key::new(ino, Part::Ranges), ranges.map(Object::Ranges));
            }
            Change::Write { ino, block, offset, bytes } => image.write(ino, block, offset as usize, &bytes),
            Change::Block { ino, block, bytes } => image.set_block(ino, block, bytes),
            Change::Refer { ino, first, count, extent, .. } => {
                image.set_run(ino, first, Run { extent, first: 0, count });
                notes.last_extent = notes.last_extent.max(extent.number);
            }
            Change::Clear { ino, from, to } => image.clear(ino, from, to),
            Change::Open(ino) => notes.opened.push(ino),
            Change::Close(ino) => notes.closed.push(ino),
        }
    }
    register_locks(image, &record.locks, lock_service);
    notes
}
