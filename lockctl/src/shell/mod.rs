//! Processes, terminals and connections around the core.

pub(crate) mod background;
pub(crate) mod commands;
pub(crate) mod dead_sessions;
pub(crate) mod dispatch;
pub(crate) mod lock_pages;
pub(crate) mod lock_request;
pub(crate) mod messages;
pub(crate) mod output;
pub(crate) mod platform;
pub(crate) mod process;
pub(crate) mod screen;
mod session;
pub(crate) mod variables;
pub(crate) mod waiting;
