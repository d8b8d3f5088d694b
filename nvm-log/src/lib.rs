//! An append-only log, a control record and snapshots, stored in a file or in memory. They survive crashes, and damage
//! can be distinguished from a write that was interrupted by a crash.
//!
//! # Overview
//!
//! A replica must not forget what it has sent to others. It stores three kinds of data:
//!
//! - ops, in order ([`Store::append`]);
//! - a few numbers that are replaced, such as a promise or a vote ([`Store::set_control`]);
//! - from time to time the whole state ([`Store::begin_snapshot`], [`Store::finish_snapshot`]), so
//!   that the ops before it can be released ([`Store::release_prefix`]).
//!
//! The replica calls [`Store::flush`] before it replies. This crate does not interpret the data: ops and views are just
//! numbers, and a body is just bytes.
//!
//! **The log** is a circular buffer of [`Frame`]s. A frame's checksums show whether it is intact, so a single flush
//! makes a batch durable, with no commit pointer to write afterwards. Each frame contains its position since the store
//! was formatted, the number of the opening that wrote it, and the previous frame's header checksum, so leftovers from
//! overwritten or dropped frames are never accepted. The tail never moves back: [`Store::truncate_after`] appends a
//! frame that drops ops.
//!
//! **The control record** is replaced atomically, by alternating between two slots. It contains the caller's blob, the
//! start of the log and the newest snapshot, so these change together or not at all ([`Store::install_snapshot`]).
//!
//! **The index** of the log lives in memory. With each snapshot, the position where the later ops begin is copied from
//! the index to the control record, so that opening the store can start reading there ([`Options::skip_covered`]).
//!
//! # What a crash leaves
//!
//! - Everything before the last successful flush.
//! - Any number of the frames after it, intact, without gaps and in call order.
//! - The control record of the last successful flush, or a later one. A later record survives only if all frames
//!   appended before it do, but frames appended after it can survive without it. If a frame must not survive without a
//!   record, flush the record before you append the frame.
//! - The newest finished snapshot. After a crash during [`Store::finish_snapshot`], that is either the new one or the
//!   previous one.
//!
//! [`Store::open`] reports the store's condition in [`StoreContents::outcome`]. Check the [`Outcome`] before you use
//! the frames. After a failed flush, everything pending is in doubt, and the store rejects all further calls
//! ([`Error::Poisoned`]) until you reopen it.
//!
//! ```
//! use nvm_log::{Frame, Identity, Options, Outcome, Store};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let temporary = tempfile::tempdir()?;
//! # let dir = temporary.path();
//! let options = Options { ring_bytes: 1 << 20, ..Options::default() };
//! let identity = Identity { cluster: [0; 16], member: 1, incarnation: [7; 16] };
//! let mut store = Store::format(dir, &options, identity)?;
//! let body = b"first".to_vec();
//! store.append(&Frame { view: 1, first_op: 1, count: 1, previous: (0, 0), body, kind: 0 })?;
//! store.set_control(b"promised view 1")?;
//! store.flush()?;
//! drop(store);
//!
//! let (_store, contents) = Store::open(dir, &options)?;
//! assert_eq!(contents.outcome, Outcome::Clean);
//! assert_eq!(contents.frames[0].body, b"first");
//! assert_eq!(contents.control.as_deref(), Some(&b"promised view 1"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! # Code map
//!
//! `FORMAT.md` describes the on-disk format. `core` contains the format and all the logic. It uses no files, clocks or
//! threads, and accesses the medium through the [`medium::Medium`] trait. `shell` contains the real media, and [`sim`]
//! is a test medium that can crash at any moment.
//!
//! # Limits
//!
//! - Persistent memory is mapped only on x86-64 and only through a file system. Otherwise it is
//!   used like an ordinary file. The code has run in a virtual machine, but not on real persistent
//!   memory.
//! - Opening a store reads up to 4 MiB beyond the end of the log to look for damage, or the whole log buffer if a flush
//!   proof is damaged.
//! - With [`FlushProofMode::Lazy`], damage to the frames of the last flush before a power loss can look like an
//!   interrupted write. On a mapped medium, this applies to the last 16 flushes, and to process exit as well.
//!   [`Store::close`] and [`FlushProofMode::Sync`] prevent it.
//! - A log that has lost ops accepts only a repair ([`Store::repair`]) or a snapshot that replaces it.
//! - [`Store::scrub`] reads files through the page cache, so it can miss damage on the disk. Cluster members read the
//!   device instead, using `shell/scrub_step.rs`. Both check only the newest snapshot.
//! - Checksums do not protect against a forged medium.
//! - A store is not `Sync`, and only one process can write to it. Batching ops is up to the caller.
//! - If a mapped file is truncated or one of its pages is unreadable, the process exits with code 74 and a message. If
//!   more than 64 files are mapped, losing one of the extra files kills the process with SIGBUS and no message. In an
//!   unmapped file, an unreadable page is treated as damage.

mod core;
pub mod medium;
mod shell;
pub mod sim;

#[cfg(test)]
mod tests;

pub use crate::core::control::CONTROL_MAX_BYTES;
pub use crate::core::error::{Error, Part};
pub use crate::core::frame::Frame;
pub use crate::core::log_reader::{Outcome, SnapshotMeta, StoreContents};
pub use crate::core::options::{Backend, FlushProofMode, Options};
pub use crate::core::scrub::ScrubReport;
pub use crate::core::scrub::{Finding, Scrubbed};
pub use crate::core::skipped::SkippedFrames;
pub use crate::core::statistics::Statistics;
pub use crate::core::store::Store;
pub use crate::core::superblock::Identity;
pub use crate::shell::dax::DaxMedium;
pub use crate::shell::file::FileMedium;
pub use crate::shell::native::Native;
use crate::shell::scrub_step::ScrubFiles;
pub use crate::shell::scrub_step::ScrubStep;
pub use crate::shell::shm::ShmMedium;
