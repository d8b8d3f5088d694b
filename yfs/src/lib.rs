//! yfs: a file system that several hosts can mount at the same time.
//!
//! Each mount caches files and the locks that protect them. When another mount needs a file, the lock service revokes
//! the lock, and the mount writes its changes to the store before giving it back. As a result, every `read`, `stat`,
//! `readdir` and `open` sees everything that completed before it on any mount.
//!
//! ```text
//!  applications ──▶ kernel ──▶ mount ──lock-client──▶ lock servers
//!                                │
//!                                └──records──▶ store
//! ```
//!
//! - `store` manages a member's connections, its database, and the large files on its disk.
//! - `store/state` is the replicated state machine, which does no I/O. It holds all inodes, entries and small files,
//!   and executes the mounts' records. Its `machine` and `checkpoints` modules define the rules Y1 to Y14.
//! - `mount` turns each kernel request into locks, cached state and one record.
//! - `client` sends requests to the store's members and to the bucket.
//!
//! # The path of an operation
//!
//! 1. `mount/kernel.rs` receives the request from the kernel.
//! 2. `mount/session.rs` acquires the inodes' locks and loads their caches.
//! 3. `mount/edit.rs` updates the caches and appends one record to `mount/log.rs`, which sends it to the store.
//! 4. `store/state/machine.rs` executes the record on all members.
//!
//! # Crashes
//!
//! If a mount crashes, its most recent operations may be lost, but none is partially applied, except for large writes
//! and truncations. `fsync` returns once the store has everything that came before it. The lock service keeps the dead
//! mount's exclusive locks until a live mount has removed it from the store, while other files stay available.
//! `mount/durability.rs` handles all durability requests, and `mount/isolation.rs` frees the locks of a mount that
//! cannot use the store. `mount/predecessors.rs` stops jobs that held file locks on a crashed mount.
//!
//! A mount that merely loses its session replays its log in the next one; see `mount/replay.rs`. `mount/losses.rs`
//! reports the changes that cannot be replayed, and `mount/taking_back.rs` reclaims the mount's file locks.
//!
//! Memory mappings are only made coherent between mounts by file locks (`mount/page_cache.rs`), so `mount/claims.rs`
//! confines databases that need more than that to one mount.
//!
//! A slow or full bucket only delays the operations that need it; see `mount/log.rs`. A slow link does not count as an
//! outage; see `client/slow_traffic.rs` and `mount/backlog.rs`.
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
