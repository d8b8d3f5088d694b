//! The commands other than `run`, `acquire` and `release`, and the output that they share.

pub(crate) mod bench;
pub(crate) mod completions;
mod dead_sessions;
pub(crate) mod deadlocks;
pub(crate) mod delete_mark;
pub(crate) mod end_session;
pub(crate) mod force;
pub(crate) mod history;
mod lock_json;
pub(crate) mod locks;
pub(crate) mod man;
pub(crate) mod marks;
pub(crate) mod members;
mod parties;
pub(crate) mod resources;
mod screen;
pub(crate) mod semaphores;
pub(crate) mod serve;
pub(crate) mod sessions;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod upgrade;
pub(crate) mod watch;
mod watch_lines;
mod watch_permits;
pub(crate) mod why;
