//! The Plumeria lock server.
//!
//! [`machine`] is the replicated lock table, which executes ops and has no clients, clock or threads. [`Server`] wraps
//! it to form one member of a cluster:
//!
//! ```text
//!  clients ──▶ edge: hello, LockService ──ops──▶ rsm: replica thread ──▶ machine
//!     ▲          │ keep-alives                        │ summary │ effects
//!     │          └──────▶ ticker, sweeper ◀───────────┘         ▼
//!     └── callbacks ◀──────────────────────────── revoker, retryer (threads)
//! ```
//!
//! - One socket accepts both members and clients, and a connection's first frame says which it is.
//! - The **edge** checks the access rules, turns each request into an op, waits for the op to be executed, and returns
//!   the answer. Between requests, it remembers which certificate owns each session.
//! - The **ticker** advances service time and renews leases.
//! - The **revoker** tells the holders of a lock that another client wants it, and repeats the message until the lock
//!   is released.
//! - The **retryer** tells waiting clients that they were granted a lock.
//! - A second, optional socket serves metrics and health checks.
//!
//! [`primary`] contains the decision logic of the ticker, revoker and retryer, without clocks or threads. After a
//! failover, the new primary derives all revokes from the replicated state, and clients only repeat the waits that it
//! does not list (L11).
//!
//! # Limits
//!
//! - The limits of [`rsm_service`] apply. That crate contains the parts of the server that are not about locks.
//! - Clients with the same DNS names and URIs in their certificates count as one client.
//! - A revoke is sent when the acquire that caused it is executed, not while it is replicated.
//! - [`machine`] lists the limits of the lock table.
#![forbid(unsafe_code)]

mod core;
#[cfg(test)]
mod error_spec;
mod shell;

pub use crate::core::{machine, primary};
pub use crate::shell::application::LockApplication;
pub use crate::shell::program::PROGRAM;
pub use crate::shell::program::command_line::command_line;
pub use crate::shell::server::Server;
pub use rsm_service::{MemberSettings as ServerSettings, ServeError, certificates};
