//! Threads, connections and clocks around the core.
//!
//! [`shared`] has the state of one session. Each folder adds one topic to it.

pub(crate) mod background;
pub(crate) mod clock;
pub(crate) mod closing;
pub(crate) mod connection;
pub(crate) mod drop_wait;
pub(crate) mod hooks;
pub(crate) mod lease;
pub(crate) mod locks;
pub(crate) mod permits;
pub(crate) mod platform;
pub(crate) mod shared;
pub(crate) mod simulated;
pub(crate) mod state;
pub(crate) mod sync;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod validity;
