//! A member's shell: the threads, clock, store and connections around the [`crate::Replica`]. It makes no protocol
//! decisions.
//!
//! - [`Node`] opens the store before it sends anything, and rejects a store that it cannot use.
//! - The *replica thread* runs in rounds, each of which handles the waiting requests and carries out the output. A
//!   message waits until its record is durable. Under light load, the threads that submit requests run these rounds
//!   themselves.
//! - The *log writer* makes records durable in order, many per flush. It is a thread around a [`RecordWriter`], which
//!   other shells can use directly.
//! - *Links* send messages to the other members. They may drop any message.
//! - After a fault, the member stops with a one-line message, and nothing from the failed step is sent.
//!
//! ```text
//!  submit, accept_peer ──▶ inbox ──▶ replica thread ──▶ log writer ──▶ store
//!                                     │    ▲  └ durable ◀────┘
//!                                     └▶ links ──▶ other members
//! ```
//!
//! # Limits
//!
//! - Other records wait while a snapshot part is being written.
//! - If the store cannot tell whether the end of its log was torn or damaged ([`nvm_log::Outcome::Uncertain`]), the
//!   member logs a warning and treats it as torn, meaning that a crash interrupted the last write. The exception is
//!   when the `flushed` file proves that it was flushed.
//! - If there is no room to repair damage that a check has found, it stays until the next snapshot.
//! - A removed member can connect to the others until they restart. After that, they reject it unless their
//!   configuration still lists it.

mod any_application;
mod assembly;
mod blocking;
mod break_point;
mod catch_up_report;
mod commit_note;
mod handle;
mod inbox;
mod mirror_thread;
mod mirroring;
mod net;
mod node;
mod promotion;
mod repair_thread;
mod replica_thread;
mod shared_replica;
mod statistics;
mod storage;
mod waiters;

pub use crate::shell::net::incoming::PeerError;
pub use crate::shell::net::link::MemberService;
pub use crate::shell::storage::durability::Durability;
pub use crate::shell::storage::format::FormatError;
pub use crate::shell::storage::mirror_copy::{CopyAnswer, CopyRequest};
pub use crate::shell::storage::old_store::{OldStore, highest_op, read_old_store, stored_view};
pub use crate::shell::storage::record_writer::{RecordWriter, WriterEvent};
pub use crate::shell::storage::restored_store::{make_restored_store, store_before_restore};
pub use crate::shell::storage::skipped_reader::read_skipped;
pub use crate::shell::storage::store::{Contents, RecordStore, Refusal, contents, stored_state, to_log_identity};
pub use break_point::BreakPoint;
pub use handle::{Handle, Replies, Reply};
pub use node::{Node, NodeSettings, StartError};
pub use nvm_log::Backend;
pub use statistics::{Snapshots, Statistics};
