//! What an application calls: clients, lock handles, watches and operator calls.
//!
//! This directory uses `shell`, and `shell` uses `core`. No import points the other way.

pub(crate) mod across_sessions;
pub(crate) mod backup;
pub mod blocking;
mod claim;
pub(crate) mod client;
pub(crate) mod connect;
pub(crate) mod due;
pub(crate) mod fenced;
pub mod history;
pub(crate) mod hold;
mod hooks;
pub(crate) mod members;
mod nesting;
pub(crate) mod once;
pub(crate) mod operator;
pub(crate) mod releasing;
pub(crate) mod semaphores;
mod sets;
mod tries;
pub(crate) mod wait;
pub(crate) mod watch;
