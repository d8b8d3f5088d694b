//! Threads, connections and clocks around the core.

pub(crate) mod acquire;
pub(crate) mod background;
mod caching;
pub(crate) mod calls;
pub(crate) mod clerk;
pub(crate) mod clock;
pub(crate) mod closing;
mod connection;
pub(crate) mod dial;
pub(crate) mod drop_wait;
pub(crate) mod guard;
pub(crate) mod inbox;
pub(crate) mod lease;
pub(crate) mod loan;
pub(crate) mod local_lock;
mod locks;
pub(crate) mod other_member;
pub(crate) mod permits;
pub(crate) mod platform;
pub(crate) mod recoverer;
mod released_member;
pub(crate) mod releaser;
pub(crate) mod search;
pub(crate) mod sets;
pub(crate) mod shared;
pub(crate) mod simulated;
pub(crate) mod sync;
pub(crate) mod table;
#[cfg(test)]
pub(crate) mod tests;
