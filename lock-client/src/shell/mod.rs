//! Threads, connections and clocks around the core.
//!
//! Calls go in one direction: from [`clerk`] and [`closing`] to [`parts`], from there to [`hooks`], [`locks`] and
//! [`permits`], then to [`shared`], and finally to [`inbox`] and [`connection`].

pub(crate) mod background;
pub(crate) mod clerk;
pub(crate) mod clock;
pub(crate) mod closing;
pub(crate) mod connection;
pub(crate) mod drop_wait;
pub(crate) mod hooks;
pub(crate) mod inbox;
pub(crate) mod lease;
pub(crate) mod locks;
pub(crate) mod parts;
pub(crate) mod permits;
pub(crate) mod platform;
pub(crate) mod shared;
pub(crate) mod simulated;
pub(crate) mod state;
pub(crate) mod sync;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod validity;
