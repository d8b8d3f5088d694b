//! Cached reads and atomic multi-object updates on a bucket or shared directory.
//!
//! Start with [`Journal::open`]. See `docs/journal.md` for an example and the limits.
//!
//! This crate implements Frangipani's logging and replay (Thekkath, Mann, Lee, SOSP 1997, section 4). Each object has a
//! lock and a version number, and each client keeps its own log in storage. A commit appends one entry containing the
//! new object versions, and the client writes the objects later. If it dies first, another client replays its log.
//!
//! Because the storage does not check locks, and any request can arrive arbitrarily late, no file is ever overwritten:
//! each entry and version has its own name, and is created only if that name does not exist. The storage must create
//! files atomically, and make a completed write visible to every later request. A listing may miss files that are
//! created or deleted while it runs.
//!
//! # Invariants
//!
//! - **J1, log first.** A version is written or returned to a reader only after its entry is in the log. A transaction
//!   is committed if its entry exists. (`cache.rs`)
//! - **J2, objects before locks.** A client releases an exclusive lock only when no append is in progress and the
//!   object's newest version is in storage. If the result of an append is unknown, the client abandons its session, and
//!   the servers retain its locks until the log is replayed. Each version of an object therefore has a single value.
//!   (`cache.rs`)
//! - **J3, highest version.** An object's value is its highest version. A version is deleted only after a higher one
//!   exists, and deleting an object writes a tombstone, a version without a value. Late or repeated writes therefore
//!   change nothing, and a replay needs no locks. (`objects.rs`)
//! - **J4, seal.** The owner appends entry n + 1 only after it has created entry n. A replay first puts a seal at the
//!   owner's next number, and never deletes it, so the replay sees every transaction that the owner can ever confirm.
//!   (`replay.rs`)
//! - **J5, trimming.** An entry is deleted only after all its versions, or higher ones, are in storage. Because a seal
//!   at a trimmed number would not stop the owner, a replay creates the `closing` file before it looks for the end of
//!   the log. The owner notes its newest entry, checks that this file is absent, and deletes only older entries. The
//!   replay therefore finds an entry after which nothing is trimmed. (`log.rs`)
//! - **J6, unknown logs.** Before it locks any object, a client registers its log and then replays all registered logs
//!   whose owners are unknown to the lock servers. If the servers lose their state, no client of the old cluster can
//!   therefore commit after a client of the new one has read. (`journal.rs`)
//! - **J7, cache.** A cached object is used only under the grant in which it was read. (`cache.rs`)
//! - **J8, verified responses.** Only a "not found" response proves that a file is absent, and only an acknowledged
//!   create proves that it is durable. A file with a bad checksum is damaged, never unfinished. Unexpected content
//!   counts only if two reads agree. If a create's response has a different digest, the file is read back.
//!   (`folder.rs`, `storage.rs`)
//! - **J9, same storage.** A result from a directory counts only if the directory has the open journal's `format`
//!   file. In any storage, an object counts as absent only if that file is present. (`root.rs`, `objects.rs`)
//!
//! Several clients can replay the same log concurrently. A replay deletes files only after writing all objects, so by
//! then the other replays have nothing left to do, whatever they find.
#![forbid(unsafe_code)]

mod cache;
mod error;
mod folder;
mod format;
mod journal;
mod log;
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

/// Compiles the examples in the manual.
#[cfg(doctest)]
#[doc = include_str!("../../docs/journal.md")]
struct Manual;
