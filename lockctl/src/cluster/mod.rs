//! Cluster sessions, lock requests, and the state of the members.

pub(crate) mod bootstrap;
pub(crate) mod change;
pub(crate) mod differences;
pub(crate) mod expiry;
mod first_free;
pub(crate) mod held_locks;
pub(crate) mod level;
pub(crate) mod listings;
pub(crate) mod lock_pages;
pub(crate) mod lock_request;
pub(crate) mod nesting;
pub(crate) mod observer;
pub(crate) mod period_request;
pub(crate) mod reservation_request;
mod reservation_warnings;
pub(crate) mod session;
pub(crate) mod status;
pub(crate) mod unreachable;
pub(crate) mod users;
mod waiting;
pub(crate) mod waiting_takes;
