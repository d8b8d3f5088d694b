//! Cached reads and atomic changes of several objects in a bucket or a shared directory.
//!
//! Start with [`Journal::open`]. The manual `docs/journal.md` has an example and the limits.
//!
//! This is the log and replay of Frangipani (Thekkath, Mann, Lee, SOSP 1997, section 4). Each object
//! has a lock and a version number. Each client has its own log in the storage. A commit appends one
//! entry, with the new versions of its objects. The client writes the objects later. If it dies
//! before that, another client replays its log.
//!
//! The storage checks no locks, and any request can arrive arbitrarily late. So no file is ever
//! overwritten: each entry and each version has its own name, and is created only if that name is
//! absent. The storage must create a file in one step, and show a finished write to every later
//! request. A listing may miss files that are created or deleted while it runs.
//!
//! # Invariants
//!
//! - **J1, log first.** A version is written or returned to a reader only after its entry is in the
//!   log. A transaction has happened if its entry exists. (`cache.rs`)
//! - **J2, objects before locks.** A client gives up an exclusive lock only when no append is in
//!   progress and the object's newest version is in the storage. If the result of an append is
//!   unknown, the client abandons its session, and the servers retain its locks until the log is
//!   replayed. So each version number of an object has one value. (`cache.rs`)
//! - **J3, greatest version.** The value of an object is its greatest version. A version is deleted
//!   only after a greater one exists, and a deletion is a version without a value, the tombstone. So a
//!   late or repeated write changes nothing, and a replay needs no locks. (`objects.rs`)
//! - **J4, seal.** The owner appends entry n + 1 only after it has created entry n. A replay first
//!   puts a seal at the owner's next number, and that seal is never deleted. So the replay sees every
//!   transaction that the owner can ever confirm. (`replay.rs`)
//! - **J5, trimming.** An entry is deleted only after all its versions, or greater ones, are in the
//!   storage. A seal at a trimmed number would not stop the owner. So a replay creates the file
//!   `closing` before it looks for the end of the log. The owner notes its newest entry, checks that
//!   this file is absent, and deletes only older entries. Therefore the replay finds an entry from
//!   which on no number is trimmed. (`log.rs`)
//! - **J6, unknown logs.** A client registers its log, and then replays all registered logs whose
//!   owners the lock servers do not know. Only then does it lock an object. So if the servers lose their
//!   state, no client of the old cluster commits after a client of the new one has read. (`journal.rs`)
//! - **J7, cache.** A cached object is used only under the grant in which it was read. (`cache.rs`)
//! - **J8, verified answers.** Only the storage's answer "not found" proves that a file is absent. Only a
//!   create that it has answered proves that a file is durable. A file with a wrong checksum is damaged,
//!   never unfinished. An unexpected content counts only if two reads agree. A create whose answer has another
//!   digest is read back. (`folder.rs`, `storage.rs`)
//! - **J9, same storage.** An answer of a directory counts only if that directory has the file `format` of the opened
//!   journal. In any storage, an object is absent only if that file is there. (`root.rs`, `objects.rs`)
//!
//! Several clients can replay one log at the same time. A replay deletes files only after it has
//! written all objects. After that, the other replays have nothing left to do, whatever they find.
#![forbid(unsafe_code)]

mod cache;
mod error;
mod folder;
mod format;
mod journal;
mod log;
#[doc(hidden)]
pub mod mutant;
mod objects;
mod probe;
mod replay;
mod root;
mod storage;
mod transaction;

pub use crate::error::Error;
pub use crate::folder::folder;
pub use crate::journal::Journal;
pub use crate::log::TRANSACTION_MAX_BYTES;
pub use crate::transaction::Transaction;
pub use bytes::Bytes;
pub use object_store;

/// Compiles the examples of the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/journal.md")]
struct Manual;
