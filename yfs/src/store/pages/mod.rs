//! Verifies each page of a database file before it is used.
//!
//! A file of redb is a Merkle tree: the header has the checksums of the roots, and each page has those of
//! its children. redb compares them only in a repair. So a damaged inner page would lead a search to the
//! wrong leaf, and a row would seem to be absent.
//!
//! A check at startup would have to read the whole file, and would miss later damage.

mod backend;
mod format;
mod walk;

pub(super) use self::backend::VerifiedFile;
pub(super) use self::walk::{Found, walk_rows};
