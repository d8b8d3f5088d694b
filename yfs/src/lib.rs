//! yfs: a file system that several hosts mount at the same time.
//!
//! Each mount caches files and the locks that protect them. When another mount needs a file, the
//! lock service revokes the lock, and the mount first writes its changes to the store. So every
//! `read`, `stat`, `readdir` and `open` sees everything that completed on any mount before it.
//!
//! ```text
//!  programs ──▶ kernel ──▶ mount ──lock-client──▶ lock servers
//!                            │
//!                            └──records──▶ store
//! ```
//!
//! - `store` has the connections of a member, its database, and large files on its disk.
//! - `store/state` is the replicated state machine, without I/O. It has all inodes, entries and small
//!   files, and executes the records of the mounts. Its modules `machine` and `checkpoints` have the
//!   rules Y1 to Y14.
//! - `mount` turns each request of the kernel into locks, cached state and one record.
//! - `client` sends requests to the members of the store, and to the bucket.
//!
//! # The path of an operation
//!
//! 1. `mount/kernel.rs` gets the request from the kernel.
//! 2. `mount/session.rs` acquires the locks of the inodes and loads their caches.
//! 3. `mount/edit.rs` changes the caches and adds one record to `mount/log.rs`, which sends it to
//!    the store.
//! 4. `store/state/machine.rs` executes the record on all members.
//!
//! # Crashes
//!
//! If a mount crashes, its last operations may be missing, but none is partial, except for large
//! writes and truncations. `fsync` returns when the store has everything before it. The lock service keeps the
//! exclusive locks of the dead mount until a living one has removed it from the store. Other files
//! stay available. `mount/durability.rs` handles all requests for durability, and
//! `mount/isolation.rs` frees the locks of a mount that cannot use the store. `mount/predecessors.rs` stops the jobs
//! that held file locks on a crashed mount.
//!
//! A mount that only loses its session replays its log in the next one: see `mount/replay.rs`.
//! `mount/losses.rs` reports the changes that it cannot replay. `mount/taking_back.rs` restores its file locks.
//!
//! Mappings are coherent between mounts only at file locks (`mount/page_cache.rs`), so `mount/claims.rs` keeps
//! databases that need more on one mount.
//!
//! A slow or full bucket delays only the operations that need it: see `mount/log.rs`. A slow link is no
//! outage: see `client/slow_traffic.rs` and `mount/backlog.rs`.
//!
//! # Limits
//!
//! `docs/yfs-limits.md` lists them for users.
#![forbid(unsafe_code)]

mod client;
mod model;
mod mount;
mod plural;
mod program;
mod store;

pub use program::command_line;
