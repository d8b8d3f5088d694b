//! Verifies each page of a database file before it is used.
//!
//! A redb file is a Merkle tree: the header holds the roots' checksums, and each page holds those of its children.
//! However, redb only checks them during a repair, so a damaged inner page would send a lookup to the wrong leaf, and a
//! row would appear to be missing.
//!
//! A check at startup would have to read the whole file, and would miss later damage.

mod backend;
mod format;
mod walk;

pub(super) use self::backend::VerifiedFile;
pub(super) use self::walk::{Found, walk_rows};
